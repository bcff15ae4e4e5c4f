"""Counts with their nouns, and lists of names, for messages."""

from collections.abc import Iterable, Sequence


def plural(count: int, noun: str, plural_form: str | None = None) -> str:
    """Format a count with its noun: `1 record`, `2 records`.

    Args:
        count: The number of things.
        noun: The singular form.
        plural_form: The plural form, if it is not the singular with an `s`: `plural(2, "record is", "records are")`.
    """
    return f"{count} {noun_for(count, noun, plural_form)}"


def noun_for(count: int, noun: str, plural_form: str | None = None) -> str:
    """Return the form of a noun that fits a count, for a list such as `brokers 1, 2` that does not show the count."""
    return noun if count == 1 else plural_form or f"{noun}s"


def some(names: Iterable[object], most: int = 4) -> str:
    """Join up to `most` names and count the rest, as in `demo/0, demo/1 and 3 more`."""
    known = [str(name) for name in names]
    return ", ".join(known[:most]) + (f" and {len(known) - most} more" if len(known) > most else "")


def listed(names: Sequence[object], conjunction: str = "and") -> str:
    """Join names as in English: `1, 2 and 3`."""
    *first, last = map(str, names) if names else [""]
    return f"{', '.join(first)} {conjunction} {last}" if first else last


def describe_offsets(ranges: Iterable[tuple[int, int]]) -> str:
    """Word ranges, each given by its first and its last offset, as in `offsets 3 to 7, 12`."""
    texts = [str(first) if first == last else f"{first} to {last}" for first, last in ranges]
    text = ", ".join(texts)
    return f"offset {text}" if text.isdigit() else f"offsets {text}"
