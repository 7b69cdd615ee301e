//! The life of a request: an optional scan, the wait for its topic's metadata write, execution, and
//! the application of its change.

use pelton_storage::{SubKey, TopicKey};

use super::Broker;
use crate::api::{
    COMPACTION_SUBSCRIPTION, CopyId, Effect, LimitMessage, MetaDone, Reply, Request, RequestError,
    RequestId, Resource, Response, StorageStats, TopicId, TopicRecord,
};
use crate::ids::Port;
use crate::metadata::{Change, ENGINE_NAME, RequestQueue, Transaction};
use crate::scan::STEPS_PER_TURN;
use crate::topic::{NewSub, Topics};

impl Broker {
    pub(super) fn on_request(&mut self, id: RequestId, request: Request) {
        // A scan reads the topic before the request is executed.
        if let Some(topic) = request.topic() {
            self.settle_topic(topic);
        }
        let (topics, subs, log) = (&self.topics, &self.subs, &self.cx.log);
        if let Some(request) = self.scans.defer(id, request, topics, subs, log) {
            self.submit(id, request);
        }
    }

    #[cold]
    pub(super) fn run_scans(&mut self) {
        let mut steps = STEPS_PER_TURN;
        while let Some(scan) =
            self.scans
                .poll(&mut steps, &mut self.topics, &self.subs, &mut self.cx.log)
        {
            match scan.request {
                Ok(request) => self.submit(scan.id, request),
                Err(error) => self.cx.respond(scan.id, Err(error)),
            }
            for (id, request) in scan.followers {
                self.on_request(id, request);
            }
        }
    }

    /// Executes a request, or queues it behind the metadata write that it depends on.
    fn submit(&mut self, id: RequestId, request: Request) {
        if !self.metadata.is_idle()
            && let Some(name) = depends_on(&request, &self.topics)
            && let Some(queue) = self.metadata.queue_of(name)
        {
            return queue.push_back((id, request));
        }
        let response = self.execute(id, request);
        self.cx.respond(id, response);
    }

    fn execute(&mut self, id: RequestId, request: Request) -> Response {
        self.before_request(&request);
        let (subs, cx) = (&mut self.subs, &mut self.cx);
        if let Request::CloseConsumer { consumer } | Request::ConsumerStats { consumer } = request {
            subs.collect_earlier_acks(Port(consumer.slot), cx);
        }
        match request {
            Request::OpenTopic { name, durability } => {
                self.open_topic(id, name, durability, [], false)
            }
            Request::CreateTopic {
                name,
                durability,
                subscriptions,
                is_partition,
            } => self.open_topic(id, name, durability, subscriptions, is_partition),
            Request::ApplyPolicy {
                topic,
                policy,
                unpin,
            } => self.apply_policy(id, topic, *policy, &unpin),
            Request::FindTopic { name } => match self.topics.named(&name) {
                Some(topic) => Ok(Some(Reply::Found(Box::new(topic.describe(subs, &self.cx))))),
                None => Err(RequestError::not_found(Resource::Topic, name)),
            },
            Request::DeleteTopic { name } => self.delete_topic(id, name),
            Request::Terminate { topic } => self.terminate(id, topic),
            Request::SetPolicy { topic, policy } => self.set_policy(id, topic, *policy),
            Request::Policy { topic } => self.policy(topic),
            Request::ReplacePolicy {
                topic,
                expected,
                policy,
            } => match *self.topics.find(topic)?.policy() == *expected {
                true => self.set_policy(id, topic, *policy),
                false => self.policy(topic),
            },
            Request::SetAgeQuota { topic, quota } => {
                self.topics.find_mut(topic)?.set_age_quota(quota, cx);
                Ok(Some(Reply::Done))
            }
            Request::DeadLetter(letter) => self.receive_letter(id, letter),

            Request::OpenProducer(request) => self.open_producer(id, *request),
            Request::CloseProducer { producer } => {
                self.close_producer(producer);
                Ok(Some(Reply::Done))
            }
            Request::CancelProducer { topic, name } => {
                self.topics.find_mut(topic)?.cancel_producer(&name, cx);
                Ok(Some(Reply::Done))
            }

            Request::Subscribe(request) => self.subscribe(id, request),
            Request::CloseConsumer { consumer } => {
                self.close_consumer(consumer);
                Ok(Some(Reply::Done))
            }
            Request::ConsumerStats { consumer } => self.consumer_stats(consumer),
            Request::NackAll { consumer } => {
                subs.nack_all(consumer, cx);
                self.consumer_stats(consumer)
            }
            Request::FlushAcks { consumer } => {
                let sub = self.sub_of(consumer)?;
                self.flush_acks(id, sub)
            }
            Request::Ack(acks) => self.apply_acks(id, &acks),

            Request::CreateSubscription {
                topic,
                subscription,
                initial,
            } => self.ensure_subscription(id, topic, subscription, initial),
            Request::Unsubscribe {
                topic,
                subscription,
            } => self.unsubscribe(id, self.find_sub(topic, &subscription)?),
            Request::Seek {
                topic,
                subscription,
                to,
            } => self.seek(id, self.find_sub(topic, &subscription)?, &to),
            Request::Skip {
                topic,
                subscription,
                to,
            } => {
                let sub = self.find_sub(topic, &subscription)?;
                self.subs[sub].skip(to, &mut self.cx).map(Some)
            }
            Request::PlanSkip {
                topic,
                subscription,
                to,
                after,
            } => {
                let sub = self.find_sub(topic, &subscription)?;
                self.subs[sub].plan_skip(to, after, &self.cx).map(Some)
            }
            Request::FlushSubscription {
                topic,
                subscription,
            } => self.flush_acks(id, self.find_sub(topic, &subscription)?),
            Request::LastPosition {
                topic,
                subscription,
            } => {
                let sub = self.find_sub(topic, &subscription)?;
                self.subs.collect_all_acks(sub, &mut self.cx);
                let view = self.topics[topic].view_of(sub, &self.subs);
                Ok(Some(self.subs[sub].last_position(view, &self.cx)))
            }
            Request::ReadCompacted { topic, from } => {
                let view = self.find_sub(topic, COMPACTION_SUBSCRIPTION)?;
                Ok(Some(
                    self.subs[view].as_view().read_kept(from, &mut self.cx.log),
                ))
            }
            Request::Compact {
                topic,
                entries,
                are_tombstones,
            } => {
                let view = self.find_sub(topic, COMPACTION_SUBSCRIPTION)?;
                let end = match are_tombstones {
                    true => self.topics[topic].consumed_end(&self.subs),
                    false => u64::MAX,
                };
                self.subs[view].compact(&entries, end, &mut self.cx)?;
                self.flush_acks(id, view)
            }
            Request::BytesAfter { topic, after } => {
                let slot = self.topics.find(topic)?.info().slot;
                let from = after.map_or(0, |after| cx.log.ordinal_after(slot, after));
                Ok(Some(Reply::Bytes(cx.log.bytes_from(slot, from))))
            }
            Request::SetProperties {
                topic,
                subscription,
                properties,
            } => {
                let sub = self.find_sub(topic, &subscription)?;
                let change = Change::Properties(sub, properties.clone());
                self.change_sub(id, sub, change, |it| it.properties = properties)
            }
            Request::SetSubscriptionRate {
                topic,
                subscription,
                rate,
            } => self.set_subscription_rate(id, self.find_sub(topic, &subscription)?, rate),
            Request::SetPaused {
                topic,
                subscription,
                paused,
            } => {
                let sub = self.find_sub(topic, &subscription)?;
                self.change_sub(id, sub, Change::Paused(sub, paused), |it| {
                    it.paused = paused
                })
            }

            Request::SetDispatchRate { rate } if self.options.durable => {
                cx.effects
                    .push_back(self.metadata.put_engine_rate(id, rate));
                Ok(None)
            }
            Request::SetDispatchRate { rate } => self.apply(id, Change::DispatchRate(rate)),
            Request::SetUnackedLimit { messages } => {
                self.unacked_limit.set_limit(messages, subs, cx);
                Ok(Some(Reply::Done))
            }
            Request::BeginCopy(head) => self.begin_import(id, head),
            Request::EndCopy(copy, end) => self.end_import(id, copy, *end),
            Request::Stats => Ok(Some(Reply::Stats(Box::new(self.stats())))),
            Request::StatsPage { after } => {
                Ok(Some(Reply::StatsPage(Box::new(self.stats_page(&after)))))
            }
            Request::TopicStats { topic } => Ok(Some(Reply::TopicStats {
                shard: self.options.shard,
                stats: Box::new(self.topic_stats(self.topics.find(topic)?)),
                delivered: self.topics[topic].delivered(&self.subs),
            })),
            Request::StorageStats => {
                let stats = StorageStats::of(&cx.log.stats());
                Ok(Some(Reply::StorageStats(Box::new(stats))))
            }
            Request::NamesPage { after } => Ok(Some(Reply::NamesPage(self.names_page(&after)))),
            Request::SummariesPage { after } => {
                Ok(Some(Reply::SummariesPage(self.summaries_page(&after))))
            }
            Request::ExplainPage { after } => {
                let page = self.explain_page(&after, self.cx.now, |_| Vec::new());
                Ok(Some(Reply::ExplainPage(page)))
            }
            Request::Explain { topic } => {
                let explanations = self.explain(topic, self.cx.now, |_| Vec::new());
                Ok(Some(Reply::Explain(explanations)))
            }
        }
    }

    /// Changes an existing topic. If `is_stored`, first writes its record as modified by `edit`.
    pub(super) fn change(
        &mut self,
        id: RequestId,
        topic: TopicId,
        is_stored: bool,
        change: Change,
        edit: impl FnOnce(&mut TopicRecord),
    ) -> Response {
        if !is_stored {
            return self.apply(id, change);
        }
        let mut record = self.topics[topic].record(self.options.shard, &self.subs);
        edit(&mut record);
        self.store(id, &record, change)
    }

    /// Applies `change` once `record` is stored, or immediately for an in-memory topic.
    pub(super) fn store(
        &mut self,
        id: RequestId,
        record: &TopicRecord,
        change: Change,
    ) -> Response {
        if record.durable().is_none() {
            return self.apply(id, change);
        }
        let write = self.metadata.put_topic(id, record, change);
        self.cx.effects.push_back(write);
        Ok(None)
    }

    pub(super) fn on_metadata_done(&mut self, done: MetaDone) {
        let Some((Transaction { id, name, change }, queue)) = self.metadata.finish(done.token)
        else {
            return;
        };
        let response = match done.result {
            Ok(()) => self.apply(id, change),
            Err(error) => Err(RequestError::Metadata {
                name: name.clone(),
                error,
            }),
        };
        self.describe(&name);
        self.cx.respond(id, response);
        self.resume(&name, queue);
        self.close_log_if_idle();
    }

    /// Executes the requests that waited for a topic, until one starts another write.
    fn resume(&mut self, name: &str, mut queue: RequestQueue) {
        // A producer that waits for exclusive access arrived before all of them.
        if let Some(topic) = self.topics.named(name) {
            self.admit_waiting_producer(topic.info().id);
        }
        while !self.metadata.is_busy(name)
            && let Some((id, request)) = queue.pop_front()
        {
            let response = self.execute(id, request);
            self.cx.respond(id, response);
        }
        if let Some(new_queue) = self.metadata.queue_of(name) {
            assert!(new_queue.is_empty(), "the write has only just begun");
            *new_queue = queue;
        }
    }

    /// Puts a change into effect.
    pub(super) fn apply(&mut self, id: RequestId, change: Change) -> Response {
        let (topics, subs, cx) = (&mut self.topics, &mut self.subs, &mut self.cx);
        match change {
            Change::NewTopic(record, durability) => {
                let key = TopicKey(record.key);
                let topic = topics.create(&record.name, key, durability, &mut cx.log);
                topic.set_partition(record.is_partition);
                let topic = topic.info().id;
                for stored in &record.subscriptions {
                    self.create_subscription(
                        topic,
                        &NewSub::earliest(&stored.name, SubKey(stored.key)),
                    );
                }
                return Ok(Some(Reply::Topic(topic)));
            }
            Change::DeleteTopic(topic) => {
                self.scans.cancel_topic(&topics[topic], cx);
                self.rate_limits.detach(&topics[topic], subs, cx);
                topics.delete(topic, subs, cx);
            }
            Change::NewSubscription(key, mut request) => {
                let new = NewSub {
                    name: &request.subscription,
                    key,
                    initial: request.initial,
                    durable: request.durable,
                };
                let sub = self.create_subscription(request.topic, &new);
                self.subs[sub].set_properties(std::mem::take(&mut request.properties));
                return self.attach_consumer(sub, *request);
            }
            Change::CreateSubscription {
                topic,
                name,
                key,
                initial,
            } => {
                let new = NewSub {
                    initial,
                    ..NewSub::earliest(&name, key)
                };
                self.create_subscription(topic, &new);
            }
            Change::Unsubscribe(sub) => self.delete_subscription(sub),
            Change::Policy(topic, policy, pinned) => {
                if let Some(topic) = topics.get_mut(topic) {
                    topic.set_policy(policy, pinned, subs, cx);
                    self.rate_limits.configure(topic, subs, cx);
                }
            }
            Change::SubscriptionRate(sub, rate) => {
                let sub = &mut subs[sub];
                sub.rate_mut().set_own(rate);
                if sub.rate().is_limited() {
                    self.rate_limits
                        .configure(&topics[sub.info().topic.id], subs, cx);
                }
            }
            Change::Paused(sub, paused) => subs[sub].set_paused(paused, cx),
            Change::Properties(sub, properties) => subs[sub].set_properties(properties),
            Change::DispatchRate(rate) => {
                self.set_engine_rate(rate);
                for to in (1..self.options.shards).filter(|&to| to != self.options.shard) {
                    let message = LimitMessage::Rate(rate);
                    self.cx.effects.push_back(Effect::Limit { to, message });
                }
            }
            Change::BeginImport(key, head) => {
                let slot = cx.log.open_copy(key, head.durability, &head.start);
                return self.commits.link(id, CopyId { slot, key }, &head.name, cx);
            }
            Change::FinishImport => {}
            Change::Terminate(topic) => {
                if let Some(topic) = topics.get_mut(topic) {
                    topic.terminate(&self.producers, subs, cx);
                }
            }
            Change::ExclusiveProducer(request, epoch) => {
                topics[request.topic].grant_exclusive(
                    request.access,
                    epoch,
                    &mut self.producers,
                    cx,
                );
                return self.attach_producer(&request);
            }
            Change::DeadLetterTarget {
                topic,
                subscription,
                letter,
            } => {
                let topic = match topic {
                    Some(key) => topics.create(&letter.topic, key, letter.durability, &mut cx.log),
                    None => topics
                        .named(&letter.topic)
                        .expect("deletion waits for the write"),
                };
                let topic = topic.info().id;
                self.create_subscription(
                    topic,
                    &NewSub::earliest(&letter.initial_subscription, subscription),
                );
                return self.append_letter(id, topic, &letter);
            }
        }
        Ok(Some(Reply::Done))
    }
}

/// Returns the name of the topic whose metadata a request depends on. Closes, acks and flushes
/// depend on none, so what a consumer held is redelivered without delay.
fn depends_on<'a>(request: &'a Request, topics: &'a Topics) -> Option<&'a str> {
    match request {
        Request::OpenTopic { name, .. }
        | Request::CreateTopic { name, .. }
        | Request::FindTopic { name }
        | Request::DeleteTopic { name } => Some(name),
        Request::Explain { .. } | Request::TopicStats { .. } | Request::Ack(_) => None,
        // What their scans have loaded could be evicted during a wait.
        Request::ReadCompacted { .. } | Request::Compact { .. } => None,
        Request::DeadLetter(letter) => Some(&letter.topic),
        Request::SetDispatchRate { .. } => Some(ENGINE_NAME),
        _ => Some(&topics.find(request.topic()?).ok()?.info().name),
    }
}
