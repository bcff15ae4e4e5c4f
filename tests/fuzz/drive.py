"""Coverage-guided fuzzing with Atheris. A target takes bytes, and raises an exception only if it hits a bug.

    pip install atheris
    python -m tests.fuzz.drive TARGET [CORPUS_DIRECTORY] [-max_total_time=600] [libFuzzer's options]

An input that causes an error is written to a file crash-*. Add it to `test_targets.py`, as an `@example(...)` or
in `SEEDS`, and see the test fail before you fix the parser.
"""

import sys


def main(argv: list[str]) -> int:
    try:
        import atheris
    except ImportError:
        print("The fuzzer is not installed: pip install atheris (Linux and macOS only).", file=sys.stderr)
        return 2
    with atheris.instrument_imports(include=["coordination"]):
        from tests.fuzz.targets import FILE_TARGETS, TARGETS
    targets = TARGETS | FILE_TARGETS
    if len(argv) < 2 or argv[1] not in targets:
        print(f"Choose a target: {', '.join(targets)}.", file=sys.stderr)
        return 2
    atheris.Setup([argv[0], *argv[2:]], targets[argv[1]])
    atheris.Fuzz()
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv))
