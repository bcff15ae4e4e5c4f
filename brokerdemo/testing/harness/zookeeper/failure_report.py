"""The diagnostics for a failed test of the `zookeeper` fixture: a section in pytest's report, a page and the logs."""

from contextlib import suppress
from pathlib import Path

from brokerdemo.common.visible_text import displayed
from brokerdemo.observe import sequence_diagram
from brokerdemo.observe.sequence_diagram import Section
from brokerdemo.testing.harness.fixtures.evidence_folder import folder_for, keep_end
from brokerdemo.testing.harness.zookeeper.faults import Injector

REQUESTS = "The last requests"


def explain(injector: Injector, test: str, failure: str, reports: Path) -> str:
    """Save the report and the servers' logs in a subdirectory of `reports`, and return the report."""
    members = injector.members.states() if injector.members else {}
    texts = {
        "The faults": injector.recent.faults or ["none were injected"],
        "Why the server has closed connections": injector.describe_closed_connections(),
        "When the test failed": [
            *(f"member {member}: {state}" for member, state in members.items()),
            *(injector.describe_sessions() or ["no client had a session through zookeeper.hosts"]),
        ],
    }
    requests = injector.recent.messages(injector.chroot)
    diagram = sequence_diagram.render(requests, width=110, unicode=False)
    report = displayed(
        line
        for title, body in (texts | {REQUESTS: diagram}).items()
        if body
        for line in (f"{title}:", *(f"  {line}" for line in body))
    )
    sections = [Section("The failure", failure)]
    sections += [Section(title, displayed(body)) for title, body in texts.items() if body]
    sections += [Section(REQUESTS, messages=requests)] if requests else []
    try:
        folder = folder_for(test, reports, failure)
        page = sequence_diagram.page(test, sections, "failed")
        (folder / "zookeeper.html").write_text(page, encoding="utf-8", errors="backslashreplace")
        (folder / "zookeeper.txt").write_text(f"{report}\n", encoding="utf-8", errors="backslashreplace")
    except OSError as error:
        return f"{report}\nzookeeper.html and the logs could not be saved: {error}"
    for name, log in injector.logs.items():
        with suppress(OSError):
            keep_end(log, folder / f"{name}.log")
    return f"{report}\nzookeeper.html{' and logs' if injector.logs else ''}: {folder}"
