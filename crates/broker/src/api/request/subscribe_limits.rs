//! The limits that come with a request for a subscription.

/// The limits of a topic that apply to one request. They come with the request because they bind only
/// the server's clients. The default has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SubscribeLimits {
    /// The most consumers of the topic, or 0 for no limit.
    pub consumers: u32,
    /// The most subscriptions of the topic, or 0 for no limit.
    pub subscriptions: u32,
    /// Whether the subscription must exist already.
    pub must_exist: bool,
}
