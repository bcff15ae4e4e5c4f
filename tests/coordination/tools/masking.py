"""Make the output of the tools comparable between runs."""

import re


def masked(text: str) -> str:
    """Return `text` with the parts that differ between runs masked."""
    text = re.sub(r"0x[0-9a-f]+", "0xN", text)
    text = re.sub(r"time = .*", "time = T", text)
    return re.sub(r"zxid: \d+", "zxid: N", text)
