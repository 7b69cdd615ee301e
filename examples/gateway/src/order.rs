//! The layouts of the wire and the topics. Their fields need no alignment, so they can be read in
//! place from any buffer.

use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub(crate) struct Order {
    pub(crate) client: U64,
    /// Each client numbers its orders 1, 2, 3 and so on, across all its connections.
    pub(crate) number: U64,
    pub(crate) item: U32,
    pub(crate) quantity: U32,
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub(crate) struct Priced {
    pub(crate) order: Order,
    pub(crate) cents: U64,
}
