//! The result that both kinds of ack counter return.

/// The outcome of adding acks to a consumer's counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Counted {
    /// Counted, and the shard must be told.
    Notify,
    /// Counted. The shard was told of earlier ones, or collects them in its own time.
    Quiet,
    /// Not counted: they continue no range, and no word is free.
    Refused,
}
