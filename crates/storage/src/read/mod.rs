//! Reads entries from disk and verifies each one before it is served.
//!
//! The disk serves commits first, then the reads that somebody waits for, and then read-ahead.

mod pages;
pub(crate) mod plan;
mod verify;

use std::collections::VecDeque;

use crate::cache::Cache;
use crate::cache::eviction::Need;
use crate::entry::{EntryMeta, TopicSlot};
use crate::event::{Events, Fetch, LogEvent};
use crate::op::{DiskDone, DiskError, DiskOpKind, SegmentId};
use crate::options::Options;
use crate::page::PageBuf;
use crate::queue::{OpId, take_op};
use crate::read::pages::PageReader;
use crate::read::plan::{Demand, ReadPlan};
use crate::segment::Io;
use crate::topic::TopicState;
use crate::topic::reads::Place;
use crate::topic::table::{TopicRef, Topics};

/// Reads in flight per log.
const READS_MAX: usize = 64;
/// A topic's awaited reads in flight. It reads ahead only while it has fewer reads of any kind.
const TOPIC_READS_MAX: usize = 8;
/// The most buffers in the window of one reader.
const WINDOW_BUFFERS_MAX: usize = 256;
/// The size that is assumed for an awaited read which has yet to be planned.
const UNPLANNED_BYTES: u64 = 64 << 10;
/// Attempts at a range that fails or does not verify.
const ATTEMPTS_MAX: u8 = 3;
/// Retries after EINTR or EAGAIN.
const INTERRUPTS_MAX: u8 = 8;

/// A read and its failed attempts by cause.
#[derive(Clone, Copy, Debug)]
struct Request {
    topic: TopicRef,
    plan: ReadPlan,
    is_awaited: bool,
    mismatches: u8,
    /// I/O errors and short reads.
    errors: u8,
    interrupts: u8,
}

impl Request {
    fn new(topic: TopicRef, plan: ReadPlan, is_awaited: bool) -> Request {
        Request {
            topic,
            plan,
            is_awaited,
            mismatches: 0,
            errors: 0,
            interrupts: 0,
        }
    }
}

/// Issues reads and installs their results in the cache.
///
/// Each read in flight holds a read buffer, references its segment and is listed in its topic's read
/// state.
#[derive(Debug, Default)]
pub(crate) struct Fetcher {
    in_flight: Vec<(OpId, Request)>,
    pages: PageReader,
    in_flight_bytes_max: u64,
    read_bytes_max: u64,
    shares_device: bool,
    /// The bytes in flight that read-ahead leaves a commit to wait for. Awaited reads may take twice as many.
    beside_commit_bytes: u64,
    /// A fetch returned `NoBuffer` because no buffer was free, and waits for a `Room` event.
    starved: bool,
    /// A fetch returned `NoBuffer` because too many reads are in flight. It counts as starved only
    /// once one of them completes, or it would be retried in every turn until then.
    throttled: bool,
    /// A fetch returned `TopicBusy`.
    has_busy_topic: bool,
    /// Damaged entries that have not been polled.
    damage: VecDeque<(TopicSlot, SegmentId, u32)>,
    /// Scratch space for the entries of the read being verified.
    metas: Vec<EntryMeta>,
    /// The ordinal of each.
    ordinals: Vec<u64>,
}

impl Fetcher {
    pub(crate) fn new(options: &Options) -> Fetcher {
        Fetcher {
            in_flight_bytes_max: options.reads_in_flight_bytes,
            read_bytes_max: options.read_buffer_bytes.into(),
            shares_device: options.shares_device,
            beside_commit_bytes: u64::MAX,
            ..Fetcher::default()
        }
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.len() + self.pages.in_flight()
    }

    /// Sets the limit for the reads that start while `waiting_bytes` of entries wait for their write.
    ///
    /// A commit queues behind the reads in flight. A large one takes long anyway, and consumers would never
    /// catch up with its producers if they got less of the disk.
    pub(crate) fn give_way(&mut self, waiting_bytes: u64) {
        self.beside_commit_bytes = match waiting_bytes > 0 && self.shares_device {
            true => self.read_bytes_max.max(2 * waiting_bytes),
            false => u64::MAX,
        };
    }

    fn in_flight_bytes(&self) -> u64 {
        self.in_flight
            .iter()
            .map(|it| u64::from(it.1.plan.len))
            .sum()
    }

    fn awaited_bytes_max(&self) -> u64 {
        (self.beside_commit_bytes.saturating_mul(2)).min(self.in_flight_bytes_max)
    }

    /// Returns the bytes in flight and their limit, if the limit is reached.
    pub(crate) fn saturation(&self) -> Option<(u64, u64)> {
        Some((self.in_flight_bytes(), self.awaited_bytes_max())).filter(|(bytes, max)| bytes >= max)
    }

    /// Estimates how many more awaited reads the limits on those in flight allow.
    fn free_places(&self) -> usize {
        let bytes = (self.awaited_bytes_max()).saturating_sub(self.in_flight_bytes());
        let places = READS_MAX.saturating_sub(self.in_flight.len().max(self.pages.in_flight()));
        bytes.div_ceil(UNPLANNED_BYTES).min(places as u64) as usize
    }

    /// Returns how many of `waiting` reads can start with `buffers`, and reports room again for the others.
    pub(crate) fn admit(&mut self, waiting: usize, buffers: usize) -> usize {
        let admitted = waiting.min(buffers).min(self.free_places());
        if admitted < waiting {
            self.refuse();
        }
        admitted
    }

    fn refuse(&mut self) -> Fetch {
        match self.free_places() {
            0 => self.throttled = true,
            _ => self.starved = true,
        }
        Fetch::NoBuffer
    }

    pub(crate) fn is_starved(&self) -> bool {
        self.starved
    }

    /// Returns true once when a refused fetch can be retried.
    #[inline]
    pub(crate) fn poll_room(&mut self, cache: &Cache) -> bool {
        self.starved && cache.expects_read_buffer() && std::mem::take(&mut self.starved)
    }

    pub(crate) fn poll_damage(&mut self) -> Option<(TopicSlot, SegmentId, u32)> {
        self.damage.pop_front()
    }

    /// Starts reading the index page of an entry, and with `ahead` some that follow.
    pub(crate) fn load_page(
        &mut self,
        slot: TopicSlot,
        ordinal: u64,
        ahead: bool,
        topics: &mut Topics,
        io: &mut Io,
    ) -> Fetch {
        let topic = topics.get(slot);
        let Some(topic) = topic.filter(|it| it.index().unloaded(ordinal).is_some()) else {
            return Fetch::NotNeeded;
        };
        match topic.reads().place(ordinal) {
            Place::Reading => Fetch::AlreadyReading,
            Place::Backoff => Fetch::NotNeeded,
            _ if self.pages.has_room() => {
                self.pages.start(slot, ordinal, ahead, topics, io);
                Fetch::Started
            }
            _ => self.refuse(),
        }
    }

    /// Starts reads of a durable topic from `ordinal` on, or of that entry's index page.
    pub(crate) fn fetch(
        &mut self,
        slot: TopicSlot,
        ordinal: u64,
        mut demand: Demand,
        topics: &mut Topics,
        io: &mut Io,
    ) -> Fetch {
        let Some(topic) = topics
            .get(slot)
            .filter(|it| (it.first()..it.written()).contains(&ordinal))
        else {
            return Fetch::NotNeeded;
        };
        if topic.index().unloaded(ordinal).is_some() {
            return self.load_page(slot, ordinal, demand.bytes > 0, topics, io);
        }
        if topic.reads().is_reading(ordinal) {
            return Fetch::AlreadyReading;
        }
        if topic.unread_end(ordinal) == ordinal || topic.index().get(ordinal).is_none() {
            return Fetch::NotNeeded;
        }
        if let Some(limit) = topic.reads().fetch_limit() {
            (demand.entries, demand.bytes) = (demand.entries.clamp(1, limit), 0);
        }
        let (mut next, mut need) = (ordinal, Need::Awaited);
        while let Some(plan) = self.start(slot, next, (demand, &need), topics, io) {
            let index = topics.get_or_default(slot).index();
            next = index.next_live(plan.ordinals().end);
            let passed = u32::try_from(next - plan.first).unwrap_or(u32::MAX);
            demand.entries = demand.entries.saturating_sub(passed);
            demand.bytes = demand.bytes.saturating_sub(plan.len.into());
            if demand.entries == 0 {
                // A read ends with a whole entry, so one of the full size leaves a few bytes.
                if demand.bytes <= u64::from(plan.len / 4) {
                    break;
                }
                need = Need::Ahead(slot, ordinal..next);
            }
        }
        if next > ordinal {
            return Fetch::Started;
        }
        if self.is_busy(topics.reference(slot)) {
            self.has_busy_topic = true;
            return Fetch::TopicBusy;
        }
        self.refuse()
    }

    /// Starts full-size reads until about `bytes` from `ordinal` on are cached or being read, and returns
    /// the end of those entries. Does nothing while the topic's reads are failing.
    pub(crate) fn read_ahead(
        &mut self,
        slot: TopicSlot,
        ordinal: u64,
        bytes: u64,
        topics: &mut Topics,
        io: &mut Io,
    ) -> u64 {
        let demand = Demand {
            entries: 1,
            bytes: self.read_bytes_max,
        };
        let (mut next, mut covered) = (ordinal, 0);
        for _ in 0..WINDOW_BUFFERS_MAX {
            let topic = topics.get(slot);
            let Some(topic) = topic.filter(|it| it.reads().fetch_limit().is_none()) else {
                return next;
            };
            if covered + demand.bytes > bytes {
                break;
            }
            let (index, need) = (topic.index(), Need::Ahead(slot, ordinal..next));
            // A buffer counts as full, and one that is larger holds a single entry. But a keyed pool takes
            // lone jobs from further on, which must not shorten its window.
            let (end, len) = match topic.fetched_end(next) {
                Some(end) if end == next + 1 => {
                    let len = index.get(next).map_or(0, |it| u64::from(it.bytes));
                    (
                        end,
                        if len < demand.bytes / 8 {
                            len
                        } else {
                            len.max(demand.bytes)
                        },
                    )
                }
                Some(end) => (end, demand.bytes),
                None => match self.start(slot, next, (demand, &need), topics, io) {
                    Some(plan) => (plan.ordinals().end, demand.bytes.max(plan.len.into())),
                    None => break,
                },
            };
            (next, covered) = (end, covered + len);
        }
        if self.pages.has_room() {
            self.load_page(slot, next, true, topics, io);
        }
        next
    }

    /// Returns whether a topic has its share of the awaited reads.
    fn is_busy(&self, topic: TopicRef) -> bool {
        let requests = self.in_flight.iter().map(|it| &it.1);
        (requests.filter(|it| it.is_awaited && it.topic == topic)).count() >= TOPIC_READS_MAX
    }

    /// Returns whether the limits on reads in flight allow another one of `topic`.
    fn may_start(&self, reference: TopicRef, topic: &TopicState, need: &Need) -> bool {
        let has_place = match need {
            Need::Awaited => self.in_flight.len() < READS_MAX && !self.is_busy(reference),
            Need::Ahead(..) => {
                !(self.starved || self.throttled)
                    && self.in_flight.len() < READS_MAX / 2
                    && topic.reads().in_flight() < TOPIC_READS_MAX
                    // The small reads of others must not stop it.
                    && self.in_flight_bytes() + self.read_bytes_max / 2 < self.beside_commit_bytes
            }
        };
        has_place && self.saturation().is_none()
    }

    /// Starts one read from `ordinal` on, if there is anything to read and the limits allow it.
    fn start(
        &mut self,
        slot: TopicSlot,
        ordinal: u64,
        (demand, need): (Demand, &Need),
        topics: &mut Topics,
        io: &mut Io,
    ) -> Option<ReadPlan> {
        let topic = topics
            .get(slot)
            .filter(|it| self.may_start(topics.reference(slot), it, need))?;
        let unread = ordinal..topic.unread_end(ordinal);
        let plan = ReadPlan::new(topic.index(), unread, demand, self.read_bytes_max)?;
        let buffer = topics.take_read_buffer(plan.len as usize, need, io.now_ns)?;
        topics
            .get_or_default(slot)
            .reads_mut()
            .begin(plan.ordinals(), plan.entries);
        let request = Request::new(topics.reference(slot), plan, *need == Need::Awaited);
        self.submit(request, buffer, io);
        Some(plan)
    }

    pub(crate) fn on_done(
        &mut self,
        done: DiskDone,
        topics: &mut Topics,
        io: &mut Io,
        events: &mut Events,
    ) {
        self.starved |= std::mem::take(&mut self.throttled);
        if self.pages.awaits(&done) {
            let damage = self.pages.on_done(done, topics, io, events);
            self.damage.extend(damage);
        } else if let Some(request) = take_op(&mut self.in_flight, OpId(done.id)) {
            self.complete(request, done, topics, io, events);
            // Only now, because a retry must not reference a pack that was consumed meanwhile.
            io.segments.end_read(request.plan.segment);
        }
        // After `Fetched`, or a reader from the line could take the new buffer before it is used.
        if std::mem::take(&mut self.has_busy_topic) {
            events.push_back(LogEvent::Room);
        }
    }

    fn complete(
        &mut self,
        mut request: Request,
        done: DiskDone,
        topics: &mut Topics,
        io: &mut Io,
        events: &mut Events,
    ) {
        let (slot, plan) = (request.topic.slot(), request.plan);
        if let Some(topic) = topics.resolve(request.topic) {
            topic.reads_mut().end(plan.ordinals());
        }
        let Some(buffer) = done.buffer else {
            topics.cache_mut().pool_mut().lose_read();
            return events.push_back(LogEvent::Fetched(slot));
        };
        let Some(topic) = topics.resolve(request.topic) else {
            return topics.cache_mut().pool_mut().put_read(buffer);
        };
        let read = match done.result.as_ref().map_err(|error| error.errno) {
            Ok(&read) => read.min(buffer.len()),
            Err(DiskError::EINTR | DiskError::EAGAIN) if request.interrupts < INTERRUPTS_MAX => {
                request.interrupts += 1;
                return self.retry(request, buffer, topic, io);
            }
            Err(_) => 0,
        };
        let intact = self.verify(topic, &plan, &buffer.as_slice()[..read]);
        let unused = if !intact && !verify::is_current(topic, &plan) {
            Some(buffer)
        } else if !intact && read < buffer.len() {
            // The bytes were not read, so no entry is known to be damaged.
            request.errors += 1;
            if request.errors < ATTEMPTS_MAX && topic.reads().failure(plan.first).is_none() {
                return self.retry(request, buffer, topic, io);
            }
            if plan.count > 1 {
                self.retry_first_half(request, buffer, topic, io)
            } else {
                let error = match done.result {
                    Ok(read) => format!("the read ended after {read} of {} bytes", plan.len),
                    Err(error) => error.to_string(),
                };
                (topic.reads_mut()).on_failure(plan.first, error, io.now_ns, &mut io.stats);
                events.push_back(LogEvent::ReadFailed(slot, plan.first));
                Some(buffer)
            }
        } else if !intact && request.mismatches + 1 < ATTEMPTS_MAX {
            request.mismatches += 1;
            return self.retry(request, buffer, topic, io);
        } else {
            io.stats.reads += 1;
            topic.reads_mut().on_success(plan.first);
            self.account(&request, topic, io, events);
            self.install(&request, buffer, topics, io.now_ns)
        };
        if let Some(buffer) = unused {
            topics.cache_mut().pool_mut().put_read(buffer);
        }
        events.push_back(LogEvent::Fetched(slot));
    }

    fn submit(&mut self, request: Request, buffer: PageBuf, io: &mut Io) {
        let is_sealed = io.segments.begin_read(request.plan.segment);
        io.stats.reads_active_segment += u64::from(!is_sealed);
        let direct = is_sealed || !io.uses_page_cache;
        let op = io.ops.push(DiskOpKind::Read {
            segment: io.segments.id(request.plan.segment),
            offset: request.plan.offset,
            buffer,
            direct,
        });
        self.in_flight.push((op, request));
    }

    fn retry(&mut self, request: Request, buffer: PageBuf, topic: &mut TopicState, io: &mut Io) {
        io.stats.reads_repeated += 1;
        topic.reads_mut().begin_retry(request.plan.ordinals());
        self.submit(request, buffer, io);
    }

    /// Halves an unreadable range, so that the neighbours of a bad sector are served. The second
    /// half is fetched on demand. Returns the buffer if nothing is left to read.
    #[cold]
    fn retry_first_half(
        &mut self,
        request: Request,
        mut buffer: PageBuf,
        topic: &mut TopicState,
        io: &mut Io,
    ) -> Option<PageBuf> {
        let (first, entries) = (
            request.plan.first.max(topic.first()),
            request.plan.count / 2,
        );
        let end = (request.plan.first + u64::from(entries)).max(first + 1);
        let (ordinals, demand) = (
            first..end.min(topic.written()),
            Demand { entries, bytes: 0 },
        );
        let Some(plan) = ReadPlan::new(topic.index(), ordinals, demand, u64::MAX) else {
            return Some(buffer);
        };
        buffer.set_len(plan.len as usize);
        let mut half = Request::new(request.topic, plan, request.is_awaited);
        half.errors = request.errors;
        self.retry(half, buffer, topic, io);
        None
    }
}
