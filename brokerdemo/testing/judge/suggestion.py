"""One piece of advice, and its translation into the settings of the program's client library."""

from collections.abc import Iterable
from typing import NamedTuple

from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.libraries import Library


class Advice(NamedTuple):
    """A suggested fix and its evidence. `setting` names the client setting, or is empty if the code must change."""

    setting: str
    why: str

    def __str__(self) -> str:
        return f"{self.setting}: {self.why}" if self.setting else self.why


def for_their_libraries(advice: Iterable[Advice], history: ProgramHistory) -> list[Advice]:
    """Name each setting as the program's library does, unless the program uses several libraries.

    Example: for sarama, `retries` becomes `Producer.Retry.Max`, and the advice `acks=all` ends with
    `(in sarama: Producer.RequiredAcks = WaitForAll)`.
    """
    # A client whose library was not recognised has an empty name. `Library("")` keeps the Java client's settings.
    names = {client.library.name for client in history.clients.values() if client.library.name}
    library = Library(next(iter(names)) if len(names) == 1 else "")
    translated = []
    for java_setting, why in advice:
        setting = library.setting(java_setting)
        spelling = library.spelling(setting)
        translated.append(Advice(setting, f"{why} (in {library.name}: {spelling})" if spelling else why))
    return translated
