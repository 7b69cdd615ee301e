//! The types that cross the boundary of the core.

mod ack_set;
mod chunk;
mod chunk_progress;
mod delivered;
mod event;
mod migration;
mod name;
mod options;
mod peer;
mod pinned;
mod policy;
mod properties;
mod reason;
mod records;
mod request;
mod settings;
mod stats;
mod waits;

pub use ack_set::*;
pub use chunk::CHUNK_PROPERTY;
pub use chunk_progress::*;
pub use delivered::*;
pub use event::*;
pub use migration::*;
pub use name::*;
pub use options::*;
pub use peer::*;
pub use policy::*;
pub use properties::*;
pub use reason::*;
pub use records::*;
pub use request::*;
pub use settings::*;
pub use stats::*;
pub use waits::*;
