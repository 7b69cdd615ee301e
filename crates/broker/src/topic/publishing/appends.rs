//! Accounts for new entries, whether they came from a ring, a shared tail, an atomic write or as letters.

use pelton_flow::Stretch;
use pelton_storage::{Durability, Hints, NewEntry, Reconciled};

use crate::context::Ctx;
use crate::sampling::SAMPLE_INTERVAL_NS;
use crate::subscription::{Picked, Subscriptions};
use crate::topic::Topic;
use crate::topic::backlog::expiry::ExpirySlot;

/// Entries that the log has added to a topic.
#[derive(Clone, Copy)]
pub(in crate::topic) enum Added<'a> {
    /// One that the shard has appended itself.
    Entry {
        entry: &'a NewEntry<'a>,
        has_id: bool,
    },
    /// Those that it has found in the shared tail. They have no properties or delivery times.
    Reconciled(&'a Reconciled),
}

impl Topic {
    /// Updates everything that depends on the topic's entries for new ones, which start at the ordinal
    /// `first`. Every successful append must be followed by this call.
    ///
    /// It is inlined, so that each caller has only the code for its kind of entries.
    #[inline(always)]
    pub(in crate::topic) fn on_added(
        &mut self,
        first: u64,
        added: Added<'_>,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        let (entries, messages, bytes, is_special) = match added {
            Added::Entry { entry, has_id } => {
                let is_special = has_id || entry.deliver_at_ms | entry.deadline_ms != 0;
                (
                    1,
                    entry.messages.into(),
                    entry.body.len() as u64,
                    is_special,
                )
            }
            Added::Reconciled(new) => {
                let is_special = new.has_ids || new.deadline_ms.is_some();
                (new.entries, new.messages, new.bytes, is_special)
            }
        };
        self.entries.messages = self.entries.messages.wrapping_add(messages);
        self.load.count_published(entries, bytes);
        match added {
            // An entry of a memory topic can be delivered at once, so this turn's dispatch wakes the
            // subscriptions. That of a durable topic has to wait for its commit, which wakes them.
            Added::Entry { .. } if self.entries.wake_queued || self.is_stored() => {}
            Added::Entry { .. } => {
                self.write_stats.set_written(cx.now.wall_ms);
                (cx.scheduler.published).push(self.info.id, &mut self.entries.wake_queued);
            }
            // A trim can follow a reconciliation at once. A non-durable subscription protects its
            // entries from that only while it has a pass scheduled.
            Added::Reconciled(_) => {
                self.mark_active(cx);
                self.write_stats.set_written(cx.now.wall_ms);
                self.schedule_subs(subs, cx);
            }
        }
        // A topic with a quota always needs checks.
        if is_special || self.expiry.is_active() || self.gate.needs_checks {
            self.apply_limits(first, added, subs, cx);
        }
        // Lessees pick their own samples.
        let is_leased =
            matches!(added, Added::Reconciled(_)) && self.subs_in(subs).all(|it| it.is_leased());
        if !is_leased && !cx.sampler.picker.skips(messages, cx.now.mono_ns) {
            let at_ns = cx.now.mono_ns;
            let times = match added {
                Added::Entry { entry, .. } => Some((entry.arrived_ns, entry.deliver_at_ms)),
                Added::Reconciled(_) => None,
            };
            self.pick_samples(
                Stretch {
                    first,
                    entries,
                    messages,
                    at_ns,
                },
                times,
                subs,
                cx,
            );
        }
    }

    /// Counts new entries towards the expiry, the id window and the backlog quota.
    #[inline(always)]
    fn apply_limits(
        &mut self,
        first: u64,
        added: Added<'_>,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        let (bytes, publish_ms) = match added {
            Added::Entry { entry, has_id } => {
                if entry.deliver_at_ms | entry.deadline_ms != 0 || self.expiry.is_active() {
                    self.track_expiry(first, &entry.hints(), subs, cx);
                }
                if has_id {
                    self.apply_id_window(cx);
                }
                (entry.payload_bytes() as u64, entry.publish_ms)
            }
            Added::Reconciled(new) => {
                let publish_ms = cx.log.publish_ms(self.info.slot, first);
                let hints = Hints {
                    publish_ms: publish_ms.unwrap_or(cx.now.wall_ms),
                    deadline_ms: new.deadline_ms.unwrap_or(0),
                    ..Hints::default()
                };
                self.track_reconciled(first..first + new.entries, &hints, subs, cx);
                if new.has_ids {
                    self.apply_id_window(cx);
                }
                (new.bytes, hints.publish_ms)
            }
        };
        if self.policy.backlog_quota.is_limited() {
            self.add_backlog(bytes, publish_ms, cx);
        }
    }

    /// `times` has the arrival and the delivery time of an entry that the shard has appended itself.
    #[cold]
    fn pick_samples(
        &mut self,
        new: Stretch,
        times: Option<(u64, u64)>,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        let (slot, log, mut picks) = (
            self.info.slot,
            &cx.log,
            std::mem::take(&mut cx.sampler.picks),
        );
        let messages_of = |ordinal| match new.entries {
            1 => new.messages as u32,
            _ => log.messages(slot, ordinal).unwrap_or(1),
        };
        cx.sampler
            .picker
            .pick(new, SAMPLE_INTERVAL_NS, messages_of, |ordinal, weight| {
                picks.push((ordinal, weight));
                true
            });
        for (ordinal, weight) in picks.drain(..) {
            let (arrived_ns, appended_ns, deliver_at_ms) = if let Some(times) = times {
                (times.0, None, times.1)
            } else if let Some(meta) = cx.log.meta(slot, ordinal) {
                (meta.arrived_ns, Some(meta.appended_ns), 0)
            } else {
                continue;
            };
            let sync_wait_ns = match self.info.durability {
                Durability::Synced => cx.sampler.sync_wait_since(arrived_ns),
                _ => 0,
            };
            self.sample(
                Picked {
                    ordinal,
                    weight,
                    arrived_ns,
                    appended_ns,
                    sync_wait_ns,
                    deliver_at_ms,
                },
                subs,
                cx,
            );
        }
        cx.sampler.picks = picks;
    }

    /// Starts a latency sample on every subscription that does not take its own.
    fn sample(&mut self, picked: Picked, subs: &mut Subscriptions, cx: &mut Ctx) {
        self.sample_append(picked.ordinal, &cx.log);
        // A sample ends with an ack, and non-persistent topics have none.
        if self.info.durability != Durability::NonPersistent {
            for &id in &self.subs {
                if !subs[id].is_leased() && !subs[id].info().is_compaction() {
                    subs[id].samples_mut().start(id, picked, cx);
                }
            }
        }
    }
}
