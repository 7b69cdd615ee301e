//! A shard's tail file: the mapped memory of the shared tails of its `Written` topics.
//!
//! Each open creates a new file, because handles of an earlier engine may still map the old one. It is
//! [replayed and removed](super::leftovers) like the spools.

use std::io;

use pelton_broker::storage::{Log, TailFile};
use pelton_sys::{AnchoredPath, MappedWords, log};

use crate::backend::disk_error::to_disk_error;
use crate::backend::layout::TAIL_FILE;
use crate::error::OpenError;
use crate::health::FileWatch;

/// Fails unless a tail file in `folder` can be mapped safely.
pub(crate) fn check_folder(folder: &AnchoredPath) -> Result<(), OpenError> {
    MappedWords::check_file_system(folder).map_err(|error| map_error(folder, error))
}

/// Creates the file, and gives its blocks to `log`.
///
/// On a full disk the shard runs without it, because only a running engine can ack the entries that
/// fill the disk. The shard also runs without it on XFS with reflinks, where a full disk could kill the
/// process.
pub(crate) fn map(
    folder: &AnchoredPath,
    log: &mut Log,
    watch: &FileWatch,
    is_locked: bool,
) -> Result<(), OpenError> {
    let path = folder.join(TAIL_FILE);
    if MappedWords::can_share_blocks(folder).map_err(|error| map_error(folder, error))? {
        log!(
            WARN,
            "tail_not_mapped",
            "{} is on XFS with reflinks, where a store to a mapped file can fail: Written topics \
             have no fast path; use ext4, or mkfs.xfs -m reflink=0",
            folder.display()
        );
        return Ok(());
    }
    match MappedWords::create(&path, TailFile::empty().as_bytes()) {
        Ok(mut words) => {
            if is_locked && let Err(source) = words.lock() {
                drop(path.remove_file());
                let path = path.shown();
                return Err(OpenError::LockMemory { path, source });
            }
            log.stored_tails()
                .map_tails(|count| Box::new(words.take_front(count)));
            watch.add_leftover(path);
        }
        Err(error) if to_disk_error(&error, String::new()).is_full() => log!(
            WARN,
            "tail_not_mapped",
            "there is no space for {}: Written topics have no fast path until the engine is \
             opened again",
            path.display()
        ),
        Err(error) => return Err(map_error(folder, error)),
    }
    Ok(())
}

fn map_error(folder: &AnchoredPath, source: io::Error) -> OpenError {
    let path = folder.join(TAIL_FILE).shown();
    OpenError::MapTail { path, source }
}
