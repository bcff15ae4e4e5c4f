"""Formats the results of scenarios, `explore` and `certify` as JUnit XML."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Literal, NamedTuple
from xml.etree import ElementTree

from brokerdemo.common.visible_text import visible_lines

type CaseResult = Literal["", "failure", "skipped", "error"]


class Case(NamedTuple):
    """A test case. It has passed if its `result` is empty."""

    name: str
    result: CaseResult = ""
    message: str = ""
    text: str = ""
    seconds: float = 0
    output: str = ""


class Suite(NamedTuple):
    """A test suite. Its `name` is also the class name of its cases."""

    name: str
    cases: Sequence[Case]
    seconds: float
    properties: Mapping[str, object] | None = None


def junit_xml(name: str, cases: Iterable[Case], seconds: float, not_judged: str = "") -> str:
    """Return a document with one suite. If it was `not_judged` for some reason, it gets a case with that error."""
    verdict = [Case("verdict", "error", f"not judged: {not_judged.splitlines()[0]}", not_judged)] if not_judged else []
    return document([Suite(name, [*cases, *verdict], seconds)])


def document(suites: Iterable[Suite]) -> str:
    """Return a document with these suites."""
    root = ElementTree.Element("testsuites")
    root.extend(map(_element, suites))
    # XML cannot contain control characters, such as colour codes in a program's output. ElementTree lets them pass.
    return f'<?xml version="1.0" encoding="utf-8"?>\n{visible_lines(ElementTree.tostring(root, encoding="unicode"))}\n'


def _element(suite: Suite) -> ElementTree.Element:
    results = [case.result for case in suite.cases]
    counts: dict[str, CaseResult] = {"failures": "failure", "errors": "error", "skipped": "skipped"}
    totals = {"tests": str(len(results))} | {name: str(results.count(result)) for name, result in counts.items()}
    element = ElementTree.Element("testsuite", {"name": suite.name, **totals, "time": f"{suite.seconds:.3f}"})
    if suite.properties is not None:
        properties = ElementTree.SubElement(element, "properties")
        for name, value in suite.properties.items():
            ElementTree.SubElement(properties, "property", name=name, value=str(value))
    for case in suite.cases:
        seconds = f"{case.seconds:.3f}"
        child = ElementTree.SubElement(element, "testcase", classname=suite.name, name=case.name, time=seconds)
        if case.result:
            ElementTree.SubElement(child, case.result, message=case.message).text = case.text
        if case.output:
            ElementTree.SubElement(child, "system-out").text = case.output
    return element
