//! The receiver of a queue that calls a handler on a thread of its own.

use std::{fmt, mem};

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::checks::Record;
use crate::queue::{Padded, Receivers, Task};

/// Records a message, and returns false at the end of the round.
type Step = Box<dyn FnMut(&[u8]) -> bool + Send>;

/// The end that the queue's handler calls.
pub struct Callback {
    step: Option<Step>,
    next: Receiver<Step>,
}

/// The end that a measure uses.
#[derive(Debug)]
pub struct Called(Sender<Step>);

/// Returns both ends. A handler exists before its round does, so it fetches the round's record with
/// the first message.
#[must_use]
pub fn callback() -> (Callback, Called) {
    let (give, next) = bounded(1);
    (Callback { step: None, next }, Called(give))
}

impl fmt::Debug for Callback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Callback").finish_non_exhaustive()
    }
}

impl Drop for Callback {
    /// A step that was never fetched would stay in the channel, and its round would wait forever.
    fn drop(&mut self) {
        self.next.try_iter().for_each(drop);
    }
}

impl Callback {
    /// Passes on a message that has arrived.
    #[inline]
    pub fn call(&mut self, message: &[u8]) {
        if self.step.is_none() {
            self.step = self.next.recv().ok();
        }
        self.step.take_if(|step| !step(message));
    }
}

impl Receivers for Called {
    fn count(&self) -> usize {
        1
    }

    fn tasks<'a>(&'a mut self, records: &'a mut [Padded<impl Record>]) -> Vec<Task<'a>> {
        let (give_back, finished) = bounded(1);
        let mut lent = Some(mem::take(&mut records[0].0));
        // If the handler is gone, the step is dropped, which ends the wait below.
        let _ = self.0.send(Box::new(move |message| {
            let done = lent.take_if(|record| !record.record(message));
            done.map(|record| give_back.send(record)).is_none()
        }));
        vec![Box::new(move || {
            let record = finished.recv().ok();
            records[0].0 = record.ok_or("the handler ended before the last message")?;
            Ok(())
        })]
    }
}

#[cfg(test)]
mod tests {
    use pelton::{Engine, Verdict};

    use super::*;
    use crate::checks::InOrder;
    use crate::measures::{ends, stream};
    use crate::queue::Queue;
    use crate::sending::Length;

    #[test]
    fn a_round_ends_if_its_handler_does_before_the_first_message() {
        let (callback, mut called) = callback();
        let mut records = [Padded(InOrder::<64>::default())];
        let task = called.tasks(&mut records).remove(0);
        drop(callback);
        let error = task().unwrap_err().to_string();
        assert_eq!(error, "the handler ended before the last message");
    }

    #[test]
    fn a_handler_fills_the_record_of_each_round() {
        let engine = Engine::in_memory().open().unwrap();
        let topic = engine.topic("t").open().unwrap();
        let (mut callback, called) = callback();
        let _guard = topic.subscribe("s").handler(move |entry| {
            entry.messages().for_each(|it| callback.call(it.payload));
            Verdict::Ack
        });
        let mut queue = Queue::from_sender(topic.producer().open().unwrap(), called);
        for count in [100, 7] {
            let outcome =
                stream(ends::<64, InOrder<64>>(&mut queue), Length::Messages(count)).unwrap();
            assert_eq!(
                (outcome.checks[0].received, outcome.checks[0].wrong),
                (count, 0)
            );
        }
    }
}
