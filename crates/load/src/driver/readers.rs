//! Readers that each seek to a random entry of the backlog, read it, and seek again.
//!
//! They block as an application does, so each has a thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{self, JoinHandle};

use crossbeam_channel::{Receiver, unbounded};
use pelton::threading::Clock;
use pelton::{Delivery, InitialPosition, Position, Reader, Topic};
use pelton_sys::spawn_named;

use crate::driver::content::Content;
use crate::driver::deadline::Deadline;
use crate::driver::transport::Event;
use crate::error::LoadError;
use crate::workload::spec::Workload;

#[derive(Debug)]
pub(super) struct Readers {
    is_stopped: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
    reads: Receiver<Result<Event, LoadError>>,
}

impl Readers {
    /// Spreads the readers over the partitions, which are given with the entries of their backlogs.
    pub(super) fn start(
        workload: &Workload,
        backlogs: impl Iterator<Item = (Topic, u64)> + Clone,
    ) -> Result<Readers, LoadError> {
        let (report, reads) = unbounded();
        let mut readers = Readers {
            is_stopped: Arc::default(),
            threads: Vec::new(),
            reads,
        };
        let mut random = fastrand::Rng::with_seed(workload.seed);
        let filled = backlogs.filter(|it| it.1 > 0);
        for (topic, entries) in filled.cycle().take(workload.readers) {
            let reader = topic.reader(InitialPosition::Earliest);
            let mut seeker = Seeker {
                reader: Deadline::from_now().wait(reader.window(workload.window).begin())?,
                first: None,
                content: Content::generated(workload),
                is_ordered: workload.producers == 1,
            };
            let (is_stopped, report) = (Arc::clone(&readers.is_stopped), report.clone());
            let (mut random, driver) = (random.fork(), thread::current());
            let thread = spawn_named("bench-reader", move || {
                while !is_stopped.load(Relaxed) {
                    let read = seeker.read_at(random.u64(..entries));
                    is_stopped.fetch_or(read.is_err(), Relaxed);
                    let _ = report.send(read);
                    driver.unpark();
                }
            });
            readers.threads.push(thread.map_err(LoadError::engine)?);
        }
        Ok(readers)
    }

    /// Appends the reads that have finished. Fails if one has.
    pub(super) fn poll(&self, events: &mut Vec<Event>) -> Result<(), LoadError> {
        let mut reads = self.reads.try_iter().take(self.reads.len());
        reads.try_for_each(|read| read.map(|it| events.push(it)))
    }

    /// Waits for the reads that are under way.
    pub(super) fn stop(&mut self) {
        self.is_stopped.store(true, Relaxed);
        self.threads.drain(..).for_each(|it| _ = it.join());
    }
}

impl Drop for Readers {
    fn drop(&mut self) {
        self.is_stopped.store(true, Relaxed);
    }
}

struct Seeker {
    reader: Reader,
    /// The position of the backlog's first entry, once it has been read.
    first: Option<Position>,
    content: Content,
    /// Whether an entry's place in the backlog tells its sequence, which needs a single producer.
    is_ordered: bool,
}

impl Seeker {
    fn read_at(&mut self, index: u64) -> Result<Event, LoadError> {
        let first = match self.first {
            Some(first) => first,
            None => self.read()?.position(),
        };
        let position = self.first.insert(first).nth(index);
        let started_ns = Clock::new().now_ns();
        Deadline::from_now().wait(self.reader.begin_seek(InitialPosition::At(position)))?;
        let entry = self.read()?;
        let took_ns = Clock::new().now_ns() - started_ns;
        let received = self.content.read(0, entry.messages().map(|it| it.payload));
        let sequence = index * self.content.batch() as u64;
        let has_sequence = received.first.is_some_and(|it| it.sequence == sequence);
        Ok(Event::Read {
            received,
            took_ns,
            is_right: received.is_intact
                && entry.position() == position
                && (has_sequence || !self.is_ordered),
        })
    }

    fn read(&mut self) -> Result<Delivery, LoadError> {
        let read = self.reader.read_timeout(Deadline::from_now().left());
        read.map_err(LoadError::engine)?.ok_or(LoadError::Stalled)
    }
}
