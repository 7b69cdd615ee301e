//! Makes the creation of segments fail although the disk has space. Test binaries include this file
//! with `#[path]`.

use std::fs;
use std::path::{Path, PathBuf};

/// More than a test's log tries, at one attempt a second after the first failure.
const NAMES: u64 = 256;

/// Takes the names of the next segments of shard 0, until it is dropped.
pub(crate) struct BlockedSegments(Vec<PathBuf>);

impl BlockedSegments {
    pub(crate) fn new(data_dir: &Path) -> BlockedSegments {
        let names = (0..NAMES).map(|id| data_dir.join(format!("shard-0/seg-{id:016x}.log")));
        // The names of existing segments cannot be taken.
        BlockedSegments(names.filter(|it| fs::create_dir(it).is_ok()).collect())
    }
}

impl Drop for BlockedSegments {
    fn drop(&mut self) {
        for name in &self.0 {
            let _ = fs::remove_dir(name);
        }
    }
}
