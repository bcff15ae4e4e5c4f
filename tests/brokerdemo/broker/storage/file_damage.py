"""The ways in which tests damage a file. Each takes its path and a source of randomness."""

import os
import random
from pathlib import Path


def flip_a_bit(path: Path, rng: random.Random) -> None:
    with path.open("r+b") as file:
        position = rng.randrange(path.stat().st_size)
        os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, position)[0] ^ 1 << rng.randrange(8)]), position)


def write_zeros(path: Path, rng: random.Random) -> None:
    size_bytes = path.stat().st_size
    position = rng.choice((0, rng.randrange(size_bytes)))
    with path.open("r+b") as file:
        os.pwrite(file.fileno(), bytes(min(rng.choice((8, 512, size_bytes)), size_bytes - position)), position)


def cut(path: Path, rng: random.Random) -> None:
    os.truncate(path, rng.choice((0, rng.randrange(path.stat().st_size))))


def delete(path: Path, _rng: random.Random) -> None:
    path.unlink()


def add_garbage(path: Path, rng: random.Random) -> None:
    with path.open("ab") as file:
        file.write(rng.randbytes(rng.choice((1, 100))))


DAMAGES = (flip_a_bit, write_zeros, cut, delete, add_garbage)
