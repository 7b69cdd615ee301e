"""Waits for events."""

import time

# Only a run that fails waits this long.
PATIENCE_S = 90


class NotYet(Exception):
    """A passing condition, such as a server that does not answer."""


def until(what, probe, patience_s=PATIENCE_S):
    """Returns the first true value of `probe`."""
    deadline = time.monotonic() + patience_s
    while True:
        try:
            if last := probe():
                return last
        except NotYet as error:
            last = error
        if time.monotonic() > deadline:
            raise AssertionError(f"waited {patience_s} s for: {what} (last: {last})")
        time.sleep(0.05)
