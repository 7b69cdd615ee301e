//! An ordered map, an ordered set and a sort that compile to little code.
//!
//! The standard library's B-trees and sorts are compiled again for every type of key, value and
//! comparison, and each copy has several kilobytes. The engine has about a hundred such types, so
//! those copies would take a large part of every user's build. The types here have those of their
//! methods that the engine uses, with the same results, except that a range which ends before it
//! starts is empty.
//!
//! The crate `indexset` has a similar map, but each empty one allocates room for 1,024 entries, and
//! a topic has many maps that are usually empty. A single sorted vector, as in `litemap`, is too
//! slow for a million entries.
//!
//! Types in the public API keep `BTreeMap` and `BTreeSet`.
#![forbid(unsafe_code)]

mod chunks;
mod entry;
mod iter;
mod map;
mod ordinal_map;
mod set;
mod sort;

#[cfg(test)]
mod tests;

pub use entry::{Entry, OccupiedEntry, VacantEntry};
pub use iter::{IntoIter, IntoKeys, Iter, IterMut, Keys};
pub use map::OrderedMap;
pub use ordinal_map::{GROUP_ORDINALS, OrdinalMap};
pub use set::OrderedSet;
pub use sort::CompactSort;
