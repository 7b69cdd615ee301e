//! Handles control requests and completes them with the broker's replies.

use std::sync::atomic::Ordering;

use pelton_broker::storage::Encoding;
use pelton_broker::{
    Broker, BrokerStats, ConsumerOp, DetachedTopic, Explanation, Now, Paged, Reason, Reply,
    Request, RequestError, RequestId, Resource, ShardOp, TopicId, TopicOp, Why,
};
use pelton_metrics::{Counter, ShardMetrics};

use crate::endpoint::producer_port::ProducerKind;
use crate::event_loop::requests::{Pending, PortChange};
use crate::mesh::message::Redirected;
use crate::migration::locations::Location;
use crate::port::memory::MemoryStats;
use crate::port::{Control, PORTS_MAX, Ports, ReplyTo, RequestResult, ShardStats, Stamped};
use crate::turn::Shard;

/// The topics to explain.
#[derive(Clone, Copy)]
enum Selection<'a> {
    /// One topic, or all.
    Topic(Option<TopicId>),
    Page {
        after: &'a str,
    },
}

impl Shard {
    pub(super) fn on_control(&mut self, mut item: Stamped, now: Now) {
        let waited_ns = now.mono_ns.saturating_sub(item.pushed_ns);
        let metrics = self.observer.metrics();
        match item.fenced {
            true => metrics.fenced_wait.record(waited_ns),
            false => metrics.control_wait.record(waited_ns),
        }
        self.respell_control(&mut item.control);
        match self.migrations.locations().of_control(&item.control) {
            Location::Local => self.handle_control(item, now),
            location => self.migrations.redirect(
                Redirected::Control(Box::new(item)),
                location,
                &mut self.outbox,
            ),
        }
    }

    /// Handles a control item that no migration redirects.
    pub(super) fn handle_control(&mut self, item: Stamped, now: Now) {
        if let Some(owner) = self.remote_owner(&item.control) {
            self.outbox.send_control(owner, item);
            return;
        }
        let Some(item) = self.wait_for_close(item, now) else {
            return;
        };
        match item.control {
            Control::Request {
                request,
                ports,
                reply,
            } => {
                let closes = matches!(request, Request::CloseProducer { .. });
                self.on_request(request, ports, reply, now);
                if closes {
                    self.retry_after_close(now);
                }
            }
            Control::Load {
                round,
                closes_idle_memory,
                reply,
            } => {
                self.observer
                    .sample_load(now.mono_ns, self.inbox.data_depth());
                self.broker.reconcile_awake_tails(now);
                let (topics, has_memory_messages) = self.broker.take_loads(closes_idle_memory);
                let mut load = self.observer.take_load(self.shared.index, round, topics);
                load.has_memory_messages = has_memory_messages;
                reply.send(load);
            }
            Control::Memory(reply) => {
                self.broker.reconcile_tails(now);
                let handles = self.inbox.producers().memory_bytes() + self.consumers.memory_bytes();
                reply.send(MemoryStats::first_page(
                    self.shared.index,
                    &self.shared.memory,
                    &mut self.broker,
                    (handles as u64, self.reservations.spare_slots().bytes()),
                ));
            }
            Control::Trace { spare, reply } => {
                let recorder = self.observer.recorder();
                let spans = recorder.map(|it| it.copy_into(spare, now.mono_ns));
                reply.send(spans.map(|spans| {
                    // Lessees may have acked without notice.
                    self.broker.reconcile_tails(now);
                    (spans, self.broker.watch_slow_messages(now.mono_ns))
                }));
            }
            Control::Hot { topic, hot } => {
                self.broker.set_hot(&topic, hot);
                self.observer.record_hot_topic(topic);
            }
            Control::InstallFrontend { factory, reply } => {
                let result = self.frontend.install(factory, &self.parker);
                reply.send(result.inspect(|()| self.shared.monitor.set_listener_lost(false)));
            }
            Control::Move(request) => self.migrations.request(request, item.pushed_ns),
            // Dropping the step tells the backup that the engine is stopping.
            Control::Backup(_) if self.shutdown.is_some() => {}
            Control::Backup(step) => self.advance_backup(step, now),
            Control::Barrier(barrier) => {
                let (migrations, mut cx) = self.split_migrations(now);
                migrations.on_barrier(&mut cx, barrier);
            }
            Control::Stats {
                spare,
                is_scrape,
                reply,
            } => {
                let after = String::new();
                let request = Request::Shard(ShardOp::StatsPage { after, is_scrape });
                let pending = Pending::Stats { spare, reply };
                self.requests
                    .submit(&mut self.broker, request, pending, now);
            }
        }
    }

    /// Returns the owner of the topic that `control` names, if that is another shard.
    fn remote_owner(&self, control: &Control) -> Option<u32> {
        let name = match control {
            Control::Request {
                request: request @ Request::Named(name, _),
                ..
            } if request.handling().name_change.is_some() => name,
            Control::Move(args) => &args.topic,
            _ => return None,
        };
        let owner = self.routes.shard_of(name);
        (owner != self.shared.index).then_some(owner)
    }

    fn on_request(
        &mut self,
        mut request: Request,
        ports: Ports,
        reply: ReplyTo<RequestResult>,
        now: Now,
    ) {
        if request.handling().opens && self.shutdown.is_some() {
            return; // Dropping the reply tells the caller that the engine is stopping.
        }
        let topic = match self.take_name(&request) {
            Ok(topic) => topic,
            Err(error) => return reply.send(Err(error)),
        };
        self.migrations.locations().localize(&mut request);
        ports.set_home(self.shared.index);
        if let Request::Topic(_, TopicOp::AddWriter(writer)) = &request
            && let Some(writer) = writer.upgrade()
        {
            writer.unseen.count_in(&self.unseen_failures);
        }
        let change = match (&mut request, ports) {
            (Request::OpenProducer(args), ports) => {
                let kind = ProducerKind {
                    is_durable: self.broker.is_stored(args.topic),
                    is_forwarder: args.stop_on.is_forwarder(),
                };
                let producers = self.inbox.producers_mut();
                let slot = match ports {
                    Ports::Producer { ring, signal } => {
                        let topic = self.broker.topic_name(args.topic).unwrap_or_default();
                        signal
                            .wait_queue
                            .get_or_init(|| self.reservations.queue(topic, args.passes_quota));
                        ring.set_depot(self.reservations.spare_slots().clone());
                        (signal.passes_quota).store(args.passes_quota, Ordering::Relaxed);
                        // A client is sent each failure, and a forwarder's input stays unacked.
                        if args.encoding == Encoding::Native && !kind.is_forwarder {
                            signal.unseen.count_in(&self.unseen_failures);
                        }
                        if args.encoding == Encoding::Native
                            && let Some(tail) = self.broker.share_tail(args.topic)
                        {
                            signal.tail.get_or_init(|| tail);
                        }
                        producers.open(ring, signal, kind)
                    }
                    _ => None,
                };
                let Some(slot) = slot else {
                    return reply.send(Err(slots_exhausted(Resource::Producer)));
                };
                args.slot = slot;
                PortChange::OpenProducer { slot }
            }
            (Request::Subscribe(args), ports) => {
                let Some(slot) = self.consumers.open(ports) else {
                    return reply.send(Err(slots_exhausted(Resource::Consumer)));
                };
                args.slot = slot;
                if let Some(handler) = self.consumers.handler(slot) {
                    handler.bind(&self.shared, slot);
                }
                self.migrations.reuse_consumer_slot(slot);
                self.inbox.set_consumer_slots(self.consumers.slot_bound());
                PortChange::OpenConsumer { slot }
            }
            (Request::Topic(topic, TopicOp::Explain), _) => {
                let all = self.explain(Selection::Topic(Some(*topic)), now).content;
                return reply.send(Ok(Reply::Explain(all)));
            }
            (Request::Shard(ShardOp::Explain), _) => {
                let all = self.explain(Selection::Topic(None), now).content;
                return reply.send(Ok(Reply::Explain(all)));
            }
            (Request::Shard(ShardOp::ExplainPage { after }), _) => {
                let page = self.explain(Selection::Page { after }, now);
                // Pages exist to keep turns short. If the reply went out at once, the request for
                // the next page could arrive while this turn is still taking its input.
                let page = Reply::ExplainPage(page);
                return self.requests.reply_as_effect(&mut self.broker, reply, page);
            }
            (Request::CloseProducer { producer }, _) => PortChange::CloseProducer(*producer),
            (Request::Consumer(consumer, ConsumerOp::Close), _) => {
                self.consumers.prepare_close(*consumer);
                PortChange::CloseConsumer(*consumer)
            }
            _ => PortChange::None,
        };
        self.requests.submit(
            &mut self.broker,
            request,
            Pending::Request {
                reply,
                change,
                topic,
            },
            now,
        );
    }

    pub(super) fn on_reply(&mut self, id: RequestId, mut result: RequestResult, now: Now) {
        let locations = self.migrations.locations();
        match &mut result {
            Ok(Reply::Topic(topic)) => *topic = locations.global_id(*topic),
            Ok(Reply::Found(found)) => found.id = locations.global_id(found.id),
            Ok(Reply::SummariesPage(page)) => {
                let detached = self.migrations.outgoing().detached();
                page.content.extend(detached.map(DetachedTopic::summary));
            }
            _ => {}
        }
        match self.requests.remove(id) {
            Some(Pending::Request {
                reply,
                change,
                topic,
            }) => {
                self.update_name(topic);
                change.apply(&result, self.inbox.producers_mut(), &mut self.consumers);
                reply.send(result);
            }
            Some(Pending::Stats { spare, reply }) => {
                if let Ok(Reply::StatsPage(page)) = result {
                    let Paged { content, next } = *page;
                    let content = self.take_stats(spare, content, now);
                    reply.send(Paged { content, next });
                }
            }
            Some(Pending::DeadLetter {
                origin,
                token,
                topic,
            }) => {
                self.update_name(topic);
                let stored = result.map_err(|it| it.to_string()).map(|it| match it {
                    Reply::Letters(count) => count,
                    other => unreachable!("letters were answered with {other:?}"),
                });
                self.outbox.reply_dead_letter(origin, token, stored);
            }
            Some(Pending::Import(peer)) => {
                let (migrations, mut cx) = self.split_migrations(now);
                migrations.on_import_reply(&mut cx, peer, result);
            }
            Some(Pending::Internal) | None => {}
        }
    }

    /// Collects the counters of every part and returns a report.
    fn take_stats(
        &mut self,
        spare: Box<ShardMetrics>,
        broker: BrokerStats,
        now: Now,
    ) -> ShardStats {
        self.observer.collect_broker(&mut self.broker);
        let counters = self.observer.counters();
        self.backend.collect_counters(counters);
        counters.add(Counter::ForcedData, self.inbox.take_forced());
        self.shared.refusals.take(counters);
        self.shared.warnings.take(counters);
        self.inbox.sample_stall(&mut self.observer, now.mono_ns);
        let lanes = self.inbox.levels(now.mono_ns);
        self.observer
            .take_stats(self.shared.index, broker, lanes, spare, now.mono_ns)
    }

    /// Returns the broker's explanations, with shard-level reasons added.
    fn explain(&mut self, selection: Selection<'_>, now: Now) -> Paged<Vec<Explanation>> {
        let lagging = self.lag_reason(now);
        let moving = self.migrations.outgoing().explain(now);
        let shard_reasons = |broker: &Broker, explanations: &mut [Explanation]| {
            for one in explanations.iter_mut() {
                let moving = moving.iter().filter(|(topic, _)| *topic == one.topic);
                one.reasons
                    .extend(moving.map(|(_, reason)| reason).chain(&lagging).cloned());
            }
            self.reservations.explain(broker, explanations);
            broker.explain_stalls(
                explanations,
                |id| self.consumers.stall(id.slot),
                |id| self.cycles.of(id),
            );
        };
        let mut page = match selection {
            Selection::Topic(topic) => Paged {
                content: self.broker.explain(topic, now, shard_reasons),
                next: None,
            },
            Selection::Page { after } => self.broker.explain_page(after, now, shard_reasons),
        };
        for reason in page.content.iter_mut().flat_map(|one| &mut one.reasons) {
            if let (
                Some(id),
                Why::Unwritable {
                    queued_bytes,
                    high_water_mark,
                    ..
                },
            ) = (reason.consumer, &mut reason.why)
            {
                (*queued_bytes, *high_water_mark) = self.consumers.socket_backlog(id.slot).unzip();
            }
        }
        if let (Some(detached), Some((name, reason))) =
            (self.migrations.outgoing().detached(), &moving)
        {
            let is_selected = match selection {
                // A request for the detached topic alone is deferred until it is attached again.
                Selection::Topic(topic) => topic.is_none(),
                Selection::Page { after } => {
                    after < *name && page.next.as_deref().is_none_or(|last| *name <= last)
                }
            };
            if is_selected {
                page.content.extend(detached.explain(reason));
            }
        }
        page
    }

    fn lag_reason(&mut self, now: Now) -> Option<Reason> {
        let turn = self.observer.long_turn_ending_at(now.mono_ns)?;
        let lanes = self.inbox.levels(now.mono_ns);
        let (turn_us, lane_depth) = (turn.took_ns / 1_000, lanes.data as u64 + lanes.entries);
        (lane_depth > 0).then(|| Reason {
            since_unix_ms: now.wall_ms.saturating_sub(turn_us / 1_000),
            consumer: None,
            why: Why::ShardBehind {
                turn_us,
                lane_depth,
            },
        })
    }
}

fn slots_exhausted(what: Resource) -> RequestError {
    let limit = PORTS_MAX;
    RequestError::TooManyHandles { what, limit }
}
