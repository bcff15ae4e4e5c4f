"""Recorded and invented events."""

import json
import lzma
from pathlib import Path

from brokerdemo.observe.event_upgrades import upgraded

CHECK = {
    "ms": 60,
    "longest_wait_ms": 50,
    "is_waiting": False,
    "acked": 130,
    "lost": 9,
    "unreadable": 0,
    "duplicates": 0,
}
TRANSCRIPTS = Path(__file__).parent / "transcripts"


def load(name):
    recording = json.loads(lzma.decompress((TRANSCRIPTS / f"{name}.json.xz").read_bytes()))
    return {**recording, "events": list(upgraded(recording["events"]))}
