//! The categories of errors.

/// The category of an [`Error`](super::Error), for a program that reacts to some failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A name, an option, a policy or a message is not valid.
    Invalid,
    /// A message, a write or a reserve exceeds its limit.
    TooLarge,
    /// The topic or subscription does not exist, or was deleted.
    NotFound,
    /// The entries at the requested position were removed or are damaged.
    Gap,
    /// Other consumers, producers or operations are in the way. The call can succeed once they are gone.
    Busy,
    /// The request contradicts what exists, such as a topic's durability or another consumer's keys.
    Conflict,
    /// The operation does not apply to this topic or subscription, for example a non-persistent one.
    Unsupported,
    /// The call needs a single partition, and the topic has several.
    Partitioned,
    /// The topic was terminated, and takes no more messages.
    Terminated,
    /// The topic is terminated, and the subscription has acknowledged every entry.
    EndOfTopic,
    /// The consumer's [stop](crate::workers::Stop) was given.
    Stopped,
    /// The producer's queue has no room now. A send that waits would succeed later.
    QueueFull,
    /// The disk, the topic's backlog quota or a memory limit has no room for more messages.
    Full,
    /// The answer did not come in time. The operation may still take effect.
    Timeout,
    /// The engine or the handle is closed.
    Closed,
    /// This engine is the standby of a pair, or has handed its topics over.
    NotOwner,
    /// The other engine of a pair has taken the topics, or will because this one's storage has failed.
    Fenced,
    /// Another producer has taken exclusive access, or prevents this one from taking it.
    ProducerFenced,
    /// A file, a socket, a thread, memory or a pair's backend has failed. The call can be repeated.
    Io,
    /// A write or sync of the log has failed, and the engine must be opened again.
    Poisoned,
    /// The message or the acks may or may not be stored.
    Unknown,
    /// An entry cannot be decoded, or the data directory is damaged.
    Corrupt,
    /// Waiting would deadlock, because this thread runs a shard. See [blocking and async
    /// calls](crate::threading#blocking-and-async-calls).
    WouldBlock,
    /// This process was [forked](crate::threading#forks) after the engine was opened.
    Forked,
    /// The request was refused for another reason, which the text gives.
    Refused,
}
