//! Checks of the broker's statistics and of the invariants of an idle shard.

use pelton_broker::storage::Durability;
use pelton_broker::{BrokerStats, ConsumerStats, SubscriptionStats, TopicStats, update};

use crate::check::{Check, ensure};
use crate::client::{Consumer, Producer};
use crate::model::rate_limit::TokenBucket;
use crate::model::subscription::Subscription;
use crate::model::{Entry, Incarnation, Oracle, PublishState, Topic};

impl Oracle {
    /// Compares the broker's statistics with the model.
    pub(crate) fn check_stats(
        &mut self,
        shard: usize,
        stats: &BrokerStats,
        (sync_failed, now_ms): (bool, u64),
        consumers: &[Consumer],
    ) -> Check {
        self.last_ack += 1; // for entries that the broker acks itself
        let at = StatsContext {
            sync_failed,
            now_ms,
            ack: self.last_ack,
        };
        let ours = |topic: &&mut Topic| topic.shard == shard && topic.life.is_some();
        let mut topics = stats.topics.iter();
        for topic in self.topics.iter_mut().filter(ours) {
            let reported = topics.next().filter(|reported| reported.name == topic.name);
            ensure("topics", reported.is_some(), || {
                format!("{} is missing in the statistics", topic.name)
            })?;
            if let (Some(reported), Some(life)) = (reported, &mut topic.life) {
                check_topic((life, topic.durability), reported, at, consumers)?;
            }
        }
        let extra = topics.next();
        ensure("topics", extra.is_none(), || {
            format!("unexpected topic {extra:?}")
        })
    }

    /// Checks that an idle shard has no deliverable entry for a ready consumer, and that throttled
    /// subscriptions have a timer.
    pub(crate) fn check_idle(
        &self,
        shard: usize,
        (poisoned, next_ns): (bool, Option<u64>),
        consumers: &[Consumer],
    ) -> Check {
        for topic in self.topics.iter().filter(|topic| topic.shard == shard) {
            let Some(life) = &topic.life else { continue };
            let mut ready = life.ready(topic.durability);
            if poisoned && topic.durability == Durability::Written {
                // Written entries are not dispatched until a sync has made their positions durable.
                ready = ready.min(life.opened_at);
            }
            for sub in life.subs.iter().filter(|sub| sub.passed.is_none()) {
                let stalled = sub.stalled((&life.entries, ready), consumers);
                let limits = [&life.pace, &sub.pace].into_iter();
                let token_ns = limits.filter_map(TokenBucket::ready_ns).max();
                let waits = token_ns.is_some_and(|at| next_ns.is_some_and(|next| next <= at));
                ensure("stalled", stalled.is_none() || waits, || {
                    let (topic, sub) = (&topic.name, &sub.name);
                    format!("{topic}/{sub} is stalled on (entry, consumer) {stalled:?}")
                })?;
            }
        }
        Ok(())
    }

    /// Checks that the turn delivered or dropped every non-persistent entry.
    pub(crate) fn check_non_persistent(&self, shard: usize, consumers: &[Consumer]) -> Check {
        let ours = self.topics.iter().filter(|topic| topic.shard == shard);
        for life in ours.filter_map(|topic| topic.life.as_ref()) {
            for sub in &life.subs {
                sub.check_non_persistent(&life.entries, consumers)?;
            }
        }
        Ok(())
    }

    /// Checks that an end-of-topic notification is justified.
    pub(crate) fn check_end(&self, at: usize, consumer: &Consumer) -> Check {
        let life = self.topics[consumer.topic].life.as_ref();
        let mut subs = life.iter().flat_map(|life| &life.subs);
        let sub = subs.find(|sub| sub.consumers.contains(&at));
        let len = life.map_or(0, |life| life.entries.len());
        let done = |sub: &Subscription| sub.cursor.lowest_unacked(len) == len && !sub.is_seeking();
        let ends = life.is_some_and(|life| life.ended) && sub.is_some_and(done);
        ensure("end of topic", ends, || {
            let lowest = sub.map(|sub| (sub.cursor.lowest_unacked(len), sub.is_seeking()));
            let (end, name) = (life.map(|life| life.ended), &consumer.sub);
            format!("consumer {at} of {name} notified early: {end:?}, {lowest:?} of {len}")
        })
    }

    /// Checks that all producers and caught-up consumers of terminated topics were notified.
    pub(crate) fn check_ends(
        &self,
        shard: usize,
        consumers: &[Consumer],
        producers: &[Producer],
    ) -> Check {
        let topics = self.topics.iter().enumerate();
        for (at, topic) in topics.filter(|(_, topic)| topic.shard == shard) {
            let Some(life) = topic.life.as_ref().filter(|life| life.ended) else {
                continue;
            };
            let len = life.entries.len();
            let done =
                |sub: &&Subscription| sub.cursor.lowest_unacked(len) == len && !sub.is_seeking();
            let mut waiting = life.subs.iter().filter(done).flat_map(|sub| &sub.consumers);
            let waiting = waiting.find(|&&at| !consumers[at].at_end);
            let of = |p: &&Producer| p.topic == at && p.life == life.serial && p.open;
            let producer = producers
                .iter()
                .filter(of)
                .find(|p| p.id.is_some() && !p.at_end);
            ensure(
                "end of topic",
                waiting.is_none() && producer.is_none(),
                || {
                    let name = &topic.name;
                    format!("clients of {name} not notified: consumer {waiting:?}, {producer:?}")
                },
            )?;
        }
        Ok(())
    }

    /// Checks that an idle, healthy shard has sent all receipts and trimmed fully acked entries.
    pub(crate) fn check_caught_up(&self, shard: usize) -> Check {
        for topic in self.topics.iter().filter(|topic| topic.shard == shard) {
            let Some(life) = &topic.life else { continue };
            if topic.durability == Durability::NonPersistent {
                continue;
            }
            let owed = life
                .entries
                .iter()
                .position(|entry| entry.fate == PublishState::Owed);
            ensure("no receipt", owed.is_none(), || {
                format!("for {owed:?} of {}", topic.name)
            })?;
            let len = life.entries.len();
            let (needs, ready) = (life.needs(), life.ready(topic.durability));
            let kept = len - ready.min(*needs.end())..=len - ready.min(*needs.start());
            let more = life.policy().retention.retention_time_in_minutes != 0;
            ensure("retention", kept.contains(&life.stored) || more, || {
                format!(
                    "{} retains {} entries, expected {kept:?}",
                    topic.name, life.stored
                )
            })?;
        }
        Ok(())
    }
}

/// Context of one statistics check.
#[derive(Clone, Copy, Debug)]
struct StatsContext {
    /// True if a failed sync may have lost written data.
    sync_failed: bool,
    now_ms: u64,
    /// Ack number assigned to entries that the broker itself acked since the last check.
    ack: u64,
}

fn check_topic(
    (life, durability): (&mut Incarnation, Durability),
    reported: &TopicStats,
    at: StatsContext,
    consumers: &[Consumer],
) -> Check {
    let len = life.entries.len();
    ensure("terminated", reported.terminated == life.ended, || {
        format!("{}: {:?}", reported.name, life.ended)
    })?;
    for reported in &reported.subscriptions {
        let Incarnation { subs, entries, .. } = life;
        if let Some(sub) = subs.iter_mut().find(|sub| sub.name == reported.name) {
            sub.learn_start(len, reported)?;
            sub.note_evicted(entries, reported, at.now_ms, at.ack)?;
        }
    }
    if durability != Durability::NonPersistent {
        check_kept((life, durability), reported, at.now_ms)?;
    }
    let producers = (reported.producers, life.producers);
    ensure("producers", producers.0 == producers.1, || {
        format!("{}: {producers:?}", reported.name)
    })?;
    ensure(
        "subscriptions",
        reported.subscriptions.len() == life.subs.len(),
        || format!("{reported:?}"),
    )?;
    for reported_sub in &reported.subscriptions {
        let sub = life
            .subs
            .iter_mut()
            .find(|sub| sub.name == reported_sub.name);
        ensure("subscriptions", sub.is_some(), || {
            format!("{reported_sub:?}")
        })?;
        if let Some(sub) = sub {
            sub.record_deferred(reported_sub)?;
            check_sub(&life.entries, sub, reported_sub, at.sync_failed, consumers)?;
        }
    }
    Ok(())
}

/// Checks that no needed entry was trimmed, and advances readers past the trimmed ones.
fn check_kept(
    (life, durability): (&mut Incarnation, Durability),
    reported: &TopicStats,
    now_ms: u64,
) -> Check {
    let len = life.entries.len();
    let stored = life.with_holes(usize::try_from(reported.entries).unwrap_or(usize::MAX));
    let needed = len - life.needs().end();
    ensure("trimmed", (needed..=len).contains(&stored), || {
        format!(
            "{} has {stored} entries of {len}, {needed} are needed",
            reported.name
        )
    })?;
    // Entries retained only in memory may be evicted by newer ones.
    let gone = life.stored_from()..len - stored;
    let kept = gone.clone().find(|&at| life.keeps(at, now_ms));
    let kept = kept.filter(|_| durability.is_stored());
    ensure("retention", kept.is_none(), || {
        format!(
            "{kept:?} in trimmed range {gone:?} of {} should be retained",
            reported.name
        )
    })?;
    (life.stored, life.known) = (stored, len);
    for sub in &mut life.subs {
        sub.jump(0..len - stored, &life.entries);
    }
    Ok(())
}

fn check_sub(
    entries: &[Entry],
    sub: &mut Subscription,
    reported: &SubscriptionStats,
    sync_failed: bool,
    consumers: &[Consumer],
) -> Check {
    let passed = sub.passed.as_mut().map(|passed| passed.counts(reported));
    let unacked = (0..entries.len()).filter(|&at| !sub.cursor.is_acked(at));
    let (backlog_entries, backlog_messages) = unacked.fold((0, 0), |(count, sum), at| {
        (count + 1, sum + sub.left(at, entries))
    });
    let expected = update!(SubscriptionStats {
        name: sub.name.clone(),
        paused: false,
        ack_ranges: (1..entries.len())
            .filter(|&at| sub.cursor.is_acked(at) && !sub.cursor.is_acked(at - 1))
            .count() as u64,
        backlog_entries,
        backlog_messages,
        backlog_bytes: match sub.passed {
            None => sub.backlog_bytes(entries),
            Some(_) => reported.backlog_bytes,
        },
        unacked_messages: sub.unacked(None, entries),
        replay_entries: sub.replay_entries() + sub.deferred,
        delayed_entries: sub.delayed_entries() + sub.restored.reached,
        delivered_messages: sub.delivered_messages,
        acked_messages: sub.acked_messages,
        durable: sub.durable,
        seeking: sub.is_seeking(),
        jumped_messages: sub.jumped_messages,
        dropped_messages: 0,
        damaged_entries: 0,
        first_damaged: None,
        damaged_skipped_messages: 0,
        expired_messages: 0,
        deadline_dropped_messages: 0,
        dead_lettered_messages: 0,
        dead_lettering_entries: 0,
        rejected_messages: 0,
        evicted_messages: sub.evicted_messages,
        consumers: Vec::new(),
        ..reported.clone()
    });
    let expected = match passed {
        Some(passed) => update!(SubscriptionStats {
            delivered_messages: expected.delivered_messages,
            consumers: Vec::new(),
            ..passed
        }),
        None => expected,
    };
    let mut reported = reported.clone();
    let reported_consumers = std::mem::take(&mut reported.consumers);
    if sync_failed {
        // Entries lost by a failed sync are skipped as corrupt.
        reported.replay_entries = reported.replay_entries.max(expected.replay_entries);
        reported.damaged_entries = 0;
        reported.first_damaged = None;
    }
    ensure("counts", reported == expected, || {
        format!("{reported:?} should be {expected:?}")
    })?;
    let as_many = reported_consumers.len() == sub.consumers.len();
    ensure("consumers", as_many, || {
        format!("{reported_consumers:?} should be {:?}", sub.consumers)
    })?;
    for (reported, &at) in reported_consumers.iter().zip(&sub.consumers) {
        let consumer = &consumers[at];
        let expected = update!(ConsumerStats {
            name: consumer.name.clone(),
            writable: true,
            available_permits: consumer.granted as i64 - consumer.delivered as i64,
            delivered_messages: consumer.delivered,
            unacked_messages: sub.unacked(Some(at), entries),
            ..reported.clone()
        });
        ensure("permit conservation", *reported == expected, || {
            format!("{reported:?} should be {expected:?}")
        })?;
    }
    Ok(())
}
