//! The entries that a pass may deliver next.

use super::cursor::window::State;

/// The next entry to consider.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    pub(crate) ordinal: u64,
    /// One past the last ordinal that may be in the same run.
    pub(crate) end: u64,
    pub(crate) state: State,
}
