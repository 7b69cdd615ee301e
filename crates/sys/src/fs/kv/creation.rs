//! Keeps a crash from leaving a store that is half created.
//!
//! redb creates a file in several steps, and refuses one that has got only some of them. So a new store
//! is built under a hidden name, and renamed when it is complete.

use std::io;

use crate::fs::anchored::{Access, AnchoredPath};

/// redb's magic number starts the file. It is written after the rest of the header.
const MAGIC_BYTES: usize = 9;
/// redb's header has the first page to itself.
const HEADER_BYTES: usize = 4_096;

/// Returns the name under which to build the store at `path`, unless a file or a link is there. That is
/// used in place, since it may be a mount point or lead to another disk.
pub(super) fn draft_of(path: &AnchoredPath) -> Option<AnchoredPath> {
    let name = path.name().file_name()?.display();
    (!path.exists() && !path.is_symlink()).then(|| path.parent().join(format!(".{name}.new")))
}

/// Empties the file at `path` if its creation in place was interrupted. It then has no magic number, and
/// nothing but zeros after its header.
pub(super) fn discard_unfinished(path: &AnchoredPath, bytes: &[u8]) -> io::Result<()> {
    let magic = bytes.iter().take(MAGIC_BYTES);
    let mut unwritten = magic.chain(bytes.iter().skip(HEADER_BYTES));
    match bytes.len() > HEADER_BYTES && unwritten.all(|&byte| byte == 0) {
        true => path.open_file(Access::ReadWrite)?.set_len(0),
        false => Ok(()),
    }
}
