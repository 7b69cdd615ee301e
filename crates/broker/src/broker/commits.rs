//! Requests that wait for the log.

use pelton_storage::{Durability, Log, Ticket};

use crate::api::{
    CopyId, Effect, OpenProducer, Reply, RequestError, RequestId, Resource, Response, TopicRecord,
    durability_before_ack,
};
use crate::context::Ctx;
use crate::ids::SubId;
use crate::metadata::{Change, Metadata};
use crate::subscription::{Start, Subscription, Subscriptions, TopicInfo};
use crate::topic::Topics;

/// A request that continues with `then` once `ticket` has reached `durability`.
#[derive(Debug)]
struct Waiter<T> {
    id: RequestId,
    ticket: Ticket,
    durability: Durability,
    then: T,
}

impl<T> Waiter<T> {
    fn new(id: RequestId, ticket: Ticket, durability: Durability, then: T) -> Self {
        Self {
            id,
            ticket,
            durability,
            then,
        }
    }

    fn is_done(&self, log: &Log) -> bool {
        self.ticket <= log.done_through(self.durability)
    }
}

#[derive(Debug)]
struct PendingSeek {
    sub: SubId,
    name: String,
    start: Start,
}

impl PendingSeek {
    /// Returns the subscription, unless it was deleted.
    fn end<'a>(&self, subs: &'a mut Subscriptions) -> Option<&'a mut Subscription> {
        let sub = subs.get_mut(self.sub)?;
        sub.end_seek();
        Some(sub)
    }
}

/// The waiting requests in order of arrival, so the last of several seeks wins.
#[derive(Debug, Default)]
pub(super) struct CommitWaiters {
    flushes: Vec<Waiter<Reply>>,
    /// Incoming migrations whose packs are being linked, with the topic's name.
    links: Vec<(RequestId, CopyId, String)>,
    /// Incoming migrations, fully copied and waiting for fsync.
    imports: Vec<Waiter<TopicRecord>>,
    seeks: Vec<Waiter<PendingSeek>>,
    /// Admitted producers, whose topics are held.
    opens: Vec<Waiter<OpenProducer>>,
    /// Whether any list may have a waiter. Every turn asks.
    any: bool,
}

impl CommitWaiters {
    #[inline(always)]
    pub(super) fn is_empty(&self) -> bool {
        !self.any
    }

    pub(super) fn has_imports(&self) -> bool {
        !self.imports.is_empty() || !self.links.is_empty()
    }

    /// Replies now if `ticket` is durable, and otherwise once it is.
    pub(super) fn flush(
        &mut self,
        id: RequestId,
        ticket: Ticket,
        durability: Durability,
        reply: Reply,
        cx: &Ctx,
    ) -> Response {
        let waiter = Waiter::new(id, ticket, durability, reply);
        if waiter.is_done(&cx.log) {
            return Ok(Some(waiter.then));
        }
        cx.check_log()?;
        self.any = true;
        self.flushes.push(waiter);
        Ok(None)
    }

    /// Replies once the entries of `topic`, the last of which has `ticket`, are [durable
    /// enough](durability_before_ack) to replace messages of the durability `original`.
    pub(super) fn await_replacements(
        &mut self,
        id: RequestId,
        original: Durability,
        (topic, ticket): (&TopicInfo, Ticket),
        reply: Reply,
        cx: &mut Ctx,
    ) -> Response {
        let durability = durability_before_ack(original, topic.durability);
        let ticket = match durability {
            Durability::Synced => cx.log.sync_soon(topic.slot),
            _ => ticket,
        };
        self.flush(id, ticket, durability, reply, cx)
    }

    /// Replies once the entries of `topic` can replace messages of any durability.
    pub(super) fn await_entries(
        &mut self,
        id: RequestId,
        topic: &TopicInfo,
        reply: Reply,
        cx: &mut Ctx,
    ) -> Response {
        // Only the entries of a memory topic need no sync, and those have no ticket.
        self.await_replacements(
            id,
            Durability::Synced,
            (topic, Ticket::default()),
            reply,
            cx,
        )
    }

    /// Replies once the packs of a copy are linked. Drops the copy if that fails.
    pub(super) fn link(
        &mut self,
        id: RequestId,
        copy: CopyId,
        name: &str,
        cx: &mut Ctx,
    ) -> Response {
        let error = match (cx.log.poll_links(copy.slot), cx.check_log()) {
            (Some(Ok(())), _) => return Ok(Some(Reply::Copy(copy))),
            (None, Ok(())) => {
                self.any = true;
                self.links.push((id, copy, name.to_owned()));
                return Ok(None);
            }
            (None, Err(error)) => error,
            (Some(Err(error)), _) => RequestError::Metadata {
                name: name.to_owned(),
                error: error.to_string(),
            },
        };
        cx.log.drop_topic(copy.slot);
        Err(error)
    }

    /// Stores `record` once the copy that it names is synced.
    pub(super) fn import(&mut self, id: RequestId, ticket: Ticket, record: TopicRecord) {
        self.any = true;
        self.imports
            .push(Waiter::new(id, ticket, Durability::Synced, record));
    }

    pub(super) fn open(
        &mut self,
        id: RequestId,
        ticket: Ticket,
        durability: Durability,
        request: OpenProducer,
    ) {
        self.any = true;
        self.opens
            .push(Waiter::new(id, ticket, durability, request));
    }

    /// Removes an open whose commit is durable, or never will be. Returns `None` while the log is creating its
    /// first segment.
    pub(super) fn pop_open(&mut self, cx: &Ctx) -> Option<(RequestId, OpenProducer)> {
        if self.opens.is_empty() || cx.log.awaits_first_segment() {
            return None;
        }
        let mut due = (self.opens).extract_if(.., |it| it.is_done(&cx.log) || cx.is_poisoned());
        due.next().map(|it| (it.id, it.then))
    }

    /// Logs a seek, and moves the cursor once the record is durable.
    pub(super) fn seek(
        &mut self,
        id: RequestId,
        sub: &mut Subscription,
        start: Start,
        cx: &mut Ctx,
    ) {
        let ticket = sub.begin_seek(&start, cx);
        let info = sub.info();
        let seek = PendingSeek {
            sub: info.id,
            name: info.name.to_string(),
            start,
        };
        self.any = true;
        // A power cut must not undo a seek that has returned, even on a topic whose acks it can undo.
        let durability = match info.topic.durability {
            Durability::Written => Durability::Synced,
            other => other,
        };
        self.seeks.push(Waiter::new(id, ticket, durability, seek));
        cx.log.commit_soon();
    }

    /// Continues the requests whose commit is durable.
    #[inline(never)]
    pub(super) fn resume_durable(
        &mut self,
        metadata: &mut Metadata,
        topics: &mut Topics,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        for Waiter { id, then, .. } in self.flushes.extract_if(.., |it| it.is_done(&cx.log)) {
            let reply = Ok(then);
            cx.effects.push_back(Effect::Reply { id, reply });
        }
        for (id, copy, name) in std::mem::take(&mut self.links) {
            let response = self.link(id, copy, &name, cx);
            cx.respond(id, response);
        }
        for import in std::mem::take(&mut self.imports) {
            let (id, record) = (import.id, &import.then);
            if import.is_done(&cx.log) {
                cx.effects
                    .push_back(metadata.put_topic(id, record, Change::FinishImport));
            } else if let Err(error) = cx.check_log() {
                cx.respond(id, Err(error));
            } else if cx.log.stats().disk_full > 0 {
                // The topic is unavailable while this waits, and space may never be freed.
                let why = "cannot be copied: no room on the disk";
                cx.respond(
                    id,
                    Err(RequestError::not_possible(
                        Resource::Topic,
                        &record.name,
                        why,
                    )),
                );
            } else {
                self.imports.push(import);
            }
        }
        self.finish_seeks(topics, subs, cx);
        self.any =
            self.has_imports() || self.flushes.len() + self.seeks.len() + self.opens.len() > 0;
    }

    fn finish_seeks(&mut self, topics: &mut Topics, subs: &mut Subscriptions, cx: &mut Ctx) {
        let done = self.seeks.extract_if(.., |seek| seek.is_done(&cx.log));
        for Waiter { id, then: seek, .. } in done.collect::<Vec<_>>() {
            let Some(topic) = seek.end(subs).map(|sub| sub.info().topic.id) else {
                cx.respond(
                    id,
                    Err(RequestError::not_found(Resource::Subscription, seek.name)),
                );
                continue;
            };
            if topics[topic].is_stored() {
                // A mapped tail may have opened meanwhile, with credit for the present backlog.
                topics[topic].close_tail(subs, cx);
            }
            topics[topic].move_cursor(seek.sub, seek.start, subs, cx);
            cx.respond(id, Ok(Some(Reply::Done)));
        }
    }

    /// Fails the seeks and flushes after the log was poisoned. Cursors stay where they were.
    pub(super) fn fail(
        &mut self,
        error: &RequestError,
        topics: &mut Topics,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        self.finish_seeks(topics, subs, cx);
        for seek in self.seeks.drain(..) {
            if let Some(sub) = seek.then.end(subs) {
                topics[sub.info().topic.id].schedule_trim(cx);
                sub.schedule(cx);
            }
            cx.respond(seek.id, Err(error.clone()));
        }
        for flush in self.flushes.drain(..) {
            cx.respond(flush.id, Err(error.clone()));
        }
    }
}
