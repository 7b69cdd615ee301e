//! Topic lookup, listing and schema commands.

use crate::message::{message, proto_enum};
use crate::types::{KeyValue, Schema, ServerError};

message! {
    /// Requests a topic's partition count.
    PartitionedMetadata<'a> {
        1 required topic: &'a str,
        2 required request_id: u64,
        6 optional metadata_auto_creation_enabled: bool = true,
    }
}

message! {
    /// The response to PARTITIONED_METADATA. `response` always set: clients read absent as failed.
    PartitionedMetadataResponse<'a> {
        /// 0: not partitioned.
        1 optional partitions: u32,
        2 required request_id: u64,
        3 optional response: MetadataOutcome,
        4 optional error: ServerError,
        5 optional message: &'a str,
    }
}

proto_enum! {
    /// The status of a PARTITIONED_METADATA_RESPONSE.
    MetadataOutcome {
        Success = 0,
        Failed = 1,
    }
}

message! {
    /// Requests the broker that serves a topic.
    Lookup<'a> {
        1 required topic: &'a str,
        2 required request_id: u64,
        3 optional authoritative: bool = false,
        7 optional advertised_listener_name: &'a str,
        8 repeated properties: KeyValue<'a>,
    }
}

impl<'a> Lookup<'a> {
    /// Returns the requested listener name, unless it is empty.
    #[must_use]
    pub fn listener(&self) -> Option<&'a str> {
        self.advertised_listener_name
            .filter(|name| !name.is_empty())
    }
}

message! {
    /// The response to LOOKUP. Without TLS, the TLS URL must be absent rather than empty.
    LookupResponse<'a> {
        1 optional broker_service_url: &'a str,
        2 optional broker_service_url_tls: &'a str,
        3 optional response: LookupOutcome,
        4 required request_id: u64,
        5 optional authoritative: bool = false,
        6 optional error: ServerError,
        7 optional message: &'a str,
        8 optional proxy_through_service_url: bool = false,
    }
}

proto_enum! {
    /// The status of a LOOKUP_RESPONSE.
    LookupOutcome {
        /// Repeat the lookup at the URL.
        Redirect = 0,
        /// Connect to the URL.
        Connect = 1,
        Failed = 2,
    }
}

message! {
    /// Lists the topics of a namespace.
    GetTopicsOfNamespace<'a> {
        1 required request_id: u64,
        /// `tenant/namespace`.
        2 required namespace: &'a str,
        3 optional mode: TopicMode,
        4 optional topics_pattern: &'a str,
        5 optional topics_hash: &'a str,
        6 repeated properties: KeyValue<'a>,
    }
}

proto_enum! {
    /// The topic domains to list.
    TopicMode {
        Persistent = 0,
        NonPersistent = 1,
        All = 2,
    }
}

message! {
    /// The response to GET_TOPICS_OF_NAMESPACE: full names, one per partition.
    GetTopicsOfNamespaceResponse<'a> {
        1 required request_id: u64,
        2 repeated topics: &'a str,
        /// Whether the server applied the pattern.
        3 optional filtered: bool = false,
        4 optional topics_hash: &'a str,
        5 optional changed: bool = true,
    }
}

message! {
    /// Subscribes to the changes of a namespace's persistent topics that match a pattern.
    WatchTopicList<'a> {
        1 required request_id: u64,
        2 required watcher_id: u64,
        3 required namespace: &'a str,
        4 required topics_pattern: &'a str,
        5 optional topics_hash: &'a str,
    }
}

message! {
    /// The response to WATCH_TOPIC_LIST: the matching topics, one name per partition.
    WatchTopicListSuccess<'a> {
        1 required request_id: u64,
        2 required watcher_id: u64,
        3 repeated topic: &'a str,
        4 required topics_hash: &'a str,
    }
}

message! {
    /// A change of the topics that a watcher matches.
    WatchTopicUpdate<'a> {
        1 required watcher_id: u64,
        2 repeated new_topics: &'a str,
        3 repeated deleted_topics: &'a str,
        4 required topics_hash: &'a str,
    }
}

message! {
    /// Ends a watcher. The response is SUCCESS.
    WatchTopicListClose {
        1 required request_id: u64,
        2 required watcher_id: u64,
    }
}

message! {
    /// Requests the latest or a specific version of a topic's schema.
    GetSchema<'a> {
        1 required request_id: u64,
        2 required topic: &'a str,
        /// 8 bytes, big endian.
        3 optional schema_version: &'a [u8],
    }
}

message! {
    /// The response to GET_SCHEMA.
    GetSchemaResponse<'a> {
        1 required request_id: u64,
        2 optional error_code: ServerError,
        3 optional error_message: &'a str,
        4 optional schema: Schema<'a>,
        /// 8 bytes, big endian.
        5 optional schema_version: &'a [u8],
    }
}

message! {
    /// Registers a schema if it is new, and requests its version.
    GetOrCreateSchema<'a> {
        1 required request_id: u64,
        2 required topic: &'a str,
        3 required schema: Schema<'a>,
        4 optional producer_name: &'a str,
    }
}

message! {
    /// The response to GET_OR_CREATE_SCHEMA.
    GetOrCreateSchemaResponse<'a> {
        1 required request_id: u64,
        2 optional error_code: ServerError,
        3 optional error_message: &'a str,
        /// 8 bytes, big endian.
        4 optional schema_version: &'a [u8],
    }
}
