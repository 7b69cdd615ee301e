//! A client library's version, and the features that follow from it.

#[derive(Debug, Default)]
pub(crate) struct Client {
    version: String,
    protocol_version: i32,
    supports_end_of_topic: bool,
    follows_redirects: bool,
    may_get_url: bool,
}

impl Client {
    /// `is_proxied` is true if CONNECT names a shard.
    pub(crate) fn new(version: &str, protocol_version: i32, is_proxied: bool) -> Client {
        let is_any = |names: &[&str]| names.iter().any(|name| version.starts_with(name));
        Client {
            version: version.to_owned(),
            protocol_version,
            supports_end_of_topic: is_any(&["Pulsar-Java", "pulsar-rs", "magnetar"]),
            follows_redirects: !is_any(&["magnetar/", "pelton-bench"]),
            may_get_url: is_proxied || !is_any(&["Pulsar Go", "Pulsar-Go"]),
        }
    }

    pub(crate) fn version(&self) -> &str {
        &self.version
    }

    pub(crate) fn protocol_version(&self) -> i32 {
        self.protocol_version
    }

    pub(crate) fn supports_active_consumer(&self) -> bool {
        self.protocol_version >= 12
    }

    /// Returns `false` for clients that treat REACHED_END_OF_TOPIC as an error and reconnect forever.
    pub(crate) fn supports_end_of_topic(&self) -> bool {
        self.supports_end_of_topic
    }

    /// Returns `true` if the client reconnects to the topic's new owner after a close.
    pub(crate) fn follows_redirects(&self) -> bool {
        self.follows_redirects
    }

    /// Returns `true` if a redirect may include the new owner's URL. If the old owner's URL was its
    /// service URL, the Go client connects to the new one directly, and that port may not be published.
    pub(crate) fn may_get_url(&self) -> bool {
        self.may_get_url
    }
}
