//! Copies of the packs' directories, all of which recovery reads.
//!
//! A request for each would make a takeover as slow as the backlog is long, so those of a group of packs
//! are also stored together, in a *bundle*. A bundle is only a cache: it names the upload that each copy
//! is from, and a copy that is missing is read from its pack.
//!
//! A takeover thus makes one request for every 256 older packs (1 GiB), and one for each of the
//! newest 256 packs. Each cursor that points into a pack then costs one more request, and those run
//! one after another.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use pelton_shard::broker::storage::{has_pack_directory, pack_directory_offset};
use pelton_shard::log;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};

use super::packs::Packs;
use crate::error::Result;
use crate::log::Part;
use crate::objects::Objects;
use crate::retries::Request;
use crate::sealed::{decode, encode};

/// The pack numbers in a group. An engine's own packs have odd numbers, so a group has up to 256.
const GROUP_NUMBERS: u64 = 512;
/// Precedes the number of a group in the name of its bundle.
const BUNDLE_PREFIX: &str = "directories.";

/// The end of a pack that usually has its whole directory.
const TAIL_BYTES: u64 = 16 << 10;
const REQUESTS_IN_FLIGHT: usize = 64;
/// The same while the shard is served, when uploads and consumers' reads matter more.
const BACKGROUND_REQUESTS_IN_FLIGHT: usize = 4;

/// The memory for directories that wait for their bundle. Any more are downloaded again.
const KEPT_BYTES_MAX: usize = 2 << 20;

/// The bytes of a pack from `offset` to its end.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Directory {
    last_part: Part,
    offset: u64,
    bytes: Bytes,
}

impl Directory {
    fn is_intact(&self) -> bool {
        has_pack_directory(&self.bytes, self.offset)
    }
}

#[derive(Debug)]
pub(super) struct Directories {
    objects: Objects,
    packs: Packs,
    /// By pack, until recovery is over.
    loaded: watch::Sender<BTreeMap<u64, Directory>>,
    /// By pack, those that this owner has loaded or stored and that are in no bundle yet.
    kept: watch::Sender<BTreeMap<u64, Directory>>,
    /// The groups whose bundles were complete at the takeover.
    bundled: BTreeSet<u64>,
    packs_changed: Notify,
}

impl Directories {
    /// Fetches all directories at once, since recovery reads them one by one.
    pub(super) async fn load(objects: Objects, packs: Packs) -> Result<Directories> {
        let (mut loaded, mut bundled, mut missing) = (BTreeMap::new(), BTreeSet::new(), Vec::new());
        let get = |group| {
            let (objects, name) = (objects.clone(), bundle_name(group));
            async move {
                let get = || objects.get(&name);
                (group, objects.persist(Request::Download, get).await)
            }
        };
        let mut bundles = stream::iter(groups(&packs))
            .map(get)
            .buffer_unordered(REQUESTS_IN_FLIGHT);
        while let Some((group, bundle)) = bundles.next().await {
            let copies: Vec<Directory> = bundle.and_then(|it| decode(&it)).unwrap_or_default();
            let mut copies =
                BTreeMap::from_iter(copies.into_iter().map(|it| (it.last_part.file, it)));
            bundled.insert(group);
            for part in packs.last_parts(numbers(group), usize::MAX) {
                match copies.remove(&part.file).filter(|it| it.last_part == part) {
                    Some(directory) => drop(loaded.insert(part.file, directory)),
                    None => {
                        bundled.remove(&group);
                        missing.push(part);
                    }
                }
            }
        }
        drop(bundles);
        let fetched: Vec<_> = fetch_all(&packs, missing, REQUESTS_IN_FLIGHT)
            .try_collect()
            .await?;
        loaded.extend(fetched.into_iter().map(|it| (it.last_part.file, it)));
        let mut kept = BTreeMap::new();
        for (file, directory) in &loaded {
            if !bundled.contains(&(file / GROUP_NUMBERS)) && !keep(&mut kept, directory.clone()) {
                break;
            }
        }
        Ok(Directories {
            objects,
            packs,
            kept: watch::Sender::new(kept),
            loaded: watch::Sender::new(loaded),
            bundled,
            packs_changed: Notify::new(),
        })
    }

    /// Fills `into` and returns true, if all of it is in a loaded directory.
    pub(super) fn read(&self, file: u64, offset: u64, into: &mut [u8]) -> bool {
        let loaded = self.loaded.borrow();
        let bytes = loaded.get(&file).and_then(|it| {
            let from = offset.checked_sub(it.offset)? as usize;
            it.bytes.get(from..from + into.len())
        });
        bytes.map(|bytes| into.copy_from_slice(bytes)).is_some()
    }

    /// Frees the loaded directories.
    pub(super) fn unload(&self) {
        self.loaded
            .send_if_modified(|it| !std::mem::take(it).is_empty());
    }

    /// Must be called after the log has recorded a part with these bytes.
    pub(super) fn on_stored(&self, part: Part, bytes: &[u8]) {
        // Only the last part of a pack has a directory.
        let directory = pack_directory_offset(bytes).and_then(|offset| {
            let bytes = bytes.get(offset.checked_sub(part.offset)? as usize..)?;
            Some(Directory {
                last_part: part,
                offset,
                bytes: Bytes::copy_from_slice(bytes),
            })
        });
        if let Some(directory) = directory {
            self.kept.send_if_modified(|kept| keep(kept, directory));
        }
        self.packs_changed.notify_one();
    }

    /// Must be called after a pack has been removed.
    pub(super) fn on_removed(&self) {
        self.packs_changed.notify_one();
    }

    /// Keeps a bundle for each group but the last, which is still growing. `names` are the objects at
    /// the takeover. Never returns.
    pub(super) async fn maintain(&self, names: &[String]) {
        let group_of = |name: &String| name.strip_prefix(BUNDLE_PREFIX)?.parse().ok();
        let (mut stored, mut complete) = (
            BTreeSet::from_iter(names.iter().filter_map(group_of)),
            self.bundled.clone(),
        );
        loop {
            let mut groups = groups(&self.packs);
            for group in Vec::from_iter(stored.difference(&groups).copied()) {
                self.packs.delete(&bundle_name(group)).await;
                stored.remove(&group);
                complete.remove(&group);
            }
            groups.pop_last();
            for group in groups {
                if complete.insert(group) {
                    self.store_bundle(group).await;
                    stored.insert(group);
                }
            }
            let is_needed = |file: &u64, _: &mut Directory| {
                !complete.contains(&(file / GROUP_NUMBERS))
                    && !self.packs.last_parts(*file..=*file, 1).is_empty()
            };
            self.kept.send_modify(|kept| kept.retain(is_needed));
            self.packs_changed.notified().await;
        }
    }

    async fn store_bundle(&self, group: u64) {
        let (mut directories, mut missing) = (Vec::new(), Vec::new());
        for part in self.packs.last_parts(numbers(group), usize::MAX) {
            match self.kept.borrow().get(&part.file) {
                Some(kept) if kept.last_part == part && kept.is_intact() => {
                    directories.push(kept.clone());
                }
                _ => missing.push(part),
            }
        }
        let fetched: Vec<_> = fetch_all(&self.packs, missing, BACKGROUND_REQUESTS_IN_FLIGHT)
            .collect()
            .await;
        for fetched in fetched {
            match fetched {
                // A damaged copy would outlast the repair of its pack.
                Ok(it) => directories.extend(it.is_intact().then_some(it)),
                // The pack may have been consumed meanwhile.
                Err(error) => log!(INFO, "pack_not_bundled", "{error}"),
            }
        }
        let (name, bundle) = (bundle_name(group), encode(&directories));
        self.objects.upload(&name, bundle).await;
    }
}

/// Returns false if there is no room for it.
fn keep(kept: &mut BTreeMap<u64, Directory>, directory: Directory) -> bool {
    let bytes: usize = kept.values().map(|it| it.bytes.len()).sum();
    let has_room = bytes + directory.bytes.len() <= KEPT_BYTES_MAX;
    if has_room {
        kept.insert(directory.last_part.file, directory);
    }
    has_room
}

/// Returns the groups that have packs.
fn groups(packs: &Packs) -> BTreeSet<u64> {
    let first_from = |number| Some(packs.last_parts(number.., 1).pop()?.file / GROUP_NUMBERS);
    let next = |&group: &u64| first_from(numbers(group).end().checked_add(1)?);
    std::iter::successors(first_from(0), next).collect()
}

fn numbers(group: u64) -> RangeInclusive<u64> {
    group * GROUP_NUMBERS..=group * GROUP_NUMBERS + (GROUP_NUMBERS - 1)
}

fn bundle_name(group: u64) -> String {
    format!("{BUNDLE_PREFIX}{group}")
}

fn fetch_all(
    packs: &Packs,
    last_parts: Vec<Part>,
    in_flight: usize,
) -> impl Stream<Item = Result<Directory>> + use<> {
    let packs = packs.clone();
    let fetches = stream::iter(last_parts).map(move |part| fetch(packs.clone(), part));
    fetches.buffer_unordered(in_flight)
}

async fn fetch(packs: Packs, last_part: Part) -> Result<Directory> {
    let (file, end) = (last_part.file, last_part.end());
    let read_from = async |offset: u64| {
        let mut bytes = vec![0; (end - offset) as usize];
        packs.read(file, offset, &mut bytes).await.map(|_| bytes)
    };
    let guess = end.saturating_sub(TAIL_BYTES).max(last_part.offset);
    let mut bytes = read_from(guess).await?;
    // A pack that was never finished has no directory.
    let offset = pack_directory_offset(&bytes).map_or(end, |it| it.min(end));
    bytes = match offset.checked_sub(guess) {
        Some(excess) => bytes.split_off(excess as usize),
        None => read_from(offset).await?,
    };
    Ok(Directory {
        last_part,
        offset,
        bytes: bytes.into(),
    })
}

#[cfg(test)]
mod tests;
