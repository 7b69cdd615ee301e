"""Each rule of the checker, on a history that breaks it."""

import unittest

from checker import check
from history import Event


def events(kind, *numbers, producer="p", shift=0):
    return [Event(kind, "t", producer, number, (1, number + shift, -1)) for number in numbers]


def rules(**changes):
    """The rules that are broken once these parts of a sound history are replaced."""
    parts = {kind: events(kind, 0, 1, 2) for kind in ("sent", "receipted", "delivered", "read")}
    parts |= {"ended": [Event("ended", "t")]} | changes
    return {violation.rule for violation in check([event for part in parts.values() for event in part])}


class Checker(unittest.TestCase):
    def test_sound(self):
        self.assertEqual(rules(), set())

    def test_redelivery_and_rereading_are_sound(self):
        self.assertEqual(rules(delivered=events("delivered", 0, 1, 0, 1, 2), read=events("read", 0, 1, 0, 1, 2)), set())

    def test_a_duplicate_receipt_has_no_id_but_promises_storage(self):
        receipted = [*events("receipted", 0, 1), Event("receipted", "t", "p", 2)]
        self.assertEqual(rules(receipted=receipted), set())
        self.assertIn("lost", rules(receipted=receipted, read=events("read", 0, 1)))

    def test_producers_are_ordered_separately(self):
        other = [
            e for kind in ("sent", "receipted", "delivered", "read") for e in events(kind, 0, producer="q", shift=3)
        ]
        self.assertEqual(rules(other=other), set())

    def test_lost(self):
        self.assertEqual(rules(read=events("read", 0, 2)), {"lost", "phantom"})

    def test_reordered(self):
        self.assertEqual(rules(read=events("read", 0, 2, 1)), {"reordered"})
        self.assertEqual(rules(delivered=events("delivered", 0, 2, 1)), {"delivered out of order"})

    def test_stored_twice(self):
        self.assertEqual(rules(more=events("read", 2, shift=1)), {"stored twice"})

    def test_receipt_of_a_fenced_owner_for_a_message_that_is_stored_elsewhere(self):
        self.assertEqual(rules(receipted=events("receipted", 0, 1) + events("receipted", 2, shift=5)), {"misplaced"})

    def test_two_owners_show_without_a_final_read(self):
        rival = [e for kind in ("sent", "receipted") for e in events(kind, 2, producer="q")]
        self.assertEqual(rules(rival=rival, read=[], ended=[]), {"id reused", "undelivered", "unread"})

    def test_an_incomplete_read_proves_no_loss(self):
        self.assertEqual(rules(read=events("read", 0), ended=[]), {"unread"})

    def test_phantom(self):
        self.assertEqual(rules(more=events("delivered", 2, shift=1)), {"phantom"})

    def test_never_sent(self):
        self.assertEqual(rules(more=events("read", 3)), {"never sent"})

    def test_undelivered(self):
        self.assertEqual(rules(delivered=events("delivered", 0, 2)), {"undelivered"})

    def test_ack_lost(self):
        confirmed = [Event("confirmed", "t", id=(1, 1))]
        self.assertEqual(rules(confirmed=confirmed, again=events("delivered", 2)), set())
        self.assertEqual(rules(confirmed=confirmed, again=events("delivered", 1)), {"ack lost"})

    def test_sends_without_a_receipt(self):
        self.assertEqual(rules(more=events("sent", 3)), {"unanswered"})
        self.assertEqual(rules(more=events("sent", 3) + events("refused", 3)), {"refused"})

    def test_damaged(self):
        self.assertEqual(rules(more=[Event("damaged", "t", id=(1, 3, -1))]), {"damaged"})

    def test_no_load(self):
        self.assertEqual(rules(sent=[], receipted=[], delivered=[], read=[]), {"no load"})
        self.assertEqual([violation.rule for violation in check([])], ["no load"])
