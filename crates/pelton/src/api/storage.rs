//! Durability, disk failures, disk drivers and backups.
//!
//! [`Builder::disk`] selects the [`Disk`] driver, and [`Engine::backup`] copies the data directory of a
//! running engine. The modules [`inspect`] and [`repair`] work on the directory of a stopped one.
//!
//! # Durability
//!
//! A topic's durability is fixed when it is created ([`TopicBuilder::durability`]).
//!
//! | Durability | A receipt means | Survives a process crash | Survives power loss |
//! |---|---|---|---|
//! | [`Durability::Synced`] | written and synced | yes | yes |
//! | [`Durability::Written`] | written to the kernel | yes | all but the newest entries |
//! | [`Durability::Memory`] | held in memory | no | no |
//! | [`Durability::NonPersistent`] | offered to ready consumers | no | no |
//!
//! An entry is dispatched only after it has reached this durability. Acknowledgments are written with
//! a later commit, which [`Consumer::flush_acks`] and [`Engine::shutdown`] wait for. Delivery from
//! disk is therefore *at least once*: entries whose acks are lost in a crash are redelivered.
//!
//! # A stalled disk
//!
//! Without a mapped tail, a stalled disk holds up no memory topic, because a shard with memory
//! topics hands its writes to an I/O thread. That adds two wake-ups to the latency of a `send` to its
//! `Written` topics, but not to that of a [`store`](crate::threading#threads-that-write). A shard without memory topics hands them over only after a slow sync, so on ext4 without
//! `lazytime`, the start of a stall can delay its requests.
//!
//! # Disk failures
//!
//! - A failed write or sync *poisons* the shard's log. Entries in flight fail with
//!   [`ReceiptError::Unknown`], and later sends with [`SendError::Poisoned`]. Reopen the engine to
//!   recover the entries that had receipts.
//! - A corrupt entry fails one receive with [`Gap`](crate::RecvError::Gap), and stays in the backlog.
//!   [`SubscriptionStats::damaged_entries`] counts such entries, and [`EngineMetrics::notes`] identifies
//!   the first.
//! - A failed read is retried with exponential backoff from 10 ms to 10 s, while the subscription
//!   waits at that entry ([`Why::ReadFailed`]).

// For the links in the documentation above.
#[cfg(doc)]
use crate::*;

#[doc(inline)]
pub use pelton_shard::{BackupReport, DiskChoice as Disk, DiskReport};
