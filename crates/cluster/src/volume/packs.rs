//! The contents of packs, in the object store.
//!
//! A part is uploaded before the log records it, and deleted after the log has removed it.

use std::collections::BTreeSet;
use std::ops::{Range, RangeBounds};

use bytes::Bytes;
use tokio::sync::watch;

use crate::error::{Error, Result};
use crate::log::{Manifest, Part};
use crate::objects::Objects;
use crate::retries::Request;

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Packs {
    objects: Objects,
    manifest: watch::Receiver<Manifest>,
}

impl Packs {
    pub(super) fn new(objects: Objects, manifest: watch::Receiver<Manifest>) -> Packs {
        Packs { objects, manifest }
    }

    /// Returns the last part of each pack with a number in `files`, up to `limit` of them.
    pub(super) fn last_parts(&self, files: impl RangeBounds<u64>, limit: usize) -> Vec<Part> {
        let manifest = self.manifest.borrow();
        let packs = manifest.packs.range(files).take(limit);
        packs.filter_map(|(_, it)| it.last().copied()).collect()
    }

    pub(super) fn parts(&self, file: u64) -> Vec<Part> {
        self.manifest
            .borrow()
            .packs
            .get(&file)
            .cloned()
            .unwrap_or_default()
    }

    /// Reads up to the end of the pack.
    pub(super) async fn read(&self, file: u64, offset: u64, into: &mut [u8]) -> Result<usize> {
        let (parts, mut filled) = (self.parts(file), 0);
        if parts.is_empty() {
            return Err(Error::Objects(format!("there is no pack {file:016x}")));
        }
        for part in parts {
            let range = offset + filled as u64..part.end().min(offset + into.len() as u64);
            if !range.is_empty() {
                let range = range.start - part.offset..range.end - part.offset;
                let bytes = download(&self.objects, part, range).await?;
                let len = bytes.len();
                into[filled..filled + len].copy_from_slice(&bytes);
                filled += len;
            }
        }
        Ok(filled)
    }

    pub(super) async fn upload(&self, part: Part, bytes: Bytes) {
        self.objects.upload(&part.object(), bytes).await;
    }

    pub(super) async fn delete(&self, object: &str) {
        self.objects.remove(object).await;
    }

    /// Returns the names of all of the shard's objects.
    pub(super) async fn list(&self) -> Vec<String> {
        let list = || self.objects.names();
        self.objects.persist(Request::List, list).await
    }

    /// Deletes those of `names` that owners before `epoch` uploaded and did not record, or removed and
    /// did not delete. No later owner can need those, so this is safe even after a fence.
    pub(super) async fn sweep(&self, epoch: u64, names: &[String]) {
        let recorded = BTreeSet::from_iter(
            self.manifest
                .borrow()
                .packs
                .values()
                .flatten()
                .map(Part::object),
        );
        for name in names {
            if Part::epoch_of(name).is_some_and(|it| it < epoch) && !recorded.contains(name) {
                self.delete(name).await;
            }
        }
    }
}

async fn download(objects: &Objects, part: Part, range: Range<u64>) -> Result<Bytes> {
    let object = part.object();
    let get = || objects.get_range(&object, range.clone());
    let bytes = objects.persist(Request::Download, get).await;
    let whole = bytes.filter(|it| it.len() as u64 == range.end - range.start);
    whole.ok_or_else(|| {
        Error::Objects(format!(
            "{object} is missing or shorter than when it was uploaded"
        ))
    })
}
