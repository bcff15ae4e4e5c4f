"""Find the commands in a page of the manual, and parse them without running them."""

import argparse
import functools
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import typer.main

import coordination.cli
from brokerdemo.broker.settings import startup as start_settings
from brokerdemo.cli import app
from brokerdemo.common.suggestions import SELECTION, Selection

PROGRAMS = ("brokerdemo", "coordination")
SEPARATORS = {"|", "||", "&", "&&", ";", "<", "<<", ">", ">>"}


def command_lines(text: str) -> Iterator[tuple[int, list[str]]]:
    """Yield the line number and words of each brokerdemo or coordination command that is indented or follows `$`."""
    for number, line in enumerate(text.splitlines(), 1):
        if not line.startswith(("    ", "$ ")) or not any(f"{program} " in line for program in PROGRAMS):
            continue
        lexer = shlex.shlex(line.removeprefix("$ "), posix=True, punctuation_chars=True)
        lexer.whitespace_split = True
        try:
            words = list(lexer)
        except ValueError:
            continue  # prose with an apostrophe
        command: list[str] = []
        for word in [*words, ";"]:
            if word not in SEPARATORS:
                command.append(word)
                continue
            if command and command[0].removeprefix(".venv/bin/") in PROGRAMS:
                yield number, [command[0].removeprefix(".venv/bin/"), *command[1:]]
            command = []


@functools.cache
def brokerdemo_command() -> Any:
    return typer.main.get_command(app.build(None))


class Parsed(Exception):
    """Raised instead of running a command whose arguments were parsed successfully."""


def parse_brokerdemo(words: list[str]) -> None:
    """Parse a command line, including its subcommands, without running it."""
    command, words = brokerdemo_command(), app.globals_first(words)
    with SELECTION.set(Selection()):  # parsing --bootstrap changes it
        context = command.make_context("brokerdemo", words)
        while hasattr(command, "resolve_command") and (rest := [*context._protected_args, *context.args]):
            name, command, words = command.resolve_command(context, rest)
            context = command.make_context(name, words, parent=context)


def check_parses(words: list[str]) -> None:
    if words[:2] == ["brokerdemo", "broker"]:
        start_settings.parse(words[2:], Path)
        return
    if words[0] == "brokerdemo":
        parse_brokerdemo(words[1:])
        return
    with pytest.MonkeyPatch.context() as patch:
        for name in ("parse_args", "parse_intermixed_args"):
            patch.setattr(argparse.ArgumentParser, name, parse_and_stop(getattr(argparse.ArgumentParser, name)))
        with pytest.raises(Parsed):
            coordination.cli.main(words[1:])


def parse_and_stop(parse: Any) -> Any:
    def parse_then_raise(*args: Any) -> None:
        parse(*args)
        raise Parsed

    return parse_then_raise
