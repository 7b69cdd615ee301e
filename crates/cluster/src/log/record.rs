//! The records of a replicated log, and the state that they add up to.
//!
//! These types are a stored format, encoded with postcard: add variants only at the end, and change no
//! field without a new [`FORMAT`](super::journal::FORMAT).

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// One change. A `file` is the number of a `SegmentId`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Record {
    /// A new segment: `header`, and then zeros.
    Create {
        file: u64,
        bytes: u64,
        header: Bytes,
    },
    /// Replaces `bytes` of a segment with `data`, and then zeros.
    Write {
        file: u64,
        offset: u64,
        bytes: u64,
        data: Bytes,
    },
    /// The next part of a pack has been uploaded.
    Part(Part),
    /// Removes a segment or pack.
    Remove { file: u64 },
    /// Changes a key-value table; `None` removes a key.
    Table {
        table: u8,
        writes: Vec<(String, Option<Bytes>)>,
    },
    /// Replaces all earlier records, except the writes to its segments.
    Snapshot(Box<Manifest>),
}

impl Record {
    pub(crate) fn part(&self) -> Option<Part> {
        match self {
            Record::Part(part) => Some(*part),
            _ => None,
        }
    }
}

/// An object that holds a range of a pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Part {
    /// The owner that uploaded it. Two owners can choose the same number for different packs.
    pub(crate) epoch: u64,
    pub(crate) file: u64,
    pub(crate) offset: u64,
    pub(crate) bytes: u64,
}

impl Part {
    pub(crate) fn object(&self) -> String {
        format!("{}-{:016x}-{}", self.epoch, self.file, self.offset)
    }

    pub(crate) fn epoch_of(object: &str) -> Option<u64> {
        object.split_once('-')?.0.parse().ok()
    }

    pub(crate) fn end(&self) -> u64 {
        self.offset + self.bytes
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Segment {
    pub(crate) bytes: u64,
    pub(crate) header: Bytes,
    /// The sequence at which the batch with its first write starts.
    first_write: Option<u64>,
}

/// Everything in a volume but the contents of its files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) segments: BTreeMap<u64, Segment>,
    /// The parts of each pack, in order.
    pub(crate) packs: BTreeMap<u64, Vec<Part>>,
    pub(crate) tables: BTreeMap<u8, BTreeMap<String, Bytes>>,
}

impl Manifest {
    /// Applies a record of the batch that starts at `sequence`.
    pub(super) fn apply(&mut self, record: &Record, sequence: u64) {
        match record {
            Record::Create {
                file,
                bytes,
                header,
            } => {
                let segment = Segment {
                    bytes: *bytes,
                    header: header.clone(),
                    first_write: None,
                };
                self.segments.insert(*file, segment);
            }
            Record::Write { file, .. } => {
                if let Some(segment) = self.segments.get_mut(file) {
                    segment.first_write.get_or_insert(sequence);
                }
            }
            Record::Part(part) => {
                let parts = self.packs.entry(part.file).or_default();
                parts.retain(|it| it.offset < part.offset);
                parts.push(*part);
            }
            Record::Remove { file } => {
                self.segments.remove(file);
                self.packs.remove(file);
            }
            Record::Table { table, writes } => {
                let table = self.tables.entry(*table).or_default();
                for (key, value) in writes {
                    match value {
                        Some(value) => table.insert(key.clone(), value.clone()),
                        None => table.remove(key),
                    };
                }
            }
            Record::Snapshot(manifest) => self.clone_from(manifest),
        }
    }

    /// Returns the first sequence with a write to an existing segment.
    pub(super) fn oldest_write(&self) -> Option<u64> {
        self.segments.values().filter_map(|it| it.first_write).min()
    }
}
