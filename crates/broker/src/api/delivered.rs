//! The deliveries of a topic, which [`crate::TopicStats`] has no field for.

/// A topic's delivery totals since the engine was opened, including subscriptions that have ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Delivered {
    /// Entries.
    pub entries: u64,
    /// Their messages.
    pub messages: u64,
    /// Their bytes.
    pub bytes: u64,
}
