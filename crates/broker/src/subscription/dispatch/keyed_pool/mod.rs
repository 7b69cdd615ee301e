//! The dispatch pass of a keyed pool.
//!
//! It first [scans](scan) new entries into the queues of their keys, and then offers one job of each
//! key in turn. A queued job stays [`State::Unread`], which costs almost no memory, so jobs are not
//! delivered in the order of the topic and the cursor's read position stays at the oldest.
//!
//! A key whose job is on disk keeps its turn while that is [read](reads). Other keys go on
//! meanwhile, but leave it a permit and a token. Otherwise the keys whose jobs are in memory would
//! take them all. A pool that runs short of jobs meanwhile gets them from a [sweep].

mod names;
mod reads;
mod scan;
mod sweep;

use pelton_flow::{Bytes, Entries, Messages};
use pelton_metrics::Warning;

use self::reads::Purpose;
use super::{Candidate, OfferOutcome, Pass};
use crate::context::Ctx;
use crate::ids::Port;
use crate::keys::{KeyId, Line, Offered, Turn};
use crate::selector::KeyedPool;
use crate::subscription::Subscription;
use crate::subscription::cursor::window::State;
use crate::subscription::deliveries::take_back::{ALL, Exit};
use crate::subscription::redelivery::timing::Timing;

/// The most keys of a pool for which a pass starts or checks a read.
pub(in crate::subscription) const READING_MAX: usize = 16;

/// The outcome of a key's turn.
enum Served {
    /// The key has left its place in the line, or has another job now.
    Done,
    /// Its job is not in memory.
    OnDisk,
    /// The pool takes no further job for now.
    PoolFull,
    EndOfPass,
}

pub(super) struct KeyedPass<'a> {
    sub: &'a mut Subscription,
    pass: &'a mut Pass,
    cx: &'a mut Ctx,
    /// The entries before this ordinal are in packs, whose index pages may have to be loaded.
    unpacked_start: u64,
    /// Set if the pass has left something that waits for a read, to the start of that wait.
    reading_since_ns: Option<u64>,
    /// Whether the log has refused a read, and so would refuse others.
    is_out_of_buffers: bool,
    /// The key of the jobs without one, if those have used up their places in the window.
    passed_over: Option<KeyId>,
}

impl KeyedPass<'_> {
    #[inline(never)]
    pub(super) fn run(sub: &mut Subscription, pass: &mut Pass, cx: &mut Ctx) {
        if sub.ports().is_empty() {
            return;
        }
        let (unpacked_start, now_ns) = (cx.log.unpacked_start(sub.slot()), cx.now.mono_ns);
        let mut this = KeyedPass {
            sub,
            pass,
            cx,
            unpacked_start,
            reading_since_ns: None,
            is_out_of_buffers: false,
            passed_over: None,
        };
        this.pool().queues.advance(now_ns);
        this.scan();
        this.serve_pools();
        this.finish();
    }

    /// The selector is borrowed anew for each use, because most calls need the whole subscription.
    #[inline(always)]
    fn pool(&mut self) -> &mut KeyedPool {
        (self.sub.selector.keyed_pool_mut()).expect("only a keyed pool has this pass")
    }

    fn serve_pools(&mut self) {
        if !self.sub.backpressure.blocked() {
            self.pool().queues.end_hold();
        }
        let (first, pools) = (self.pool().first_pool, self.pool().queues.pools().len());
        let concurrency = self.pool().limits.concurrency;
        let has_keyed_job = self.pool().queues.has_limited_turn();
        for number in (0..pools).filter(|_| concurrency > 1) {
            let port = Port(self.pool().queues.pools()[number]);
            let pool = self.sub.pools.get_mut(port);
            if pool.is_some_and(|it| it.limit_keyless(concurrency, has_keyed_job)) {
                self.sub.take_back(ALL, Some(port), Exit::Stay, self.cx);
            }
        }
        for number in (first..first + pools).map(|it| it % pools) {
            if !self.serve_pool(number) {
                break;
            }
        }
        if let Some(key) = self.passed_over {
            self.pool().queues.end_pass_over(key);
        }
    }

    /// Offers jobs to one pool. Returns whether the pass goes on.
    fn serve_pool(&mut self, number: usize) -> bool {
        let (ring, reading) = (Line::Ring(number as u32), Line::Reading(number as u32));
        // The keys at the front of `reading` that this pass has found to be still on disk.
        let mut on_disk = 0;
        let (mut reading_max, mut reserved_max) = (READING_MAX, usize::MAX);
        loop {
            let awaited = self.pool().queues.len_of(reading) as usize;
            if awaited > 0
                && reserved_max == usize::MAX
                && let Some(keyed) = self.sub.selector.keyed_pool()
            {
                let consumer = &self.cx.consumers[Port(keyed.queues.pools()[number])];
                (reading_max, reserved_max) = keyed.sweep.shares_of_disk(consumer, awaited);
            }
            let (queues, is_awaited) = (&self.pool().queues, on_disk < awaited.min(reading_max));
            let (turn, reserved) = match is_awaited {
                true => (queues.turn(reading, on_disk), on_disk),
                false => (queues.turn(ring, 0), awaited.min(reserved_max)),
            };
            let Some(turn) = turn else {
                return awaited == 0 || self.sweep(number, reserved as u64);
            };
            match self.serve(turn, number, reserved as u64) {
                Served::Done => {}
                Served::OnDisk => {
                    if on_disk < reading_max {
                        self.read(turn.ordinal, Purpose::Turn { awaited });
                        on_disk += 1;
                    }
                    if !is_awaited {
                        self.pool().queues.await_disk(turn, number);
                        self.pass.examine();
                    }
                }
                Served::PoolFull => return true,
                Served::EndOfPass => return false,
            }
        }
    }

    /// Offers the job of a turn to a pool, if that leaves `reserved` permits and tokens.
    #[inline(always)]
    fn serve(&mut self, turn: Turn, pool: usize, reserved: u64) -> Served {
        let (ordinal, port) = (turn.ordinal, Port(self.pool().queues.pools()[pool]));
        let state = if turn.is_returned {
            State::Replay
        } else {
            State::Unread
        };
        let job = Candidate {
            ordinal,
            end: ordinal + 1,
            state,
        };
        if self.pass.is_exhausted() {
            self.sub.schedule(self.cx);
            return Served::EndOfPass;
        }
        if !self.screen(turn, job) {
            self.pass.examine();
            return Served::Done;
        }
        if !self.has_room(port, reserved) {
            return Served::PoolFull;
        }
        let is_keyless = self.pool().queues.is_unlimited(turn);
        if is_keyless && (self.sub.pools.get_mut(port)).is_some_and(|it| it.keyless().is_full()) {
            self.pool().queues.pass_over(turn.key);
            self.passed_over = Some(turn.key);
            return Served::Done;
        }
        if self.is_unloaded(ordinal) {
            return Served::OnDisk;
        }
        if !self.sub.per_entry.chunks.is_empty() {
            self.protect_chunks(port);
        }
        match self.sub.offer(job, port, 1, self.pass, self.cx) {
            OfferOutcome::Delivered {
                messages, bytes, ..
            } => {
                let offered = Offered {
                    port: port.0,
                    messages,
                    bytes,
                    is_part: self.sub.per_entry.chunks.is_part(ordinal),
                };
                if is_keyless
                    && !offered.is_part
                    && let Some(pool) = self.sub.pools.get_mut(port)
                {
                    (pool.keyless()).push(self.cx.consumers[port].account().delivered());
                }
                let keyed = self.pool();
                keyed.queues.start(turn, offered);
                keyed.read_ahead.on_job();
                keyed.sweep.on_job(ordinal);
                keyed.first_pool = pool + 1;
                let has_timeout = self.cx.consumers[port].ack_timeout_ns().is_some();
                self.read_name(turn.key, ordinal, has_timeout);
            }
            OfferOutcome::Damaged => {
                // It can never be delivered, so later jobs of its key must not wait for it.
                self.sub.update_key(&self.cx.log, ordinal, None);
                self.sub.skip_damaged(self.cx);
                if self.sub.gaps.has_missing() {
                    return Served::EndOfPass;
                }
            }
            OfferOutcome::Parked => _ = self.pass.examine(),
            OfferOutcome::OnDisk => return Served::OnDisk,
            OfferOutcome::Pending if self.is_being_read(ordinal) => return Served::OnDisk,
            // The job waits for memory, or for its clearance after a crash. Its key stays first,
            // because the search for the cause of a crash needs the next pass to choose the same job.
            OfferOutcome::Pending | OfferOutcome::ChunkOf(_) => return Served::EndOfPass,
            OfferOutcome::Throttled => {
                self.pass.refused = Some(self.sub.withheld(self.pass, self.cx));
                return Served::EndOfPass;
            }
        }
        Served::Done
    }

    /// Returns whether a job may be offered. If not, the job is removed or its key is set aside.
    #[inline(always)]
    fn screen(&mut self, turn: Turn, job: Candidate) -> bool {
        if !turn.is_returned && self.sub.cursor.state(job.ordinal) != State::Unread {
            self.pool().queues.drop_first(turn.key);
            return false;
        }
        match self.sub.timings().of(job.ordinal, self.cx) {
            Timing::Undeliverable(why) => self.sub.discard_undeliverable(job.ordinal, why, self.cx),
            // The clock was set back since the job became due. The next scan sets the timer.
            Timing::NotBefore(_) => {
                self.delay(job);
                self.sub.schedule(self.cx);
            }
            // A blocked subscription still redelivers, since those acks may be what unblocks it.
            Timing::Due if self.sub.backpressure.blocked() && !turn.is_returned => {
                self.pool().queues.hold_back(turn.key);
            }
            Timing::Due => return self.pool().queues.admit(turn.key),
        }
        false
    }

    /// Returns whether a pool can take a job, and then still one for each of `reserved` other keys.
    #[inline(always)]
    fn has_room(&mut self, port: Port, reserved: u64) -> bool {
        let consumer = &mut self.cx.consumers[port];
        let is_ready = consumer.poll_ready();
        consumer.set_listed(is_ready);
        let leaves_tokens = || {
            self.pass.allowance.is_none_or(|mut it| {
                it.spend(Entries(reserved), Messages(reserved), Bytes(0));
                !it.is_spent()
            })
        };
        let leaves_permits = || consumer.account().available() > reserved.cast_signed();
        is_ready
            && !self.sub.backpressure.is_full()
            && (reserved == 0 || (leaves_permits() && leaves_tokens()))
    }

    /// Keeps a pool from taking a newer job of another key as proof that the rest of a chunked message
    /// will never come.
    #[cold]
    fn protect_chunks(&mut self, port: Port) {
        let stored_ms = self.cx.log.publish_ms(
            self.sub.slot(),
            self.sub
                .replay
                .first_waiting(self.sub.cursor.first_unread()),
        );
        if let Some(pool) = self.sub.pools.get_mut(port) {
            pool.set_oldest_waiting(stored_ms.unwrap_or(0));
        }
    }

    /// Keeps the key of a job for `explain`, if jobs can come to wait for it. The index has only hashes,
    /// and by the time that someone asks, no job of a stuck key may be in memory.
    #[inline(always)]
    fn read_name(&mut self, key: KeyId, ordinal: u64, may_hang: bool) {
        let slot = self.sub.slot();
        if let Some(pool) = self.sub.selector.keyed_pool_mut()
            && pool.queues.needs_name(key, may_hang)
        {
            names::read(&mut pool.queues, key, (slot, ordinal), self.cx);
        }
    }

    /// Brings the read position, the waits and the timer up to date.
    fn finish(mut self) {
        let (floor, bytes_max) = (self.sub.floor(), self.queue_bytes_max());
        let pool = self.pool();
        if pool.queues.trim(floor) || (pool.scan.is_full && pool.queues.bytes() < bytes_max) {
            self.sub.schedule(self.cx);
        }
        let KeyedPass { sub, cx, .. } = self;
        sub.reads.end_wait();
        if let Some(since_ns) = self.reading_since_ns {
            sub.reads.begin_wait(since_ns);
        }
        if let Some(pool) = sub.selector.keyed_pool_mut() {
            names::read_stuck(&mut pool.queues, &mut sub.reads, &sub.info, cx);
            let find = |from, end| (sub.cursor.window()).find(from..end, |it| it == State::Unread);
            let read = pool.scan.first_unread(find);
            sub.cursor.read_to(read);
            // The window takes eight bytes for an entry, so this adds less than half to the memory.
            sub.cursor
                .set_spread(pool.queues.spread().min(bytes_max / 20));
            if let Some(due_ns) = pool.queues.next_due_ns() {
                sub.wakeup
                    .advance_timer(sub.info.id, due_ns, &mut cx.scheduler);
            }
            if pool.queues.take_keyless_wait() {
                cx.warn(Warning::RetriesFull, 1, sub.info.names());
            }
            if cx.tracking.charge_of_queues(pool.queues.bytes()) > 0 {
                sub.tracked.invalidate();
            }
        }
    }
}
