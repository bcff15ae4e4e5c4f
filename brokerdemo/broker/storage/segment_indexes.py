"""The indexes of one segment, together with the summary that vouches for their files."""

from brokerdemo.broker.storage.checksums import SegmentSummary
from brokerdemo.broker.storage.index import GapIndex, OffsetIndex, TimeIndex


class SegmentIndexes:
    """The indexes of the segment whose files begin with `stem`. The methods that use files may raise `OSError`.

    Attributes:
        gaps: The end of each gap by its beginning, as offsets of the log.
        summary: The summary as it was last written or read.
        is_loaded: Whether the entries are in memory. Those of an inactive segment are loaded on demand.
    """

    def __init__(self, stem: str, base_offset: int, *, is_loaded: bool) -> None:
        self.summary_path = f"{stem}.summary"
        self.offsets = OffsetIndex(f"{stem}.index")
        self.times = TimeIndex(f"{stem}.timeindex")
        self.gap_index = GapIndex(f"{stem}.gapindex")
        self.gaps: dict[int, int] = {}
        self.summary: SegmentSummary | None = None
        self.is_loaded = is_loaded
        self._base_offset = base_offset
        self._all = self.offsets, self.times, self.gap_index

    @property
    def paths(self) -> tuple[str, ...]:
        """The files, the summary first."""
        return self.summary_path, *(index.path for index in self._all)

    def add_gap(self, begin: int, end: int) -> None:
        self.gap_index.add(begin - self._base_offset, end - self._base_offset)
        self.gaps[begin] = end

    def truncate(self, position: int, offset: int) -> None:
        """Remove the entries of the batches from `position` on, which continue the log at `offset`."""
        self.offsets.truncate(position)
        self.times.truncate(self.offsets.last[0] + 1)
        self.gap_index.truncate(offset - self._base_offset + 1)

    def write(self, size_bytes: int, end_offset: int, max_timestamp_ms: int, fingerprint: int) -> None:
        """Write the new entries and then the summary. After an `OSError`, the next call writes them."""
        assert self.offsets.last[1] <= size_bytes, "the offset index points into the file"
        for index in self._all:
            index.write()
        checksums = tuple(each.checksum for each in self._all)
        summary = SegmentSummary(size_bytes, end_offset, max_timestamp_ms, fingerprint, checksums)
        summary.write(self.summary_path)
        self.summary = summary

    def load(self, summary: SegmentSummary) -> bool:
        """Load all indexes. Return False, with no entries, if one does not match the summary."""
        if not all(index.read(checksum) for index, checksum in zip(self._all, summary.indexes, strict=True)):
            self._clear()
            return False
        self.gaps, self.summary, self.is_loaded = self.gap_index.absolute(self._base_offset), summary, True
        return True

    def unload(self) -> None:
        self._clear()
        self.is_loaded = False

    def _clear(self) -> None:
        for index in self._all:
            index.clear()
        self.gaps = {}

    def stored_summary(self) -> SegmentSummary | None:
        return SegmentSummary.read(self.summary_path)

    def known_gaps(self) -> dict[int, int] | None:
        """Return the gaps, even if another index is damaged; or None if they are unknown."""
        if self.is_loaded:
            return self.gaps
        summary, stored = self.stored_summary(), GapIndex(self.gap_index.path)
        return stored.absolute(self._base_offset) if summary and stored.read(summary.indexes[-1]) else None

    def damaged_paths(self) -> list[str]:
        """Return the files that do not have what was written to them."""
        if (summary := self.stored_summary()) is None:
            return [self.summary_path] if self.summary or not self.is_loaded else []
        if self.summary not in (None, summary):
            return [self.summary_path]
        checked = zip(self._all, summary.indexes, strict=True)
        return [index.path for index, checksum in checked if index.stored(checksum) is None]
