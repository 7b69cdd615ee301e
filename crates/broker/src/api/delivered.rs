//! The deliveries of a topic, which [`crate::TopicStats`] has no field for.

/// What a topic has delivered since the engine was opened, also to subscriptions that have ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Delivered {
    /// Entries.
    pub entries: u64,
    /// Their messages.
    pub messages: u64,
    /// Their bytes.
    pub bytes: u64,
}
