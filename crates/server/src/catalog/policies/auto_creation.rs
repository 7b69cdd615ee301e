//! Whether and how a client's first use of a name creates a topic or a subscription.

use pelton_shard::partition::PARTITIONS_MAX;
use pelton_wire::ServerError;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::error::Refusal;
use crate::topic::TopicPath;

pub(super) const AUTO_CREATION_POLICY: &str = "autoTopicCreation";
pub(in crate::catalog) const AUTO_SUBSCRIPTION_POLICY: &str = "autoSubscriptionCreation";

/// The policy of a namespace, in Pulsar's JSON form.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(in crate::catalog) struct AutoCreation {
    allow_auto_topic_creation: bool,
    topic_type: Option<String>,
    default_num_partitions: Option<u32>,
}

impl AutoCreation {
    pub(in crate::catalog) fn normalize(value: Value) -> Result<Value, String> {
        let policy: AutoCreation = serde_json::from_value(value).map_err(|it| it.to_string())?;
        let kind = policy.topic_type.as_deref().unwrap_or_default();
        let is_valid = match (kind, policy.default_num_partitions.unwrap_or(0)) {
            ("partitioned", 1..=PARTITIONS_MAX) | ("non-partitioned" | "", 0) => true,
            _ => !policy.allow_auto_topic_creation,
        };
        is_valid.then(|| json!(policy)).ok_or_else(|| {
            format!(
                r#"topicType is "non-partitioned", or "partitioned" with a defaultNumPartitions of 1 to {PARTITIONS_MAX}"#
            )
        })
    }

    /// Returns the partition count of a new topic, or 0 for none.
    pub(in crate::catalog) fn partitions(&self) -> u32 {
        let count = self.default_num_partitions;
        count.filter(|_| self.is_allowed()).unwrap_or(0)
    }

    pub(in crate::catalog) fn is_allowed(&self) -> bool {
        self.allow_auto_topic_creation
    }

    pub(in crate::catalog) fn refusal(topic: &TopicPath) -> Refusal {
        let text = format!(
            "topic {} does not exist, and the {AUTO_CREATION_POLICY} policy of its namespace does not allow creating it",
            topic.name
        );
        Refusal::new(ServerError::TopicNotFound, text)
    }
}

/// The policy of a namespace or topic, in Pulsar's JSON form.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[serde(expecting = "an object with allowAutoSubscriptionCreation")]
pub(in crate::catalog) struct AutoSubscription {
    allow_auto_subscription_creation: bool,
}

impl AutoSubscription {
    pub(in crate::catalog) const DEFAULT: AutoSubscription = AutoSubscription {
        allow_auto_subscription_creation: true,
    };

    pub(in crate::catalog) fn is_allowed(self) -> bool {
        self.allow_auto_subscription_creation
    }
}
