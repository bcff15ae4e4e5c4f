"""Says which inputs a service leaves without an output even without a fault, so that a pass does not hide them."""

from collections.abc import Collection

from brokerdemo.common.plurals import noun_for, plural, some
from brokerdemo.testing.certify.ledger import Ledger
from brokerdemo.testing.certify.options import CertifyOptions

CHARACTERS_SHOWN = 60
LINES_SHOWN = 2


def describe_omissions(options: CertifyOptions, ledger: Ledger, others: int = 0) -> str:
    """Return a clause for the verdict's line, or "". `others` inputs lack an output although their lines have some."""
    clauses = []
    for topics, lines in ledger.omitted_lines.items():
        where = f" in {topics}" if len(options.service.writes) > 1 else ""
        clauses.append(_describe_lines(options, lines, where))
    if others:
        clauses.append(f"it omits the output of {plural(others, 'input')}, as it does without a fault")
    return "; ".join(clauses)


def _describe_lines(options: CertifyOptions, lines: Collection[int], where: str) -> str:
    """Return a text such as `lines 1, 3 of the feed never get an output: '{"paid": false}', ...`."""
    templates, ordered = options.service.feed.templates, sorted(lines)
    values = (templates[line][1].decode(errors="backslashreplace") for line in ordered[:LINES_SHOWN])
    examples = ", ".join(repr(value[:CHARACTERS_SHOWN]) for value in values) + ", ..." * (len(lines) > LINES_SHOWN)
    numbers = some((line + 1 for line in ordered), most=10)
    verb = noun_for(len(lines), "gets", "get")
    return f"{noun_for(len(lines), 'line')} {numbers} of the feed never {verb} an output{where}: {examples}"
