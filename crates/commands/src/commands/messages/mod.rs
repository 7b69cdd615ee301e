//! `pelton produce` and `pelton consume`, and the JSON form of a message that they share.

pub(crate) mod consume;
mod input;
pub(crate) mod produce;
mod record;
