//! Selects and orders the topics and subscriptions of the overview.

use std::cmp::Reverse;

use pelton_shard::broker::SubscriptionStats;
use serde::Serialize;

use crate::admin::collector::{Activity, Flow};
use crate::admin::context::Context;
use crate::admin::measured::Measured;
use crate::admin::response::{HttpError, Result};

const TOPICS_DEFAULT: usize = 100;
const TOPICS_MAX: usize = 1_000;

/// The listed topics get equal shares of this many subscriptions.
const SUBSCRIPTIONS_MAX: usize = 2_000;

/// Sums over one topic or many.
#[derive(Clone, Copy, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Totals {
    pub(super) rate_in: f64,
    pub(super) rate_out: f64,
    pub(super) backlog_messages: u64,
    pub(super) subscriptions: usize,
    pub(super) stuck_subscriptions: usize,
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
pub(super) struct Row<'a> {
    pub(super) topic: &'a Measured,
    /// Includes the subscriptions that are not listed.
    pub(super) totals: Totals,
    pub(super) subscriptions: Vec<(&'a SubscriptionStats, Flow)>,
}

impl<'a> Row<'a> {
    pub(super) fn new(topic: &'a Measured, activity: &Activity) -> Row<'a> {
        let stats = topic.stats();
        let with_flow = |sub: &'a SubscriptionStats| (sub, activity.flow(&stats.name, &sub.name));
        let subscriptions = Vec::from_iter(stats.subscriptions.iter().map(with_flow));
        let mut totals = Totals {
            rate_in: activity.rate_in(&stats.name),
            subscriptions: subscriptions.len(),
            ..Totals::default()
        };
        for (sub, flow) in &subscriptions {
            totals.rate_out += flow.rate_out;
            totals.backlog_messages += sub.backlog_messages;
            totals.stuck_subscriptions += usize::from(flow.is_stuck);
        }
        Row {
            topic,
            totals,
            subscriptions,
        }
    }

    pub(super) fn name(&self) -> &'a str {
        &self.topic.stats().name
    }
}

/// The query parameters of the overview.
pub(super) struct Selection {
    /// In lower case.
    search: String,
    topic: Option<String>,
    limit: usize,
}

impl Selection {
    pub(super) fn parse(cx: &Context) -> Result<Selection> {
        let query = |key| cx.request().query(key);
        let limit = match query("limit")? {
            None => TOPICS_DEFAULT,
            Some(text) => text.parse().map_err(|_| {
                HttpError::invalid(format!(
                    "parameter limit must be a non-negative integer, not {text:?}"
                ))
            })?,
        };
        let router = &cx.shared().router;
        Ok(Selection {
            search: query("search")?.unwrap_or_default().to_lowercase(),
            topic: query("topic")?.map(|name| router.full_name(&name).unwrap_or(name.into())),
            limit: limit.min(TOPICS_MAX),
        })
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
        rows.sort_unstable_by_key(|row| {
            let totals = &row.totals;
            let urgency = (totals.stuck_subscriptions > 0, totals.backlog_messages);
            // Among thousands of topics without a backlog, those in use are of more interest.
            (Reverse(urgency), totals.rate_in == 0.0, row.name())
        });
        rows.truncate(self.limit);
        let share = SUBSCRIPTIONS_MAX / rows.len().max(1);
        for Row { subscriptions, .. } in rows {
            subscriptions.sort_unstable_by_key(|&(sub, flow)| {
                (Reverse((flow.is_stuck, sub.backlog_messages)), &sub.name)
            });
            subscriptions.truncate(share);
        }
        matched
    }
}
