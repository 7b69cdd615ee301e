//! Shorthands for tests that receive whole entries, but send one message in each.

use pelton::consumers::Entry;
use pelton::{Delivery, Message};

pub(crate) trait FirstMessage {
    fn first(&self) -> Message<'_>;

    fn payload(&self) -> &[u8] {
        self.first().payload
    }
}

impl FirstMessage for Entry<'_> {
    fn first(&self) -> Message<'_> {
        self.messages().next().expect("an entry has a message")
    }
}

impl FirstMessage for Delivery {
    fn first(&self) -> Message<'_> {
        self.messages().next().expect("an entry has a message")
    }
}
