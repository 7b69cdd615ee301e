//! The requests and acks of consumers and operators, and the checks of their replies.

use pelton_broker::flow::Granter;
use pelton_broker::storage::ReserveBlocks;
use pelton_broker::{
    ConsumerOp, Delay, DeliveryOp, InitialPosition, KeyShared, Policy, Reply, Request, SeekKind,
    Settlement, SkipTo, SubscriptionKind, SubscriptionOp, TopicOp,
};

use super::clients::Consumer;
use super::rules::order::Member;
use super::rules::{SUBS, State};
use crate::check::{Check, ensure, violation};
use crate::client::SubscribeOptions;
use crate::model::key_shared::Keys;
use crate::steps::Step;

use super::{NACK_DELAY_MS, World};

impl World {
    pub(super) fn attach(&mut self, at: usize, sub: usize, [kind, who, start]: [u8; 3]) -> Check {
        use SubscriptionKind::{Exclusive, Failover, Shared};
        let kinds = [
            Shared,
            SubscriptionKind::KeyShared,
            Shared,
            Exclusive,
            Failover,
        ];
        let new_kind = self
            .habits
            .pool
            .unwrap_or(kinds[usize::from(kind) % kinds.len()]);
        let kind = (self.model.subs[sub].as_ref()).map_or(new_kind, |it| it.kind);
        let priority = i32::from(self.habits.has_priorities && kind == Shared && start % 2 == 1);
        let is_taken = kind == Exclusive && self.consumers_of(sub).next().is_some();
        if self.consumers[at].is_some() || is_taken {
            return Ok(());
        }
        let end = self.model.entries.len();
        let floors = self
            .model
            .subs
            .iter()
            .flatten()
            .map(|it| self.model.floor(it));
        let first = floors.min().filter(|_| start < 128).unwrap_or(end);
        let (granter, mut account) = Granter::pair();
        let accepts_leases = who % 8 != 7;
        if accepts_leases {
            account.accept_leases();
        }
        let reply = self.ask(
            SubscribeOptions {
                kind,
                durable: true,
                name: "c".to_owned(),
                priority,
                rank: None,
                keys: KeyShared::default(),
            }
            .request(
                self.topic,
                &sub.to_string(),
                self.start(first),
                account,
                at as u32,
            ),
        )?;
        let Reply::Consumer(id) = reply else {
            return Err(violation("refused", format!("{reply:?}")));
        };
        self.model.subscribe(sub, kind, first);
        self.model.join(sub, &self.members(sub));
        if kind == SubscriptionKind::KeyShared {
            let keys = Keys::new(&KeyShared::default(), &self.model.policy);
            let keys = self.model.sub(sub).keys.get_or_insert(keys);
            keys.join(at, "c", &[]);
        }
        self.consumers[at] = Some(Consumer {
            id,
            sub,
            priority,
            granter,
            accepts_leases,
            refills: who < 160,
            delivered: 0,
            ring: Default::default(),
            lease: None,
            received: Default::default(),
            deliveries: Default::default(),
            sleep: Default::default(),
            has_granted: false,
            has_acked: false,
        });
        Ok(())
    }

    pub(super) fn start(&self, first: usize) -> InitialPosition {
        // On a durable topic, `Latest` precedes the entries that are not stored yet.
        let is_named = first < self.model.entries.len() || self.store.is_durable();
        let position = (self.model.position(first)).filter(|_| is_named);
        position.map_or(InitialPosition::Latest, InitialPosition::At)
    }

    pub(super) fn consumers_of(&self, sub: usize) -> impl Iterator<Item = &Consumer> + Clone {
        (self.consumers.iter().flatten()).filter(move |it| it.sub == sub)
    }

    pub(super) fn detach(&mut self, at: usize) -> Check {
        let Some(&Consumer { id, sub, .. }) = self.consumers[at].as_ref() else {
            return Ok(());
        };
        self.ask(Request::Consumer(id, ConsumerOp::Close))?;
        let state = self.model.sub(sub);
        state.return_all(at, self.now);
        state.keys.iter_mut().for_each(|it| it.leave(at));
        let lease = self.consumers[at].take().and_then(|it| it.lease);
        let has_ended = lease.is_none_or(|it| it.lease().is_revoked());
        ensure("lease ended", has_ended, || format!("{id:?} has left"))
    }

    pub(super) fn unsubscribe(&mut self, sub: usize) -> Check {
        if self.consumers_of(sub).next().is_none() && self.model.subs[sub].take().is_some() {
            self.ask(Request::Subscription(
                self.topic,
                sub.to_string(),
                SubscriptionOp::Delete,
            ))?;
        }
        Ok(())
    }

    pub(super) fn grant(&mut self, at: usize, messages: u32) {
        if let Some(consumer) = &mut self.consumers[at] {
            consumer.grant(messages);
        }
    }

    pub(super) fn receive_all(&mut self, at: usize) -> Check {
        while self.receive(at, true)? {}
        Ok(())
    }

    pub(super) fn receive_if_woken(&mut self, at: usize) -> Check {
        match &self.consumers[at] {
            Some(consumer) if !consumer.sleep.is_set() => self.receive_all(at),
            _ => Ok(()),
        }
    }

    /// Sends the ack or nack of `step` through the shard's lane.
    pub(super) fn command(&mut self, at: usize, pick: u8, step: Step) -> Check {
        let ordinal = match step {
            // Possibly an entry that the consumer has not taken, or that the shard has not
            // reconciled.
            Step::InvalidAck { .. } => (self.model.entries.len())
                .checked_sub(1 + usize::from(pick % 8))
                .filter(|&it| it >= self.model.recovered_end),
            _ => self.held(at, pick),
        };
        let (Some(ordinal), Some(consumer)) = (ordinal, &self.consumers[at]) else {
            return Ok(());
        };
        let position = self.model.position(ordinal).expect("an entry exists");
        let may_be_gone = !self.model.is_live(State::Held(at), ordinal);
        let sub = self.model.sub(consumer.sub);
        let is_single = sub.kind.is_single();
        let of_delivery = |op| {
            let delivery = consumer.deliveries.latest(position);
            delivery.expect("it was received").with(op)
        };
        let command = match step {
            Step::AckCumulative { .. } if is_single => Settlement::AckCumulative(position),
            Step::Nack { .. } if self.habits.delays_nacks && !is_single => {
                of_delivery(DeliveryOp::NackLater(Delay(NACK_DELAY_MS)))
            }
            // The model could not tell whether the nack of an expired entry has any effect.
            Step::Nack { .. } if !may_be_gone => match consumer.accepts_leases && !is_single {
                true => of_delivery(DeliveryOp::Nack),
                false => Settlement::Nack(position),
            },
            Step::Release { .. } if !is_single => of_delivery(DeliveryOp::Release),
            Step::NackAll { .. } => Settlement::NackAll,
            _ => Settlement::Ack(position),
        };
        match command {
            Settlement::Ack(_) => sub.states[ordinal] = State::Acked,
            Settlement::AckCumulative(_) => sub.states[..=ordinal].fill(State::Acked),
            // A nack of everything also takes back the runs in the ring, which the consumer still
            // receives. If the entry is in the ring again, the delivery that it names is stale, so
            // the broker must leave the entry with it.
            Settlement::OfDelivery { .. } if consumer.has_prefetched(ordinal) => {}
            Settlement::Nack(_)
            | Settlement::OfDelivery {
                op: DeliveryOp::Nack | DeliveryOp::Release,
                ..
            } if !is_single => {
                sub.states[ordinal] = State::Returned;
                sub.reassign(self.now);
            }
            Settlement::OfDelivery {
                op: DeliveryOp::NackLater(Delay(delay_ms)),
                ..
            } => {
                let due_ns = self.now.mono_ns + u64::from(delay_ms) * 1_000_000;
                sub.states[ordinal] = State::Delayed;
                sub.delays.push_back((due_ns, ordinal));
                sub.reassign(self.now);
            }
            _ => sub.return_all(at, self.now),
        }
        self.core.send(consumer.id, &command, self.now);
        // A program settles a delivery once. It holds the entry again only after another receive.
        if let Some(consumer) = self.consumers[at].as_mut().filter(|_| !is_single) {
            match command {
                Settlement::NackAll => consumer.received.clear(),
                _ => consumer.received.retain(|&it| it != ordinal),
            }
        }
        self.pump()
    }

    /// Seeks or skips to an entry that is not trimmed.
    pub(super) fn move_cursor(&mut self, sub: usize, pick: usize, seeks: bool) -> Check {
        let Some(floor) = self.model.subs[sub].as_ref().map(|it| self.model.floor(it)) else {
            return Ok(());
        };
        let (end, name) = (self.model.entries.len(), sub.to_string());
        let to = floor + pick % (end - floor + 1);
        // A skip ends at the entries that are not stored yet.
        let end = if self.store.is_durable() {
            self.model.stored_end
        } else {
            end
        };
        if seeks {
            self.ask(Request::Subscription(
                self.topic,
                name,
                SubscriptionOp::Seek(self.start(to).into(), SeekKind::Plain),
            ))?;
            self.model.seek(sub, to);
            (0..self.consumers.len()).for_each(|at| self.grant(at, pick as u32 % 50));
        } else if let Some(last) = self.model.position(to).filter(|_| to < end) {
            self.ask(Request::Subscription(
                self.topic,
                name,
                SubscriptionOp::Skip(SkipTo::Through(last)),
            ))?;
            self.model.sub(sub).states[..=to].fill(State::Acked);
        }
        Ok(())
    }

    pub(super) fn reserve(&mut self, bytes: u64) -> Check {
        let blocks = ReserveBlocks::new(bytes, |words| Box::new(vec![0; words]));
        self.ask(Request::Topic(self.topic, TopicOp::Reserve(bytes, blocks)))?;
        self.reserve_bytes = bytes;
        Ok(())
    }

    pub(super) fn choose_policy(&mut self, seed: u16) -> Check {
        self.set_policy(self.habits.policy(seed, &self.model.policy))
    }

    pub(super) fn set_policy(&mut self, policy: Policy) -> Check {
        self.ask(Request::Topic(
            self.topic,
            TopicOp::SetPolicy(Box::new(policy.clone())),
        ))?;
        self.model.set_policy(policy);
        Ok(())
    }

    pub(super) fn pause(&mut self, sub: usize, paused: bool) -> Check {
        if self.model.subs[sub].is_some() {
            self.ask(Request::Subscription(
                self.topic,
                sub.to_string(),
                SubscriptionOp::SetPaused(paused.into()),
            ))?;
            self.model.sub(sub).is_paused = paused;
        }
        Ok(())
    }

    /// Statistics include everything that clients have done, and all deliveries that were possible.
    pub(super) fn check_stats(&mut self) -> Check {
        self.notify_of_consumers()?;
        let request = Request::Topic(self.topic, TopicOp::Stats);
        let Reply::TopicStats { stats, .. } = self.ask(request)? else {
            return Err(violation("refused", "no statistics".to_owned()));
        };
        self.totals.expired += self.model.remove_overdue();
        let permits = |at: usize| self.consumers[at].as_ref().map_or(0, Consumer::permits);
        self.model.check_stats(&stats, permits)?;
        // A request runs passes only on an open tail, for handles of the library without rate limits.
        // The entries of a durable topic may have to be written or read first.
        let is_open = self.producers[0].appender.tail().is_open();
        if is_open && !self.model.was_rate_limited && !self.store.is_durable() {
            for sub in (0..SUBS).filter(|&sub| self.consumers_of(sub).all(|it| it.accepts_leases)) {
                let mut members = self.members(sub);
                members.iter_mut().for_each(|it| it.is_idle = true);
                self.check_served("caught up", sub, &members)?;
            }
        }
        Ok(())
    }

    /// Fails if entries wait for an idle consumer that could receive them.
    pub(super) fn check_served(&self, rule: &'static str, sub: usize, members: &[Member]) -> Check {
        let Some(sub) = &self.model.subs[sub] else {
            return Ok(());
        };
        let neglected = self.model.neglected(sub, members);
        ensure(rule, neglected.is_none(), || {
            format!(
                "entries wait for {neglected:?} of {:?} {members:?}",
                sub.kind
            )
        })
    }
}
