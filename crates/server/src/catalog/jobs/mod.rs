//! The jobs of the catalog thread, and the order in which they run.
//!
//! A job is a method of [`Worker`](super::Worker) that calls the catalog's parts in the right order.
//! A long one pauses for the jobs of other namespaces, as [`queue`] and [`pause`] describe.

pub(super) mod admission;
mod consumers;
mod expiry;
mod home;
mod inheritance;
mod library;
pub(super) mod lifecycle;
pub(super) mod namespaces;
pub(super) mod pause;
mod peer;
mod properties;
mod query;
pub(super) mod queue;
pub(super) mod reservations;
mod schemas;
mod topic_limit;
