//! The level of detail of `/metrics`.

use serde::{Deserialize, Serialize};

use super::request::Request;
use super::response::{HttpError, Result};

/// The smallest object that has its own series in `/metrics`. Each level includes the previous ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "lowercase")]
pub enum MetricsDetail {
    /// Shards, connections and totals
    Server,
    /// Also each topic
    Topic,
    /// Also each subscription
    Subscription,
    /// Also each consumer
    #[default]
    Consumer,
}

impl MetricsDetail {
    /// Returns the level that a request asks for, or else this one.
    pub(super) fn or_requested(self, request: &Request) -> Result<MetricsDetail> {
        let mut level: MetricsDetail = match request.query("detail")? {
            Some(name) => serde_json::from_value(name.to_ascii_lowercase().into()).map_err(|_| {
                HttpError::invalid(format!(
                    "parameter detail must be server, topic, subscription or consumer, not {name:?}"
                ))
            })?,
            None => self,
        };
        for (parameter, without) in [
            ("exposeTopicLevelMetricsInPrometheus", Self::Server),
            ("exposeConsumerLevelMetricsInPrometheus", Self::Subscription),
        ] {
            if request.query(parameter)?.as_deref() == Some("false") {
                level = level.min(without);
            }
        }
        Ok(level)
    }
}
