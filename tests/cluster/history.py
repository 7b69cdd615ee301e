"""What the clients saw: a file of JSON lines that several processes append to."""

import json
import time
from collections import defaultdict
from pathlib import Path
from typing import NamedTuple


class Event(NamedTuple):
    """
    sent       `producer` has handed its message `number` to the client
    receipted  the message has `id`, which is None if the server knew it as a duplicate
    refused    the send failed
    stopped    `producer` sends no more
    delivered  the acking consumer has received the message
    confirmed  the acks of all entries up to `id` are durable
    read       the final read has found the message
    ended      the final read is complete
    damaged    the payload at `id` is not one that was sent
    """

    kind: str
    topic: str
    producer: str | None = None
    number: int | None = None
    id: tuple | None = None  # ledger, entry, batch index
    time: float = 0  # of the monotonic clock, which all processes share

    @property
    def message(self):
        return self.producer, self.number


class History:
    def __init__(self, path):
        self.path = path
        Path(path).touch()
        self._events, self._offset = defaultdict(list), 0

    def record(self, *fields, **named):
        with open(self.path, "ab", buffering=0) as file:
            file.write(json.dumps(Event(*fields, **named, time=time.monotonic())).encode() + b"\n")

    def events(self, kind=None):
        """Those of one kind, or all, in the order in which they were recorded."""
        with open(self.path, "rb") as file:
            file.seek(self._offset)
            # The last line may be incomplete.
            for line in file.read().split(b"\n")[:-1]:
                event = Event(*json.loads(line))
                event = event._replace(id=event.id and tuple(event.id))
                self._events[None].append(event)
                self._events[event.kind].append(event)
                self._offset += len(line) + 1
        return self._events[kind]
