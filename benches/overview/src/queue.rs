//! The calls that a measure makes, on a topic or on its peer.

use std::thread;

use crate::Result;
use crate::checks::Record;

/// As many messages as a producer's queue holds by default.
pub(crate) const CAPACITY: usize = 1_024;

/// The sending end of a queue.
pub trait Sender<const BYTES: usize>: Send {
    /// Sends a message, and waits if the queue is full.
    fn send(&mut self, message: [u8; BYTES]) -> Result<()>;

    /// Called when no further message is due. A sender that collects batches passes its batch on.
    fn end_batch(&mut self) -> Result<()> {
        Ok(())
    }

    /// Waits until the messages sent so far precede those that any other sender sends next.
    fn flush(&mut self) -> Result<()> {
        Ok(())
    }

    /// Fails if a message has been passed on although it could not be stored.
    fn check_stored(&mut self) -> Result<()> {
        Ok(())
    }
}

pub(crate) trait Receiver: Send {
    fn receive<T>(&mut self, read: impl FnOnce(&[u8]) -> T) -> Result<T>;

    /// Receives until `record` has seen the end of the round.
    fn receive_all(&mut self, record: &mut impl Record) -> Result<()> {
        while self.receive(|message| record.record(message))? {}
        Ok(())
    }
}

/// All who receive from a queue.
pub trait Receivers {
    /// Returns their number.
    fn count(&self) -> usize;

    /// Returns the work of their threads in one round. There is a record for each receiver.
    /// Only a sole receiver can be used for another round.
    fn tasks<'a>(&'a mut self, records: &'a mut [Padded<impl Record>]) -> Vec<Task<'a>>;
}

/// Keeps what one thread writes out of the cache lines of another.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct Padded<T>(pub T);

/// One value for each of several threads.
pub(crate) type PerThread<T> = Vec<Padded<T>>;

pub(crate) fn per_thread<T>(values: impl IntoIterator<Item = T>) -> PerThread<T> {
    values.into_iter().map(Padded).collect()
}

impl<R: Receiver> Receivers for PerThread<R> {
    fn count(&self) -> usize {
        self.len()
    }

    fn tasks<'a>(&'a mut self, records: &'a mut [Padded<impl Record>]) -> Vec<Task<'a>> {
        if self.len() == 1 {
            return vec![Box::new(|| self[0].0.receive_all(&mut records[0].0))];
        }
        // One of several competing consumers may be assigned the end markers of the others. Each is
        // therefore dropped when it is done, which passes those on.
        let pairs = self.drain(..).zip(records);
        pairs
            .map(|(Padded(mut receiver), record)| {
                Box::new(move || receiver.receive_all(&mut record.0)) as Task<'a>
            })
            .collect()
    }
}

/// The ends of a topic or of a peer.
#[derive(Debug)]
pub struct Queue<S, R> {
    pub(crate) senders: PerThread<S>,
    /// Its [`Receivers`].
    pub receivers: R,
}

impl<S, R> Queue<S, R> {
    /// Creates a queue with one sender.
    pub fn from_sender(sender: S, receivers: R) -> Self {
        Queue::from_senders([sender], receivers)
    }

    /// Creates a queue with a thread for each sender.
    pub fn from_senders(senders: impl IntoIterator<Item = S>, receivers: R) -> Self {
        let senders = per_thread(senders);
        Queue { senders, receivers }
    }
}

impl<S, R> Queue<S, PerThread<R>> {
    /// Creates a queue with a thread for each receiver.
    pub fn new(
        senders: impl IntoIterator<Item = S>,
        receivers: impl IntoIterator<Item = R>,
    ) -> Self {
        Queue {
            senders: per_thread(senders),
            receivers: per_thread(receivers),
        }
    }

    /// Returns the first sender and the first receiver.
    #[cfg(test)]
    pub(crate) fn ends(&mut self) -> (&mut S, &mut R) {
        (&mut self.senders[0].0, &mut self.receivers[0].0)
    }
}

/// The senders or the receivers of several queues, which one thread uses in turn.
pub(crate) struct InTurn<T> {
    ends: Vec<T>,
    next: usize,
}

impl<T> InTurn<T> {
    fn new(ends: Vec<PerThread<T>>) -> InTurn<T> {
        let ends = ends.into_iter().flatten().map(|it| it.0).collect();
        InTurn { ends, next: 0 }
    }

    #[inline(always)]
    fn advance(&mut self) -> &mut T {
        if self.next == self.ends.len() {
            self.next = 0;
        }
        self.next += 1;
        &mut self.ends[self.next - 1]
    }
}

/// Joins queues with one sender and one receiver each.
pub(crate) fn in_turn<S, R>(
    queues: Vec<Queue<S, PerThread<R>>>,
) -> Queue<InTurn<S>, PerThread<InTurn<R>>> {
    let (senders, receivers) = queues
        .into_iter()
        .map(|it| (it.senders, it.receivers))
        .unzip();
    Queue::new([InTurn::new(senders)], [InTurn::new(receivers)])
}

impl<const BYTES: usize, S: Sender<BYTES>> Sender<BYTES> for InTurn<S> {
    #[inline(always)]
    fn send(&mut self, message: [u8; BYTES]) -> Result<()> {
        self.advance().send(message)
    }
}

impl<R: Receiver> Receiver for InTurn<R> {
    #[inline(always)]
    fn receive<T>(&mut self, read: impl FnOnce(&[u8]) -> T) -> Result<T> {
        self.advance().receive(read)
    }
}

/// The work of one thread.
pub type Task<'a> = Box<dyn FnOnce() -> Result<()> + Send + 'a>;

/// Starts a thread for each task, calls `main` on this one, and waits for them all.
///
/// It is not generic, so that the code that starts a thread is compiled once for all scenes.
pub fn beside(tasks: Vec<Task<'_>>, main: &mut dyn FnMut() -> Result<()>) -> Result<()> {
    thread::scope(|scope| {
        let threads = Vec::from_iter(tasks.into_iter().map(|task| scope.spawn(task)));
        let joined = threads
            .into_iter()
            .map(|it| it.join().expect("a task does not panic"));
        joined.fold(main(), Result::and)
    })
}
