"""The lines that are shown of a crashed program contain its error, in whatever language it is written."""

import pytest

from brokerdemo.testing.harness.programs.program_output import error_lines, excerpt

LOG = "".join(f"INFO processed order {number}\n" for number in range(20))
GO = (
    "panic: order 7 has no price\n\ngoroutine 1 [running]:\n"
    + "main.(*Shop).bill(0xc00001, {0x1, 0x2})\n\t/src/main.go:31 +0x1d\n" * 9
)
NODE = (
    "/src/app.js:3\n    throw new Error(why)\n    ^\n\nKafkaJSProtocolError: order 7 has no price\n"
    + "    at bill (/src/app.js:3:11)\n" * 9
    + "  name: 'KafkaJSProtocolError',\n  retriable: false,\n  helpUrl: undefined,\n  code: 10\n}\n\nNode.js v20.20.2\n"
)
JAVA = (
    'Exception in thread "main" java.lang.RuntimeException: billing failed\n'
    + "\tat shop.Billing.main(Billing.java:9)\n" * 9
    + "Caused by: java.lang.IllegalStateException: order 7 has no price\n\t... 9 more\n"
    + "[shutdown-hook] INFO closing\n" * 9
)
PYTHON = 'Traceback (most recent call last):\n  File "app.py", line 3\n    bill()\nValueError: order 7 has no price\n'


@pytest.mark.parametrize(
    "output", [GO, NODE, JAVA, PYTHON, f"12:00 ERROR order 7 has no price\n{LOG}", "order 7 has no price\n"]
)
def test_the_error_is_among_the_lines(output):
    lines = error_lines(LOG + output, 5)
    assert (len(lines), sum("order 7 has no price" in line for line in lines)) == (5, 1), lines


@pytest.mark.parametrize(
    ("output", "frame"),
    [
        (GO, "\t/src/main.go:31 +0x1d"),
        (NODE, "    at bill (/src/app.js:3:11)"),
        (JAVA, "\t... 9 more"),
        (PYTHON, '  File "app.py", line 3'),
        (PYTHON.replace("ValueError", "aiokafka.errors.ProducerClosed"), '  File "app.py", line 3'),
    ],
)
def test_an_excerpt_has_the_last_stack_trace_and_the_last_lines(output, frame):
    lines = excerpt(LOG + output + LOG, 5)
    assert frame in lines
    assert sum("order 7 has no price" in line for line in lines) == 1
    assert lines[-1] == "INFO processed order 19"
    assert "..." in lines


def test_an_excerpt_of_a_deep_traceback_has_its_innermost_frames():
    frames = [f'  File "app.py", line {number}' for number in range(100)]
    lines = excerpt("\n".join(["Traceback (most recent call last):", *frames, "KeyError: 7"]), 5)
    assert lines == ["Traceback (most recent call last):", "...", *frames[-10:], "KeyError: 7"]
