"""Saves the options and the finished points of an exploration in its folder, and loads them for `--resume`."""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.kafka.request_faults import Point
from brokerdemo.observe.sequence_diagram import Kind, Message
from brokerdemo.testing.explore.planning.destination import parse_point
from brokerdemo.testing.explore.reports.description import Description
from brokerdemo.testing.explore.verdicts.outcomes import Outcome, Status
from brokerdemo.testing.judge.verdict import Evidence, parse_accepted
from coordination.durable_file import replace_file

FILE_NAME = "progress.json"
SCHEMA = "brokerdemo.exploration_progress/1"
_HOW = "pass the folder that an interrupted `brokerdemo explore` has printed"


@dataclass(frozen=True, slots=True, kw_only=True)
class SavedProgress:
    options: Mapping[str, Any]
    origin: Path
    """The directory in which the exploration was started."""
    input_digest: str
    points: list[Point]
    outcomes: list[Outcome[Description]]

    def save(self, directory: Path) -> None:
        """Replace the saved progress atomically. Only its owner can read it, because commands may hold passwords."""
        content = {
            "schema": SCHEMA,
            "options": self.options,
            "origin": str(self.origin),
            "input_digest": self.input_digest,
            "points": [str(point) for point in self.points],
            "outcomes": [_outcome_json(outcome) for outcome in self.outcomes],
        }
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        replace_file(directory / FILE_NAME, json.dumps(content), sync=False, mode=0o600)


def load(directory: Path) -> SavedProgress:
    """Return the progress that is saved in the folder of an exploration. Raises ClusterError (usage)."""
    path = directory / FILE_NAME
    try:
        content = json.loads(path.read_bytes())
        if content["schema"] != SCHEMA:
            raise ValueError(f"its schema is not {SCHEMA}")
        return SavedProgress(
            options=_options(dict(content["options"])),
            origin=Path(content["origin"]),
            input_digest=content["input_digest"],
            points=[parse_point(text) for text in content["points"]],
            outcomes=[_outcome(fields) for fields in content["outcomes"] if not _was_excused(fields)],
        )
    except OSError as error:
        what = f"--resume: {directory} is not the folder of an exploration"
        raise ClusterError(Code.USAGE, what, f"{path}: {error.strerror}", _HOW) from None
    except (ValueError, LookupError, TypeError, AttributeError) as error:
        what = f"--resume: {path} is damaged, or was written by another version"
        raise ClusterError(Code.USAGE, what, f"{type(error).__name__}: {error}", "explore without --resume") from None


def _options(saved: dict[str, Any]) -> dict[str, Any]:
    """Return the saved options. Earlier releases saved a single path as `feed_from`."""
    if isinstance(path := saved.get("feed_from"), str):
        return saved | {"feed_from": [path] if path else []}
    return saved


def _outcome_json(outcome: Outcome[Description]) -> dict[str, Any]:
    """Return an outcome as JSON, with its points in the notation of `--at`."""
    # `asdict` is slow, and the diagrams of all outcomes are saved again after each point.
    fields = asdict(replace(outcome, run=replace(outcome.run, diagram=[])))
    fields |= {"point": str(outcome.point), "smallest": str(outcome.smallest)}
    fields["repeats"] = str(outcome.repeats) if outcome.repeats else None
    fields["evidence"]["accepted"] = sorted(outcome.evidence.accepted)
    fields["run"]["diagram"] = [
        {name: getattr(message, name) for name in Message.__slots__} | {"kind": message.kind.name}
        for message in outcome.run.diagram
    ]
    return fields


def _was_excused(fields: dict[str, Any]) -> bool:
    """Return whether an earlier release has saved a failure as a warning. Its point is then tried again."""
    evidence = fields["evidence"]
    was_unavailable = fields["status"] == "warning" and (evidence["has_crashed"] or not evidence["is_finished"])
    return bool(was_unavailable or fields["status"] == "known client bug")


def _outcome(fields: dict[str, Any]) -> Outcome[Description]:
    """Return the outcome that `_outcome_json` has saved."""
    run = fields["run"]
    run["diagram"] = [Message(**message | {"kind": Kind[message["kind"]]}) for message in run["diagram"]]
    run.pop("warning", None)  # earlier releases saved it
    fields |= {"point": parse_point(fields["point"]), "smallest": parse_point(fields["smallest"])}
    fields["repeats"] = parse_point(fields["repeats"]) if fields["repeats"] else None
    accepted = parse_accepted(fields["evidence"].pop("accepted", ()))
    fields |= {"status": Status(fields["status"]), "evidence": Evidence(**fields["evidence"], accepted=accepted)}
    fields["run"] = Description(**run)
    return Outcome(**fields)
