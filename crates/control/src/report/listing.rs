//! Selects and orders the topics and subscriptions of the overview.

use std::cmp::Reverse;

use pelton_ordered::CompactSort;
use pelton_shard::broker::{SubscriptionStats, TopicStats};
use serde::{Deserialize, Serialize};

use super::activity::{Activity, Flow};

const TOPICS_DEFAULT: usize = 100;
const TOPICS_MAX: usize = 1_000;

/// The listed topics get equal shares of this many subscriptions.
const SUBSCRIPTIONS_MAX: usize = 2_000;

/// Sums over one topic or many.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[expect(
    missing_docs,
    reason = "the server's handler of /pelton/overview describes the fields"
)]
pub struct Totals {
    pub rate_in: f64,
    pub rate_out: f64,
    pub backlog_messages: u64,
    pub subscriptions: u64,
    pub stuck_subscriptions: u64,
}

impl Totals {
    pub(super) fn of(rows: &[Row]) -> Totals {
        let mut sum = Totals::default();
        for Row { totals, .. } in rows {
            sum.rate_in += totals.rate_in;
            sum.rate_out += totals.rate_out;
            sum.backlog_messages += totals.backlog_messages;
            sum.subscriptions += totals.subscriptions;
            sum.stuck_subscriptions += totals.stuck_subscriptions;
        }
        sum
    }
}

/// A topic and the subscriptions to list with it.
#[derive(Debug)]
pub(super) struct Row<'a> {
    pub(super) shard: u32,
    pub(super) stats: &'a TopicStats,
    /// Includes the subscriptions that are not listed.
    pub(super) totals: Totals,
    pub(super) subscriptions: Vec<(&'a SubscriptionStats, Flow)>,
}

impl<'a> Row<'a> {
    pub(super) fn new(shard: u32, stats: &'a TopicStats, activity: &Activity) -> Row<'a> {
        let with_flow = |sub: &'a SubscriptionStats| (sub, activity.flow(&stats.name, &sub.name));
        let subscriptions = Vec::from_iter(stats.subscriptions.iter().map(with_flow));
        let mut totals = Totals {
            rate_in: activity.rate_in(&stats.name),
            subscriptions: subscriptions.len() as u64,
            ..Totals::default()
        };
        for (sub, flow) in &subscriptions {
            totals.rate_out += flow.rate_out;
            totals.backlog_messages += sub.backlog_messages;
            totals.stuck_subscriptions += u64::from(flow.is_stuck);
        }
        Row {
            shard,
            stats,
            totals,
            subscriptions,
        }
    }

    pub(super) fn name(&self) -> &'a str {
        &self.stats.name
    }
}

/// Which topics the overview lists.
#[derive(Debug)]
pub struct Selection {
    /// In lower case.
    search: String,
    topic: Option<String>,
    limit: usize,
}

impl Selection {
    /// Selects names that contain `search`, in one `topic` if it is given.
    #[must_use]
    pub fn new(search: &str, topic: Option<String>, limit: Option<usize>) -> Selection {
        Selection {
            search: search.to_lowercase(),
            topic,
            limit: limit.unwrap_or(TOPICS_DEFAULT).min(TOPICS_MAX),
        }
    }

    /// Keeps what is to be listed, most urgent first. Returns how many topics matched.
    pub(super) fn apply(&self, rows: &mut Vec<Row>) -> usize {
        let matches = |name: &str| name.to_lowercase().contains(&self.search);
        rows.retain(|row| self.topic.as_ref().is_none_or(|name| name == row.name()));
        rows.retain_mut(|row| {
            matches(row.name()) || {
                row.subscriptions.retain(|(sub, _)| matches(&sub.name));
                !row.subscriptions.is_empty()
            }
        });
        let matched = rows.len();
        rows.compact_sort_by_key(|row| {
            let totals = &row.totals;
            let urgency = (totals.stuck_subscriptions > 0, totals.backlog_messages);
            // Among thousands of topics without a backlog, those in use are of more interest.
            (Reverse(urgency), totals.rate_in == 0.0, row.name())
        });
        rows.truncate(self.limit);
        let share = SUBSCRIPTIONS_MAX / rows.len().max(1);
        for Row { subscriptions, .. } in rows {
            subscriptions.compact_sort_by_key(|&(sub, flow)| {
                (Reverse((flow.is_stuck, sub.backlog_messages)), &sub.name)
            });
            subscriptions.truncate(share);
        }
        matched
    }
}
