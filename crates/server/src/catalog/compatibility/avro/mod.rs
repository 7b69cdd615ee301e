//! Parses and compares Avro schemas as Java's library does, which allows more than the specification.
//!
//! Definitions come from clients, and the catalog admits no client while it checks one. All work is
//! therefore counted against a [`Budget`] before it is done.

mod budget;
mod compare;
mod defaults;
mod parse;
mod simplify;
#[cfg(test)]
mod tests;

pub(super) use budget::Budget;
pub(super) use compare::can_read;
pub(super) use parse::parse;
