"""Selects the answers that fit into the line below the grid, and builds the page's value for a stop."""

from collections.abc import Iterable, Sequence

from brokerdemo.dashboard.captions import title_of
from brokerdemo.dashboard.page_state import Values, page_ms
from brokerdemo.observe.broker_stops import cells
from brokerdemo.observe.fault_kinds import processes_name
from brokerdemo.observe.fault_report import StopReport
from brokerdemo.observe.statements import answers
from brokerdemo.observe.statements import types as t
from brokerdemo.observe.statements.wording import as_sentence, say
from brokerdemo.observe.timeline import role_of

USUAL_ANSWERS = 3
"""The loss, the longest outage and the longest wait."""


def answer_line(statements: Iterable[t.Statement]) -> list[tuple[str, str]]:
    """Return the text and the colour role of each answer. Of those about clients, keep the worst of each type."""
    kept: list[t.Statement] = []
    for answer in statements:
        if isinstance(answer, t.MoreProducers):
            continue  # its numbers are for a report that names several producers
        is_of_client = isinstance(answer, t.ProducerGap | t.ProducerSilent | t.GroupsOut)
        is_brief = isinstance(answer, t.GroupsOut) and answer.longest_ms < answers.NOTABLE_MS
        if not is_brief and not (is_of_client and type(answer) in map(type, kept)):
            kept.append(answer)
    if len(kept) > USUAL_ANSWERS:  # the font would get too small
        kept = [answer._replace(others=()) if isinstance(answer, t.ProducerGap) else answer for answer in kept]
    return [(as_sentence(answer), role_of(answer)) for answer in kept]


def harm_of(losses: Sequence[t.Statement]) -> Values:
    """Return the text of the banner for the statements about lost records, and the first as a headline."""
    return {"harm": "; ".join(map(say, losses)), "harm_title": title_of(losses[0]) if losses else ""}


def stop_summary(report: StopReport) -> Values:
    """Return the value `stop ID`. It has the fields of a fault's summary that the line and the banner need."""
    statements = answers.answers([report])
    losses = [answer for answer in statements if isinstance(answer, t.RecordsLost)]
    return {
        "name": f"{report['action']} {processes_name([row['broker'] for row in report['stops']])}",
        "faults": [report["stop"]],
        "t_ms": page_ms(report["t_ns"]),
        "answers": answer_line(statements),
        **harm_of(losses),
        "lost": sum(loss.records for loss in losses) or None,
        "table": cells(report["stops"], most_topics=1),
    }
