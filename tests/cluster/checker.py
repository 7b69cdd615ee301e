"""Finds the broken guarantees in a history.

checker.py HISTORY
"""

import sys
from collections import defaultdict
from typing import NamedTuple

from history import History

# The violations that two owners of one log cause. The other rules can also be broken by a cluster that is merely stuck.
SPLIT_LOG = {"lost", "misplaced", "id reused", "phantom", "stored twice", "reordered"}


class Violation(NamedTuple):
    rule: str
    topic: str
    detail: str


def check(events):
    topics = defaultdict(list)
    for event in events:
        topics[event.topic].append(event)
    if not topics:
        return [Violation("no load", "", "the history is empty")]
    return [Violation(rule, topic, detail) for topic, own in topics.items() for rule, detail in _check_topic(own)]


def summary(violations):
    """One line for each rule and topic."""
    groups = defaultdict(list)
    for violation in violations:
        groups[violation.rule, violation.topic].append(violation.detail)
    return "\n".join(f"{rule} ({len(found)}x) in {topic}: {found[0]}" for (rule, topic), found in groups.items())


def _check_topic(events):
    of = defaultdict(list)
    for event in events:
        of[event.kind].append(event)
    yield from (("damaged", f"the payload at {event.id}") for event in of["damaged"])
    yield from _check_sends(of["sent"], of["receipted"], of["refused"])
    yield from _check_ids(of["receipted"] + of["delivered"] + of["read"])
    yield from _check_order("delivered out of order", _first_of_each(of["delivered"], lambda event: event.message))
    yield from _check_acks(events)
    delivered = {event.message for event in of["delivered"]}
    yield from (("undelivered", f"{event.message}") for event in of["receipted"] if event.message not in delivered)
    if of["ended"]:
        # A reader that reconnects is sent the same entries again.
        stored = _first_of_each(of["read"], lambda event: event.id)
        yield from _check_stored(stored, of["sent"], of["receipted"], of["delivered"])
    else:
        yield "unread", "the final read did not reach the end"


def _first_of_each(events, key):
    first = {}
    for event in events:
        first.setdefault(key(event), event)
    return list(first.values())


def _check_sends(sent, receipted, refused):
    if not receipted:
        yield "no load", "nothing was receipted"
    yield from (("refused", f"{event.message}") for event in refused)
    answered = {event.message for event in receipted + refused}
    yield from (("unanswered", f"{event.message}") for event in sent if event.message not in answered)


def _check_ids(events):
    holder = {}
    for event in events:
        if event.id is not None and (first := holder.setdefault(event.id, event)).message != event.message:
            yield "id reused", f"{event.id} was {first.kind} as {first.message} and {event.kind} as {event.message}"


def _check_order(rule, events):
    highest = {}
    for event in events:
        if event.number < highest.setdefault(event.producer, event.number):
            yield rule, f"{event.message} at {event.id} follows number {highest[event.producer]}"
        highest[event.producer] = max(highest[event.producer], event.number)


def _check_acks(events):
    confirmed = None
    for event in events:
        if event.kind == "confirmed":
            confirmed = event.id
        elif event.kind == "delivered" and confirmed and event.id[:2] <= confirmed:
            yield "ack lost", f"{event.message} at {event.id} came again, although all up to {confirmed} was acked"


def _check_stored(stored, sent, receipted, delivered):
    yield from _check_order("reordered", stored)
    sent = {event.message for event in sent}
    places = defaultdict(list)
    for event in stored:
        places[event.message].append(event.id)
    for message, ids in places.items():
        if message not in sent:
            yield "never sent", f"{message} at {ids}"
        if len(ids) > 1:
            yield "stored twice", f"{message} at {ids}"
    for event in receipted:
        if event.message not in places:
            yield "lost", f"{event.message}, receipted as {event.id}"
        elif event.id is not None and event.id not in places[event.message]:
            yield "misplaced", f"{event.message} was receipted as {event.id} and is at {places[event.message]}"
    for event in delivered:
        if event.id not in places.get(event.message, ()):
            yield "phantom", f"{event.message} was delivered as {event.id}, where it is not stored"


if __name__ == "__main__":
    sys.exit(summary(check(History(sys.argv[1]).events())) or 0)
