"""Divides the work among runs that go on at the same time."""

import os
import re
import sys


def own_part(items):
    """Returns every Nth item from the Kth on if the variable PART is K/N, and all of them without it."""
    text = os.environ.get("PART") or "1/1"
    match = re.fullmatch(r"([1-9]\d*)/([1-9]\d*)", text)
    if not match or int(match[1]) > int(match[2]):
        sys.exit(f"PART is {text!r}, not a part such as 1/2")
    return items[int(match[1]) - 1 :: int(match[2])]
