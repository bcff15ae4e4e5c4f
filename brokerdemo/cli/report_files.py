"""Writes the reports of `--junit`, `--svg` and `--html`."""

from pathlib import Path

from brokerdemo.common.errors import ClusterError, Code


def write_report(path: Path, markup: str) -> None:
    """Write XML, SVG or HTML. Raise ClusterError if that fails, or would replace another kind of file.

    A user who forgets the report's name, as in `--junit a.py b.py`, would otherwise lose the next argument's file.
    """
    try:
        if path.suffix and path.is_file() and not _is_empty_or_markup(path):
            what = f"{path} exists and is not a report, so it was not replaced"
            raise ClusterError(Code.USAGE, what, "", "name another file for the report")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(markup, encoding="utf-8")
    except OSError as error:
        raise ClusterError(Code.ENVIRONMENT, f"{path} cannot be written", str(error.strerror)) from None


def _is_empty_or_markup(path: Path) -> bool:
    with path.open("rb") as file:
        return file.read(1) in (b"", b"<")
