"""Formats the results of `explore` and `certify` as JUnit XML."""

from collections.abc import Iterable
from typing import Literal, NamedTuple
from xml.etree import ElementTree

from brokerdemo.observe.visible_text import visible_lines


class Case(NamedTuple):
    """A test case. It has passed if its `result` is empty."""

    name: str
    result: Literal["", "failure", "skipped", "error"] = ""
    message: str = ""
    text: str = ""
    seconds: float = 0


def junit_xml(name: str, cases: Iterable[Case], seconds: float, not_judged: str = "") -> str:
    """Return a test suite. If it was `not_judged` for some reason, it gets one more case, with that error."""
    suite = ElementTree.Element("testsuite", name=name, time=f"{seconds:.3f}")
    verdict = [Case("verdict", "error", f"not judged: {not_judged.splitlines()[0]}", not_judged)] if not_judged else []
    for case in (*cases, *verdict):
        element = ElementTree.SubElement(suite, "testcase", classname=name, name=case.name, time=f"{case.seconds:.3f}")
        if case.result:
            ElementTree.SubElement(element, case.result, message=case.message).text = case.text or None
    for attribute, tag in (("tests", "testcase"), ("failures", "failure"), ("skipped", "skipped"), ("errors", "error")):
        suite.set(attribute, str(len(list(suite.iter(tag)))))
    root = ElementTree.Element("testsuites")
    root.append(suite)
    # XML cannot contain control characters, such as colour codes in a program's output. ElementTree lets them pass.
    return f'<?xml version="1.0" encoding="utf-8"?>\n{visible_lines(ElementTree.tostring(root, encoding="unicode"))}\n'
