//! Requests that have to read entry bodies or index pages before they can be executed.
//!
//! Producers' clocks may be skewed in any way, so a seek by their time scans the topic in log
//! order, a bounded number of entries per turn, and then continues as a seek by position. The topic
//! is served meanwhile; only later seeks of the same subscription wait.

use std::collections::VecDeque;

use pelton_storage::{Fetch, Log, Place};

use crate::api::{
    Address, EntryFormat, InitialPosition, Lookup, Request, RequestError, RequestId, Resource,
    SeekTo, SkipTo, SubscriptionOp, TopicId,
};
use crate::context::Ctx;
use crate::subscription::{Start, Subscriptions};
use crate::topic::{Topic, Topics};

/// Entries that all scans together look at in one turn.
pub(crate) const STEPS_PER_TURN: u32 = 512;
const READ_AHEAD_BYTES: u64 = 1 << 20;

/// The scans of one shard.
#[derive(Debug, Default)]
pub(crate) struct Scans {
    format: EntryFormat,
    runnable: VecDeque<Scan>,
    /// Waiting for a read or a read buffer.
    blocked: VecDeque<Scan>,
}

#[derive(Debug)]
struct Scan {
    id: RequestId,
    request: Request,
    topic: TopicId,
    goal: Goal,
    /// The ordinal to look at next.
    next: u64,
    /// The scan starts once continuous compaction has reached this ordinal.
    view_end: Option<u64>,
    /// Later seeks of the same subscription, in order.
    followers: Vec<(RequestId, Request)>,
}

#[derive(Clone, Copy, Debug)]
enum Goal {
    /// Finds the first entry published at or after this Unix millisecond.
    PublishedSince(u64),
    /// Loads the index pages that the request refers to.
    LoadPages,
    /// Loads the entry that the scan starts at.
    LoadEntry,
}

enum Progress {
    Runnable,
    Blocked,
    Done,
}

impl Scans {
    pub(crate) fn new(format: EntryFormat) -> Self {
        Self {
            format,
            ..Self::default()
        }
    }

    #[inline]
    pub(crate) fn is_runnable(&self) -> bool {
        !self.runnable.is_empty()
    }

    /// Retries the blocked scans in the next turn.
    #[inline]
    pub(crate) fn wake(&mut self) {
        while let Some(scan) = self.blocked.pop_front() {
            self.runnable.push_back(scan);
        }
    }

    pub(crate) fn is_scanning(&self, topic: TopicId) -> bool {
        (self.runnable.iter().chain(&self.blocked)).any(|scan| scan.topic == topic)
    }

    /// The scan that `request` must not overtake.
    fn ahead_of(&mut self, request: &Request) -> Option<&mut Scan> {
        let mut scans = self.runnable.iter_mut().chain(&mut self.blocked);
        if let Request::Subscription(.., SubscriptionOp::CancelSubscribe(token)) = *request {
            return scans
                .find(|it| matches!(&it.request, Request::Subscribe(it) if it.token == token));
        }
        let sought = sought_subscription(request)?;
        scans.find(|scan| sought_subscription(&scan.request) == Some(sought))
    }

    /// Takes a request that depends on a scan. Returns any other request.
    pub(crate) fn defer(
        &mut self,
        id: RequestId,
        mut request: Request,
        topics: &Topics,
        subs: &Subscriptions,
        log: &Log,
    ) -> Option<Request> {
        if let Some(scan) = self.ahead_of(&request) {
            scan.followers.push((id, request));
            return None;
        }
        let Address::Topic(topic) = request.address() else {
            return Some(request);
        };
        let found = topics.find(topic).ok();
        let view_end = found.and_then(|it| {
            let end = it.info().receipted_end(log);
            let view = it
                .view(subs)
                .filter(|_| it.is_view_read_by(&request, subs))?;
            view.is_compacting_to(end).then_some(end)
        });
        let goal = found.and_then(|it| self.goal_of(&mut request, it, subs, log));
        let Some((goal, next)) = goal.or(view_end.map(|_| (Goal::LoadPages, 0))) else {
            return Some(request);
        };
        self.runnable.push_back(Scan {
            id,
            request,
            topic,
            goal,
            next,
            view_end,
            followers: Vec::new(),
        });
        None
    }

    /// Returns the scan that a request needs, and the ordinal at which it starts.
    fn goal_of(
        &self,
        request: &mut Request,
        topic: &Topic,
        subs: &Subscriptions,
        log: &Log,
    ) -> Option<(Goal, u64)> {
        if let Some(&mut InitialPosition::Since(ms)) = start_mut(request)
            && self.format.publish_time.is_some()
        {
            return Some((Goal::PublishedSince(ms), 0));
        }
        if let Some(Lookup::Unacked {
            subscription,
            from,
            key_hash,
        }) = request.handling().lookup
        {
            let view = subs[topic.find_sub(subscription, subs)?].as_view();
            let next = view.of_key(key_hash).first_to_read(from, log);
            return Some((Goal::LoadEntry, next));
        }
        Some((Goal::LoadPages, missing_page(request, topic, subs, log)?))
    }

    /// Advances the scans round robin, until one finishes or `steps` are used up.
    pub(crate) fn poll(
        &mut self,
        steps: &mut u32,
        topics: &mut Topics,
        subs: &Subscriptions,
        log: &mut Log,
    ) -> Option<Scanned> {
        while *steps > 0 {
            let mut scan = self.runnable.pop_front()?;
            let progress = loop {
                *steps -= 1;
                let topic = topics.find_mut(scan.topic);
                match topic.and_then(|topic| scan.step(self.format, topic, subs, log)) {
                    Ok(Progress::Runnable) if *steps > 0 => {}
                    progress => break progress,
                }
            };
            match progress {
                Ok(Progress::Runnable) => self.runnable.push_back(scan),
                Ok(Progress::Blocked) => self.blocked.push_back(scan),
                Ok(Progress::Done) | Err(_) => {
                    return Some(Scanned {
                        id: scan.id,
                        request: progress.map(|_| scan.request),
                        followers: scan.followers,
                    });
                }
            }
        }
        None
    }

    /// Refuses the deferred requests at shutdown: nothing may be appended once the log is closed.
    pub(crate) fn cancel(&mut self, cx: &mut Ctx) {
        self.fail(|_| true, &RequestError::ShuttingDown, cx);
    }

    /// Refuses the deferred requests of a topic that is being deleted.
    pub(crate) fn cancel_topic(&mut self, topic: &Topic, cx: &mut Ctx) {
        let error = RequestError::not_found(Resource::Topic, &*topic.info().name);
        self.fail(|scan| scan.topic == topic.info().id, &error, cx);
    }

    fn fail(&mut self, selects: impl Fn(&Scan) -> bool, error: &RequestError, cx: &mut Ctx) {
        for queue in [&mut self.runnable, &mut self.blocked] {
            for scan in queue.iter().filter(|scan| selects(scan)) {
                cx.respond(scan.id, Err(error.clone()));
                for &(id, _) in &scan.followers {
                    cx.respond(id, Err(error.clone()));
                }
            }
            queue.retain(|scan| !selects(scan));
        }
    }
}

/// A request whose scan has finished, and the requests that waited behind it.
pub(crate) struct Scanned {
    pub(crate) id: RequestId,
    pub(crate) request: Result<Request, RequestError>,
    pub(crate) followers: Vec<(RequestId, Request)>,
}

impl Scan {
    fn step(
        &mut self,
        format: EntryFormat,
        topic: &mut Topic,
        subs: &Subscriptions,
        log: &mut Log,
    ) -> Result<Progress, RequestError> {
        let slot = topic.info().slot;
        if let Some(end) = self.view_end {
            if topic.is_view_behind(end, subs, log) {
                return Ok(Progress::Blocked);
            }
            topic.check_view_reached(end, subs, log)?;
        }
        let since_ms = match self.goal {
            Goal::PublishedSince(since_ms) => since_ms,
            Goal::LoadEntry => return load_entry(topic, self.next, log),
            Goal::LoadPages => {
                return match missing_page(&self.request, topic, subs, log) {
                    None => Ok(Progress::Done),
                    Some(ordinal) => match log.load_page(slot, ordinal, true) {
                        Fetch::NotNeeded => Err(read_failed(topic, ordinal, log)),
                        _ => Ok(Progress::Blocked),
                    },
                };
            }
        };
        let progress = self.step_by_time(since_ms, format, topic, log)?;
        let since = InitialPosition::Since(since_ms).into();
        let has_gap = || topic.check_start(&since, subs, log).is_err();
        if matches!(progress, Progress::Done)
            && (sought_subscription(&self.request).is_some() && self.next <= log.first(slot)
                || has_gap())
            && self.next == log.first_published_since(slot, since_ms)
        {
            // The time leads to the same entry, and tells the request whether there is a gap.
            return Ok(progress);
        }
        if let (Progress::Done, Some(start)) = (&progress, start_mut(&mut self.request)) {
            // Not `Latest` at the end: entries may arrive while the request waits for a metadata
            // write.
            let position = log.position(slot, self.next).or_else(|| {
                let last = log.position_before(slot, self.next)?;
                Some(last.nth(1))
            });
            *start = position.map_or(InitialPosition::Earliest, InitialPosition::At);
        }
        Ok(progress)
    }

    fn step_by_time(
        &mut self,
        since_ms: u64,
        format: EntryFormat,
        topic: &mut Topic,
        log: &mut Log,
    ) -> Result<Progress, RequestError> {
        let (slot, index) = (topic.info().slot, topic.time_index());
        let ordinal = self.next.max(log.first(slot));
        // Packs have their own bounds.
        let indexed_from = log.first(slot).max(log.holes_end(slot));
        index.trim(indexed_from);
        self.next = match ordinal < indexed_from {
            true => log.skip_produced_before(slot, ordinal, since_ms),
            false => index.skip(ordinal, since_ms),
        };
        if self.next >= log.ready_end(slot) {
            return Ok(Progress::Done);
        }
        if self.next > ordinal {
            return Ok(Progress::Runnable);
        }
        let publish_time = format.publish_time;
        let produced_ms = match log.locate(slot, ordinal) {
            Place::Memory(block, at) => publish_time.and_then(|read| read(block.body(at))),
            Place::Damaged | Place::Absent => None,
            Place::OnDisk | Place::Reading => {
                log.fetch(slot, ordinal, 1, READ_AHEAD_BYTES);
                return Ok(Progress::Blocked);
            }
            Place::Backoff => return Err(read_failed(topic, ordinal, log)),
        };
        // Damaged entries and those of the library have only the time at which they were stored.
        let stored_ms = || log.publish_ms(slot, ordinal).unwrap_or(0);
        let publish_ms = produced_ms.unwrap_or_else(stored_ms);
        index.record(ordinal, publish_ms);
        if publish_ms >= since_ms {
            return Ok(Progress::Done);
        }
        self.next += 1;
        Ok(Progress::Runnable)
    }
}

fn load_entry(topic: &Topic, ordinal: u64, log: &mut Log) -> Result<Progress, RequestError> {
    let slot = topic.info().slot;
    if ordinal >= log.ready_end(slot) {
        return Ok(Progress::Done);
    }
    match log.locate(slot, ordinal) {
        Place::Memory(..) | Place::Damaged | Place::Absent => Ok(Progress::Done),
        Place::OnDisk | Place::Reading => {
            log.fetch(slot, ordinal, 1, READ_AHEAD_BYTES);
            Ok(Progress::Blocked)
        }
        Place::Backoff => Err(read_failed(topic, ordinal, log)),
    }
}

fn read_failed(topic: &Topic, ordinal: u64, log: &Log) -> RequestError {
    let failure = log.read_failure(topic.info().slot, ordinal);
    RequestError::ReadFailed {
        topic: topic.info().name.to_string(),
        error: failure.map(|it| it.error.clone()).unwrap_or_default(),
    }
}

/// Returns an entry whose index page the request needs and that is not loaded.
fn missing_page(request: &Request, topic: &Topic, subs: &Subscriptions, log: &Log) -> Option<u64> {
    let slot = topic.info().slot;
    if log.unpacked_start(slot) <= log.first(slot) {
        return None;
    }
    let missing = |ordinal| {
        let ordinal = log.live_from(slot, ordinal).start;
        log.unloaded(slot, ordinal).map(|_| ordinal)
    };
    match request.handling().lookup? {
        Lookup::Start {
            initial,
            unless_exists,
        } => {
            let exists = unless_exists.is_some_and(|name| topic.find_sub(name, subs).is_some());
            if exists || initial == InitialPosition::Earliest {
                return None;
            }
            missing(topic.initial_ordinal(initial, log))
        }
        Lookup::Seek(to) => missing(match *to {
            SeekTo::Start(_) => Start::resolve(log, slot, to).ordinal(),
            SeekTo::Message { position, .. } | SeekTo::Part { position, .. } => {
                log.ordinal_at_or_after(slot, position)
            }
        }),
        Lookup::Skip {
            subscription,
            to,
            after,
        } => {
            let cursor = subs[topic.find_sub(subscription, subs)?].cursor();
            let start = cursor.unacked_after(after, slot, log);
            missing(start).or_else(|| match to {
                SkipTo::Through(last) => missing(log.ordinal_after(slot, last)),
                SkipTo::PublishedAt { unix_ms } => {
                    missing(log.first_published_since(slot, unix_ms))
                }
                SkipTo::End | SkipTo::Messages(_) => None,
            })
        }
        Lookup::Backlog { subscription, from } => {
            let view = subs[topic.find_sub(subscription, subs)?].as_view();
            missing(view.next_kept(from, log))
        }
        Lookup::Last(subscription) => missing(
            match topic.view_of(topic.find_sub(subscription, subs)?, subs) {
                Some(view) => view.as_view().last_kept(log.ready_end(slot))?,
                None => log.live_before(slot, log.ready_end(slot))?,
            },
        ),
        // A whole entry can be acked without its page.
        Lookup::Acks(entries) => entries
            .iter()
            .filter(|(_, unacked)| unacked.iter().any(|&it| it != 0))
            .find_map(|(position, _)| missing(log.ordinal(slot, *position)?)),
        Lookup::Unacked { .. } => None,
    }
}

/// Returns the position that a scan by time replaces with its result.
fn start_mut(request: &mut Request) -> Option<&mut InitialPosition> {
    match request {
        Request::Subscribe(request) => Some(&mut request.initial),
        Request::Subscription(
            _,
            _,
            SubscriptionOp::Create(start)
            | SubscriptionOp::CreateWithin(start, _)
            | SubscriptionOp::Seek(SeekTo::Start(start), _),
        ) => Some(start),
        _ => None,
    }
}

fn sought_subscription(request: &Request) -> Option<(TopicId, &str)> {
    match request {
        Request::Subscription(topic, name, SubscriptionOp::Seek(..)) => Some((*topic, name)),
        _ => None,
    }
}
