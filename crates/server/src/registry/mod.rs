//! The producers and consumers of all connections.

pub(crate) mod claims;

pub(crate) use crate::pulsar::demand::Demanded;
pub(crate) use claims::{Claim, Claims, Held, Holder};
