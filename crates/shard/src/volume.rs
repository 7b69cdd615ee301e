//! Replicated storage in place of a data directory.

use std::fmt::Debug;
use std::panic::RefUnwindSafe;
use std::sync::Arc;

use pelton_broker::Letters;
use pelton_broker::storage::{DiskDone, DiskError, DiskOp, Repair, SegmentId, SegmentInfo};
use pelton_sys::KvWrite;

use crate::port::reply;

/// Receives the result of an operation, on any thread.
pub type Done<T> = Box<dyn FnOnce(T) + Send>;

/// Starts an operation of a [`Volume`] and blocks until it has completed.
///
/// # Errors
/// Returns the operation's.
pub fn wait_for<T: Send + 'static>(
    start: impl FnOnce(Done<Result<T, DiskError>>),
) -> Result<T, String> {
    let (to, from) = reply();
    start(Box::new(|result| to.send(result)));
    from.wait()
        .map_err(|it| it.to_string())?
        .map_err(|it| it.text)
}

/// A key-value store of a [`Volume`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Table {
    /// The records that a directory keeps in `meta.redb`.
    Engine,
    /// Those of `server.redb`.
    Server,
}

/// The files and records of a one-shard engine. A change that has completed is durable, and changes
/// become durable in the order of submission, except for the contents of packs.
pub trait Volume: Debug + Send + Sync + RefUnwindSafe {
    /// Lists the segments and then the packs, in order.
    fn files(&self) -> Vec<SegmentInfo>;

    /// Reads for recovery. Blocks.
    ///
    /// # Errors
    /// If the file does not exist or its store fails.
    fn read(&self, file: SegmentId, offset: u64, into: &mut [u8]) -> Result<usize, DiskError>;

    /// Makes a change that recovery has asked for. Blocks.
    ///
    /// # Errors
    /// If the volume has been fenced or closed.
    fn repair(&self, repair: Repair) -> Result<(), DiskError>;

    /// Starts an operation of the log.
    fn submit(&self, op: DiskOp, done: Done<DiskDone>);

    /// Returns a table's records in key order.
    fn records(&self, table: Table) -> Vec<(String, Vec<u8>)>;

    /// Starts an atomic change of a table.
    fn write_records(&self, table: Table, writes: Vec<KvWrite>, done: Done<Result<(), DiskError>>);

    /// Returns whether the volume takes no more changes, usually because another owner has fenced it.
    fn is_closed(&self) -> bool;

    /// Blocks while another owner may have taken the volume, until that is known.
    fn wait_for_ownership_lease(&self);

    /// Returns the newest log format that every node reads which may take the volume over.
    fn log_format(&self) -> u32;
}

/// Carries dead letters to the topics of other engines.
pub trait LetterRoute: Debug + Send + Sync + RefUnwindSafe {
    /// Returns whether the topic belongs to this engine.
    fn is_local(&self, topic: &str) -> bool;

    /// Starts to store the first of `letters` in another engine. An engine with a route sends them singly.
    /// The result is the number of stored letters.
    fn send(&self, letters: Box<Letters>, done: Done<Result<usize, String>>);
}

/// The storage of an engine that is one logical shard of a cluster.
#[derive(Clone, Debug)]
pub struct Replica {
    /// Its log and metadata.
    pub volume: Arc<dyn Volume>,
    /// `None` if all topics are local.
    pub letters: Option<Arc<dyn LetterRoute>>,
}
