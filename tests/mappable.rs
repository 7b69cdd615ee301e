//! Finds a directory for a test of the mapped tail. Test binaries include this file with `#[path]`.

use std::path::PathBuf;
use std::sync::OnceLock;

use pelton::Engine;
use pelton::error::OpenError;
use tempfile::TempDir;

/// Returns a new directory on a file system where `Builder::mapped_tail` works. If the host has
/// none, as in many containers, the calling test is reported as skipped.
pub(crate) fn mappable_dir() -> Option<TempDir> {
    static ROOT: OnceLock<Option<PathBuf>> = OnceLock::new();
    let is_accepted = |root: &PathBuf| {
        let dir = tempfile::tempdir_in(root).expect("a directory");
        match Engine::builder(dir.path()).mapped_tail(true).open() {
            Ok(_engine) => dir.path().join("shard-0/tail").exists(),
            Err(error) => !matches!(error, OpenError::MapTail { source, .. }
                if source.kind() == std::io::ErrorKind::Unsupported),
        }
    };
    let roots = [std::env::temp_dir(), env!("CARGO_TARGET_TMPDIR").into()];
    let root = ROOT.get_or_init(|| roots.into_iter().find(is_accepted));
    if root.is_none() {
        let why = "neither the temporary nor the target directory is on ext4, tmpfs or XFS without reflinks";
        crate::skip::skip("a file system for mapped tails", why);
    }
    Some(tempfile::tempdir_in(root.as_ref()?).expect("a directory"))
}
