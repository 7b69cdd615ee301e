//! Parses and compares Avro schemas as Java's library does, which allows more than the specification.
//!
//! Definitions come from clients, and the catalog admits no client while it checks one. All work is
//! therefore counted against a [`Budget`] before it is done.
//!
//! As in Java, names may have `$` and any letter, a record may be renamed, and a default of the
//! wrong type counts as none. Toward the length of a name, `$` and each letter outside ASCII count
//! as 7 or 8 bytes.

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
