//! Feeds backend completions, inbox items and peer messages to the broker.

use pelton_broker::{Broker, Event, Handled, Now, ProducerId, Publish, probe};
use pelton_metrics::Counter;

use crate::backend::{BackendDone, high_water};
use crate::event_loop::inbox::{Input, Item};
use crate::health::FailureKind;
use crate::mesh::message::{PeerMessage, Redirected};
use crate::migration::locations::Location;
use crate::stats::TurnWork;
use crate::turn::Shard;

/// Inbox items per turn. Bounds how long completions and newly ready sources wait.
const ITEMS_PER_TURN_MAX: u32 = 64;

/// Counts the publishes of one turn.
#[derive(Default)]
struct Published {
    entries: u32,
    messages: u64,
    bytes: u64,
    held: u32,
    first_arrived_ns: u64,
}

impl Published {
    #[inline(always)]
    fn offer(
        &mut self,
        broker: &mut Broker,
        producer: ProducerId,
        entry: &Publish<'_>,
        now: Now,
    ) -> Handled {
        let handled = broker.handle(Event::Publish { producer, entry }, now);
        if handled != Handled::Taken {
            self.held += 1;
            return handled;
        }
        probe!(
            publish,
            entry.messages,
            entry.body.len(),
            now.mono_ns.saturating_sub(entry.arrived_ns)
        );
        if self.entries == 0 {
            self.first_arrived_ns = entry.arrived_ns;
        }
        self.entries = self.entries.wrapping_add(1);
        self.messages = self.messages.wrapping_add(entry.messages.into());
        self.bytes = self.bytes.wrapping_add(entry.body.len() as u64);
        handled
    }
}

impl Shard {
    #[inline(always)]
    pub(super) fn poll_backend(&mut self, now: Now, work: &mut TurnWork) {
        self.backend.reap(now.mono_ns, self.observer.metrics());
        while let Some(completion) = self.backend.next_completion() {
            work.completions += 1;
            self.on_completion(completion, now);
        }
    }

    pub(super) fn on_completion(&mut self, completion: BackendDone, now: Now) {
        if let Some(recorder) = self.observer.recorder() {
            recorder.end_operation(&completion, self.clock.now_ns());
        }
        let (monitor, mut is_incomplete) = (&self.shared.monitor, false);
        let event = match completion {
            BackendDone::Disk(done) => {
                // A shutdown cancels whatever is still in flight.
                if let Err(error) = &done.result
                    && !self.shared.inbox.is_closed()
                {
                    monitor.report(FailureKind::DiskError, format_args!("{error}"));
                }
                is_incomplete = done.is_incomplete();
                Event::Disk(done)
            }
            BackendDone::Meta(done) => Event::Meta(done),
            BackendDone::Letter { token, stored } => {
                return self.on_letter_reply(token, stored, now);
            }
        };
        let _ = self.broker.handle(event, now);
        if is_incomplete {
            monitor.set_failing_until(self.broker.log().stats().failing_until_ns);
        }
        while let Some((topic, segment, offset)) = self.broker.poll_damage() {
            let path = self.backend.path_of(segment);
            let path = path.display();
            monitor.report(
                FailureKind::DamagedEntry,
                format_args!("damaged entry of topic {topic} in {path} at offset {offset}"),
            );
        }
        if self.has_stale_mark && !high_water::awaits_erasure(self.broker.log()) {
            self.store_mark();
        }
        if self.pending_freeze.is_some() {
            self.freeze_if_written(now);
        }
    }

    /// Passes up to [`ITEMS_PER_TURN_MAX`] items to the broker.
    ///
    /// Often the only input is from a few busy producers, whose rings the inbox polls directly. The
    /// scheduling among lanes, peers and rings runs only if there is anything else.
    #[inline(always)]
    pub(super) fn drain_inbox(&mut self, now: Now, work: &mut TurnWork) {
        let appends = match self.inbox.has_appends() {
            true => self.reconcile_appends(now),
            false => 0,
        };
        let (mut budget, mut published) = (ITEMS_PER_TURN_MAX, Published::default());
        let is_drained = self.inbox.take_polled(
            &mut budget,
            #[inline(always)]
            |producer, entry| published.offer(&mut self.broker, producer, entry, now),
        );
        work.data = appends + (ITEMS_PER_TURN_MAX - budget);
        if !is_drained {
            self.drain_lanes(budget, &mut published, now, work);
            // A termination may have been waiting for these entries.
            if !self.after_close.is_empty() {
                self.retry_after_close(now);
            }
        }
        if published.entries > 0 {
            work.published = published.entries;
            let (entries, messages) = (published.entries.into(), published.messages);
            let waited_ns = now.mono_ns.saturating_sub(published.first_arrived_ns);
            self.observer
                .record_publishes(entries, messages, published.bytes, waited_ns);
        }
        if published.held > 0 {
            self.may_await_space = true;
            let counters = self.observer.counters();
            counters.add(Counter::HeldNoRoom, published.held.into());
            self.retry_after_close(now);
        }
    }

    /// Applies the ack counters that have changed.
    #[inline(always)]
    pub(super) fn collect_acks(&mut self, now: Now, work: &mut TurnWork) {
        self.inbox.take_acks(
            #[inline(always)]
            |slot| {
                work.data = work.data.wrapping_add(1);
                if self.consumers.id_of(slot).is_some() {
                    let _ = self.broker.handle(Event::Acked { slot }, now);
                } else if let Location::Remote(shard) =
                    self.migrations.locations().of_consumer(slot)
                    && let Some(peer) = self.outbox.peer(shard)
                {
                    // The topic has moved, and the consumer still signals this shard. Its counter
                    // is shared, so the new owner needs only the signal.
                    peer.acked(slot);
                }
            },
        );
    }

    /// Reconciles the shared tails whose producers have asked for it. Returns their number.
    #[inline(never)]
    fn reconcile_appends(&mut self, now: Now) -> u32 {
        let mut appends = 0;
        self.inbox.take_appends(|slot| {
            appends += 1;
            let _ = self.broker.handle(Event::Appended { slot }, now);
        });
        self.parker.forfeit_spin();
        appends
    }

    /// Takes up to `budget` items from all sources, in the order that the inbox schedules.
    #[inline(never)]
    fn drain_lanes(
        &mut self,
        mut budget: u32,
        published: &mut Published,
        now: Now,
        work: &mut TurnWork,
    ) {
        self.inbox.poll();
        self.redirect_publish_signals();
        loop {
            let (broker, migrations, outbox) =
                (&mut self.broker, &mut self.migrations, &mut self.outbox);
            let before = budget;
            let item = self.inbox.take(
                &mut budget,
                #[inline(always)]
                |input| match input {
                    Input::Publish(producer, entry) => {
                        published.offer(broker, producer, entry, now)
                    }
                    Input::Data(mut data) => {
                        match migrations.locations().of_consumer(data.consumer.slot) {
                            Location::Local => broker.handle(data.event(now, &self.clock), now),
                            location => {
                                migrations.redirect(Redirected::Data(data), location, outbox);
                                Handled::Taken
                            }
                        }
                    }
                },
            );
            let control = u32::from(matches!(item, Some(Item::Control(_))));
            work.control += control;
            work.data += before - budget - control;
            match item {
                // More input is likely waiting, so the log may let its block wait for the next
                // turn.
                None if budget == 0 => return self.broker.expect_more_input(),
                None => return,
                Some(Item::Control(item)) => self.on_control(item, now),
                Some(Item::Granted(slot)) => self.on_granted(slot, now, work),
                Some(Item::Peer { from, data }) => self.on_peer(from, data, now),
            }
        }
    }

    /// Relays the ready signals of producers that have not yet seen their topic move.
    fn redirect_publish_signals(&mut self) {
        for slot in self.inbox.drain_strays() {
            if let Location::Remote(shard) = self.migrations.locations().of_producer(slot)
                && let Some(peer) = self.outbox.peer(shard)
            {
                peer.published(slot);
            }
        }
    }

    fn on_granted(&mut self, slot: u32, now: Now, work: &mut TurnWork) {
        if self.consumers.handler(slot).is_some() {
            return self.resume_handler(slot, now, work);
        }
        if let Some(event) = self.consumers.update_writable(slot) {
            let _ = self.broker.handle(event, now);
        }
        if let Some(consumer) = self.consumers.id_of(slot) {
            let _ = self.broker.handle(Event::Granted { consumer }, now);
        } else if let Location::Remote(shard) = self.migrations.locations().of_consumer(slot)
            && let Some(peer) = self.outbox.peer(shard)
        {
            peer.granted(slot);
        }
    }

    pub(super) fn on_peer(&mut self, from: u32, message: PeerMessage, now: Now) {
        match message {
            PeerMessage::Move(id, message) => {
                let (migrations, mut cx) = self.split_migrations(now);
                for item in migrations.on_message(&mut cx, from, id, message) {
                    self.on_redirected(item, now);
                }
            }
            PeerMessage::Redirected(item) => self.on_redirected(item, now),
            PeerMessage::Limit(message) => {
                let _ = self.broker.handle(Event::Limit { from, message }, now);
            }
            PeerMessage::DeadLetterReply { token, stored } => {
                self.on_letter_reply(token, stored, now)
            }
        }
    }

    /// Handles an item that need not wait behind this shard's lanes or for a migration to end.
    pub(super) fn on_redirected(&mut self, mut item: Redirected, now: Now) {
        self.respell_item(&mut item);
        let location = self.migrations.locations().of_item(&item);
        if let Location::Remote(_) | Location::Detached = location {
            return self.migrations.redirect(item, location, &mut self.outbox);
        }
        match item {
            Redirected::Data(mut data) => {
                let _ = self.broker.handle(data.event(now, &self.clock), now);
            }
            Redirected::Control(item) => {
                // A producer's entries moved with its ring, so its close must still wait for them.
                if let Some(item) = self.inbox.fence_producer_close(*item) {
                    self.handle_control(item, now);
                }
            }
            Redirected::DeadLetter {
                origin,
                token,
                letters,
                hop,
            } => self.receive_letter(origin, token, letters, hop, now),
        }
    }
}
