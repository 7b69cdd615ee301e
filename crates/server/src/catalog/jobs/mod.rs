//! The jobs of the catalog thread, and the order in which they run.
//!
//! A job is a method of [`Worker`](super::Worker) that calls the catalog's parts in the right order.
//! A long one pauses for the jobs of other namespaces, as [`queue`] describes.

pub(super) mod admission;
pub(super) mod consumers;
pub(super) mod expiry;
pub(super) mod home;
pub(super) mod inheritance;
pub(super) mod library;
pub(super) mod lifecycle;
pub(super) mod namespaces;
pub(super) mod peer;
pub(super) mod queue;
pub(super) mod reservations;
pub(super) mod topic_limit;
