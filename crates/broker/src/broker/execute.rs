//! Executes each operation of a request.

use super::Broker;
use crate::api::{
    COMPACTION_SUBSCRIPTION, ConsumerId, ConsumerOp, NamedOp, Needs, OnGap, Reply, Request,
    RequestError, RequestId, Resource, Response, SeekKind, ShardOp, StorageStats, SubscriptionOp,
    TopicId, TopicOp,
};
use crate::ids::Port;
use crate::metadata::{Change, ENGINE_NAME, removals};
use crate::scheduler::Timer;
use crate::subscription::Overrides;

impl Broker {
    pub(super) fn execute(&mut self, id: RequestId, request: Request) -> Response {
        self.before_request(&request);
        match request {
            Request::Named(name, op) => self.execute_named(id, name, op),
            Request::Topic(topic, op) => self.execute_topic(id, topic, op),
            Request::Subscription(topic, name, op) => {
                self.execute_subscription(id, topic, name, op)
            }
            Request::OpenProducer(request) => self.open_producer(id, *request),
            Request::CloseProducer { producer } => {
                self.close_producer(producer);
                Ok(Some(Reply::Done))
            }
            Request::Subscribe(request) => self.subscribe(id, request),
            Request::Consumer(consumer, op) => self.execute_consumer(id, consumer, op),
            Request::Shard(op) => self.execute_shard(id, op),
        }
    }

    fn execute_named(&mut self, id: RequestId, name: String, op: NamedOp) -> Response {
        match op {
            NamedOp::Create {
                durability,
                subscriptions,
                subscription_settings,
                policy,
                is_partition,
            } => {
                let subscriptions = (subscriptions, *subscription_settings);
                self.open_topic(id, name, durability, subscriptions, policy, is_partition)
            }
            NamedOp::Find => match self.topics.named(&name) {
                Some(topic) => {
                    let found = topic.describe(&self.subs, &self.cx);
                    Ok(Some(Reply::Found(Box::new(found))))
                }
                None => Err(RequestError::not_found(Resource::Topic, name)),
            },
            NamedOp::Delete => self.delete_topic(id, name),
            NamedOp::PrepareDelete => self.prepare_delete(name),
            NamedOp::FinishDelete { is_committed } => self.finish_delete(id, &name, is_committed),
        }
    }

    fn execute_topic(&mut self, id: RequestId, topic: TopicId, op: TopicOp) -> Response {
        let cx = &mut self.cx;
        match op {
            TopicOp::Policy => self.policy(topic),
            TopicOp::SetPolicy(policy) => self.set_policy(id, topic, *policy),
            TopicOp::ReplacePolicy { expected, policy } => {
                match *self.topics.find(topic)?.policy() == *expected {
                    true => self.set_policy(id, topic, *policy),
                    false => self.policy(topic),
                }
            }
            TopicOp::ApplyPolicy {
                policy,
                age_quota,
                revert,
            } => self.apply_policy(id, topic, (*policy, age_quota), &revert),
            TopicOp::SetIdWindow(window) => self.set_id_window(id, topic, window),
            TopicOp::AddWriter(writer) => {
                self.topics.find_mut(topic)?.access_mut().add_writer(writer);
                Ok(Some(Reply::Shard(self.options.shard)))
            }
            TopicOp::Reserve(bytes, blocks) => {
                let missing =
                    self.topics
                        .find_mut(topic)?
                        .reserve(bytes, blocks, &mut self.subs, cx)?;
                Ok(Some(Reply::Bytes(missing)))
            }
            TopicOp::Terminate => self.terminate(id, topic),
            TopicOp::CancelProducer(name) => {
                let topic = self.topics.find_mut(topic)?;
                topic.access_mut().cancel_waiting(|it| it.name == name, cx);
                Ok(Some(Reply::Done))
            }
            TopicOp::CancelOpen(token) => self.cancel_open(topic, token),
            TopicOp::SetCompaction(is_on) => self.set_compaction(id, topic, is_on),
            TopicOp::ReadCompacted { from } => {
                let view = self.find_sub(topic, COMPACTION_SUBSCRIPTION)?;
                let view = self.subs[view].as_view();
                let entries = view.read_kept(from, u32::MAX, &mut self.cx.log);
                Ok(Some(Reply::Entries(Box::new(entries))))
            }
            TopicOp::Compact {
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
            TopicOp::EndCompaction(horizon) => {
                self.topics.find(topic)?;
                self.topics[topic].on_compacted(horizon, &mut self.subs, &mut self.cx);
                Ok(Some(Reply::Done))
            }
            TopicOp::BytesAfter(after) => {
                let slot = self.topics.find(topic)?.info().slot;
                let from = after.map_or(0, |after| cx.log.ordinal_after(slot, after));
                Ok(Some(Reply::Bytes(cx.log.bytes_from(slot, from))))
            }
            TopicOp::CompactedSize(last) => {
                let view = self.find_sub(topic, COMPACTION_SUBSCRIPTION)?;
                let (entries, bytes) = self.subs[view].as_view().size_through(last, &self.cx.log);
                Ok(Some(Reply::Size(entries, bytes)))
            }
            TopicOp::PublishTime(of) => {
                let unix_ms = self.topics.find(topic)?.publish_ms(&of, &cx.log);
                Ok(Some(Reply::Time(unix_ms)))
            }
            TopicOp::Sync => {
                let topic = self.topics.find(topic)?.info();
                self.commits.await_entries(id, topic, Reply::Done, cx)
            }
            TopicOp::Stats => Ok(Some(Reply::TopicStats {
                shard: self.options.shard,
                stats: Box::new(self.topic_stats(self.topics.find(topic)?)),
            })),
            TopicOp::Explain => {
                let explanations = self.explain(Some(topic), self.cx.now, |_, _| {});
                Ok(Some(Reply::Explain(explanations)))
            }
        }
    }

    fn execute_subscription(
        &mut self,
        id: RequestId,
        topic: TopicId,
        name: String,
        op: SubscriptionOp,
    ) -> Response {
        let sub = self.find_sub(topic, &name);
        match op {
            SubscriptionOp::Create(initial) => self.ensure_subscription(
                id,
                topic,
                name,
                (initial, OnGap::Stop),
                Default::default(),
            ),
            SubscriptionOp::CreateWithin(initial, limits) => {
                self.ensure_subscription(id, topic, name, (initial, OnGap::Skip), limits)
            }
            SubscriptionOp::CancelSubscribe(token) => self.cancel_subscribe(sub?, token),
            SubscriptionOp::Delete => self.unsubscribe(id, sub?),
            SubscriptionOp::Seek(..)
                if sub.as_ref().is_ok_and(|&it| self.writes.delays_seek(it)) =>
            {
                self.writes
                    .defer_seek(sub?, id, Request::Subscription(topic, name, op));
                Ok(None)
            }
            SubscriptionOp::Seek(to, kind) => {
                let sub = sub?;
                if kind != SeekKind::Plain {
                    self.topics[topic].check_start(&to, &self.subs, &self.cx.log)?;
                }
                self.seek(id, sub, &to, kind)
            }
            SubscriptionOp::Skip(to) => self.subs[sub?].skip(to, false, &mut self.cx).map(Some),
            SubscriptionOp::Expire(to) => self.subs[sub?].skip(to, true, &mut self.cx).map(Some),
            SubscriptionOp::PlanSkip { to, after } => {
                self.subs[sub?].plan_skip(to, after, &self.cx).map(Some)
            }
            SubscriptionOp::CountBacklog { from } => {
                let sub = sub?;
                self.subs.collect_all_acks(sub, &mut self.cx);
                Ok(Some(self.subs[sub].count_backlog(from, &self.cx.log)))
            }
            SubscriptionOp::Cancel(position) => self.cancel_entry(id, sub?, position),
            SubscriptionOp::ReadBacklog {
                from,
                most,
                key_hash,
            } => {
                let sub = sub?;
                self.subs.collect_all_acks(sub, &mut self.cx);
                let entries = self.subs[sub].read_backlog(from, most, key_hash, &mut self.cx);
                Ok(Some(Reply::Entries(Box::new(entries))))
            }
            SubscriptionOp::TakeBack(letters) => self.take_back(id, sub?, letters),
            SubscriptionOp::AwaitLetters => {
                let sub = sub?;
                self.subs.collect_all_acks(sub, &mut self.cx);
                self.cx.dead_letters.await_copies(id, sub);
                Ok(None)
            }
            SubscriptionOp::AckLetters(positions) => self.ack_letters(id, sub?, &positions),
            SubscriptionOp::Ack(acks) => self.apply_acks(id, sub.ok(), &acks),
            SubscriptionOp::FlushAcks => self.flush_acks(id, sub?),
            SubscriptionOp::LastPosition => {
                let sub = sub?;
                self.subs.collect_all_acks(sub, &mut self.cx);
                let view = self.topics[topic].view_of(sub, &self.subs);
                let scheduled_ms = self.topics[topic].scheduled_until_ms();
                Ok(Some(self.subs[sub].last_position(
                    view,
                    scheduled_ms,
                    &self.cx,
                )))
            }
            SubscriptionOp::SetProperties(mut properties) => {
                let sub = sub?;
                if self.subs[sub].is_continuous() {
                    properties.extend([super::compaction::marker()]);
                }
                let change = Change::Properties(sub, properties.clone());
                self.change_sub(id, sub, change, |it| it.properties = properties)
            }
            SubscriptionOp::SetRate(rate) => self.set_subscription_rate(id, sub?, rate),
            SubscriptionOp::SetPaused(pause) => {
                let (sub, pause) = (sub?, pause.starting_at(self.cx.now.wall_ms));
                if pause.until_ms().is_some() {
                    Overrides::check_upgraded(self.subs[sub].info(), &self.cx)?;
                }
                let change = Change::Paused(sub, pause);
                self.change_sub(id, sub, change, |it| *it = it.clone().with_pause(pause))
            }
            SubscriptionOp::SetKey(key, change) => {
                let sub = &self.subs[sub?];
                let (info, overrides) = (sub.info(), sub.overrides());
                let plan = self.subs.plan_override(info.id, (&key, change), &self.cx)?;
                let writes = (info.is_stored()
                    && self.metadata.needs_write(overrides.differs(&plan)))
                .then(|| Overrides::writes(&plan, info));
                let change = Change::Keys(info.id, plan);
                let Some(writes) = writes.filter(|it| !it.is_empty()) else {
                    return self.apply(id, change);
                };
                let write = self.metadata.write(id, &info.topic.name, writes, change);
                self.cx.effects.push_back(write);
                Ok(None)
            }
            SubscriptionOp::RetryNow(retries) => {
                let sub = sub?;
                self.subs.collect_all_acks(sub, &mut self.cx);
                let reply = self.subs[sub].retry_now(retries, &mut self.cx);
                self.flush_applied_acks(id, sub, reply)
            }
        }
    }

    fn execute_consumer(
        &mut self,
        id: RequestId,
        consumer: ConsumerId,
        op: ConsumerOp,
    ) -> Response {
        let (subs, cx) = (&mut self.subs, &mut self.cx);
        match op {
            ConsumerOp::Close => {
                subs.collect_earlier_acks(Port(consumer.slot), cx);
                self.close_consumer(consumer);
                Ok(Some(Reply::Done))
            }
            ConsumerOp::FlushAcks => {
                let sub = self.sub_of(consumer)?;
                self.flush_acks(id, sub)
            }
            ConsumerOp::Stats => {
                subs.collect_earlier_acks(Port(consumer.slot), cx);
                self.consumer_stats(consumer)
            }
            ConsumerOp::NackAll => {
                subs.nack_all(consumer, pelton_flow::Received::ALL, cx);
                self.consumer_stats(consumer)
            }
        }
    }

    fn execute_shard(&mut self, id: RequestId, op: ShardOp) -> Response {
        let cx = &mut self.cx;
        let reply = match op {
            ShardOp::SetDispatchRate(rate)
                if self.options.durable && !self.metadata.has_engine_rate(rate) =>
            {
                let write = self.metadata.put_engine_rate(id, rate);
                cx.effects.push_back(write);
                return Ok(None);
            }
            ShardOp::SetDispatchRate(rate) => return self.apply(id, Change::DispatchRate(rate)),
            ShardOp::SetUnackedLimit { messages } => {
                self.unacked_limit.set_limit(messages, &mut self.subs, cx);
                Reply::Done
            }
            ShardOp::Sleep { until_ns } => {
                cx.scheduler.timers.insert(Timer::Reply(id), until_ns);
                return Ok(None);
            }
            ShardOp::DeadLetter(letters) => return self.receive_letters(id, letters),
            ShardOp::DeleteRecords(keys) => {
                let write =
                    (self.metadata).write(id, ENGINE_NAME, removals(keys), Change::DeleteRecords);
                cx.effects.push_back(write);
                return Ok(None);
            }
            ShardOp::BeginCopy(head) => return self.begin_import(id, head),
            ShardOp::EndCopy(copy, end) => return self.end_import(id, copy, *end),
            ShardOp::Stats => {
                self.catch_up_all(Needs::Deliveries);
                Reply::Stats(Box::new(self.stats()))
            }
            ShardOp::StatsPage { after, is_scrape } => {
                let needs = match is_scrape {
                    true => Needs::Counts,
                    false => Needs::Deliveries,
                };
                self.catch_up_page(&after, needs);
                Reply::StatsPage(Box::new(self.stats_page(&after)))
            }
            ShardOp::StorageStats => {
                Reply::StorageStats(Box::new(StorageStats::of(&cx.log.stats())))
            }
            ShardOp::MemoryPage { after } => Reply::MemoryPage(self.memory_page(&after)),
            ShardOp::NamesPage { after } => Reply::NamesPage(self.names_page(&after)),
            ShardOp::SummariesPage { after } => Reply::SummariesPage(self.summaries_page(&after)),
            ShardOp::Explain => Reply::Explain(self.explain(None, self.cx.now, |_, _| {})),
            ShardOp::ExplainPage { after } => {
                Reply::ExplainPage(self.explain_page(&after, self.cx.now, |_, _| {}))
            }
        };
        Ok(Some(reply))
    }
}
