//! Blocking file access, the metadata store and the directory lock.

pub(crate) mod anchored;
pub(crate) mod ballast;
pub(crate) mod copy;
pub(crate) mod descriptors;
pub(crate) mod extents;
pub(crate) mod file;
#[cfg(feature = "test-syncs")]
pub(crate) mod held_syncs;
pub(crate) mod kv;
pub(crate) mod lock;
pub(crate) mod mapped;
pub(crate) mod margin;
pub(crate) mod overwrite;
pub(crate) mod release;
