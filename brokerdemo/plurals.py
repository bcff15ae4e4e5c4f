"""Counts with their nouns, for messages."""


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
