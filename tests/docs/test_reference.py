"""The generated parts of the manual are current, and the reference covers everything that is public."""

import re

import pytest

from brokerdemo.cli.up import OPTIONS
from docs.reference import DOCS, regenerate
from docs.reference.sections import MISSING
from tests.brokerdemo.observe.catalogue import CATALOGUE

REFERENCE = "\n".join(path.read_text(encoding="utf-8") for path in DOCS.glob("reference/*.md"))


@pytest.fixture(scope="module")
def source() -> str:
    paths = [path for package in ("brokerdemo", "coordination") for path in (DOCS.parent / package).rglob("*.py")]
    return "\n".join(path.read_text(encoding="utf-8") for path in paths)


def test_generated_parts_are_current() -> None:
    pages = {path: path.read_text(encoding="utf-8") for path in DOCS.rglob("*.md")}
    stale = [name for name, text in pages.items() if regenerate(text) != text]
    assert stale == [], "run `make reference`"


def test_a_stale_part_is_replaced_and_other_text_is_kept() -> None:
    page = regenerate("before\n<!-- generated: metrics -->\nstale\n<!-- end -->\nafter\n")
    assert re.fullmatch(r"before\n<!-- generated: metrics -->\n\n(\|.*\n)+\n<!-- end -->\nafter\n", page)


def test_every_public_name_has_a_docstring() -> None:
    entries = re.split(r"^#+ ", REFERENCE, flags=re.MULTILINE)
    assert [entry.partition("\n")[0] for entry in entries if MISSING in entry] == []


def test_every_event_is_listed() -> None:
    assert set(re.findall(r"^### ([a-z_]+)$", REFERENCE, re.MULTILINE)) == CATALOGUE.keys()


def test_every_json_schema_is_listed(source: str) -> None:
    schema = r"(?:brokerdemo|coordination)\.\w+/\d+"
    listed = re.findall(rf"^\|[^|]*\| `({schema})` \|", REFERENCE, re.MULTILINE)
    assert set(listed) == set(re.findall(rf'"({schema})"', source))


def test_every_environment_variable_is_listed(source: str) -> None:
    variable = r"(?:BROKERDEMO|COORDINATION|KAFKA)_[A-Z_]*[A-Z]"
    options = {f"BROKERDEMO_{name.upper().replace('-', '_')}" for name in OPTIONS}  # one row covers all of them
    used = set(re.findall(rf'"({variable})"', source)) - {"KAFKA_STORAGE_ERROR"}  # a Kafka error code
    assert "BROKERDEMO_HOME" in used
    assert used - options - set(re.findall(rf"`({variable})`", REFERENCE)) == set()
