//! The event loop of a shard. Start reading here.
//!
//! One iteration is a *turn*, and each of its steps is bounded. A turn can block in three places:
//! in a write of a `Written` topic to the page cache, in a page fault on a mapped tail, and while a
//! node of a cluster has no ownership lease. When no work is left, the shard spins briefly and then
//! parks (`turn/wait.rs`).
//!
//! ```text
//!          handles on other threads                          other shards
//!   producer rings   data lane   control lane                 mesh rings
//!        +---------------+------------+--------- Inbox -----------+
//!                                     |                                   turn/input.rs
//!   Backend: completions ---> Broker::handle(Event)                       turn/control.rs
//!                                     |
//!                  Broker::dispatch, then Broker::poll_effect             turn/effects.rs
//!        +----------------------+-----+------------+--------------+
//!    Producers              Consumers           Backend         Outbox
//!    (receipts)         (rings, handlers)   (disk, metadata)    (mesh)
//! ```
//!
//! Most acks bypass the lanes. They are added to a counter per consumer, which the turn collects
//! after its deliveries. Most entries of memory topics and of busy durable ones bypass the rings:
//! producers append them to a shared tail, and the broker counts them later.

mod after_close;
mod backup;
mod control;
mod effects;
mod handlers;
mod input;
mod letters;
mod names;
mod quota;
mod respell;
mod wait;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use pelton_broker::{Broker, ConsumerId, Effect, Now, Warned};
use pelton_metrics::Warning;
use pelton_sys::{Clock, nanos};

use self::handlers::Handlers;
use crate::backend::simulated::World;
use crate::backend::{Backend, high_water};
use crate::endpoint::consumers::Consumers;
use crate::endpoint::producers::Stopped;
use crate::endpoint::reservations::Reservations;
use crate::endpoint::slots::SlotAllocator;
use crate::event_loop::frontend::{FrontendHost, FrontendPanicked};
use crate::event_loop::idle::Parker;
use crate::event_loop::inbox::Inbox;
use crate::event_loop::requests::Requests;
use crate::event_loop::shutdown::{ShardReport, Shutdown, disk_grace};
use crate::mesh::{Outbox, PeerReceiver};
use crate::migration::Migrations;
use crate::migration::transfer::MoveCtx;
use crate::observe::Observer;
use crate::observe::cycles::{Cycles, STUCK_NS};
use crate::placement::routes::Routes;
use crate::port::warnings;
use crate::port::{Lanes, ReplyTo, Shared, Stamped, StopRequest};
use crate::stats::TurnWork;
use crate::wall_clock::{ClockSteps, WallClock};

/// A broker and the parts that connect it to handles, other shards and the disk.
pub(crate) struct Shard {
    shared: Arc<Shared>,
    routes: Arc<Routes>,
    clock: Clock,
    wall_clock: WallClock,
    clock_steps: ClockSteps,
    inbox: Inbox,
    broker: Broker,
    consumers: Consumers,
    handlers: Handlers,
    reservations: Reservations,
    /// Set when a handle starts to wait for space, so that a driver need not look after each turn.
    may_await_space: bool,
    /// Set when the quota has left passes for the next turn, until a driver has asked about them.
    has_deferred_passes: bool,
    requests: Requests,
    after_close: Vec<Stamped>,
    backend: Backend,
    /// Set if the log was opened although it ends before its high-water mark, and that mark has to
    /// stay until the recovery is durable; see [`high_water::awaits_erasure`].
    has_stale_mark: bool,
    /// A backup that waits until the log has the entries of the spools and mapped tails.
    pending_freeze: Option<ReplyTo<()>>,
    outbox: Outbox,
    frontend: FrontendHost,
    parker: Parker,
    observer: Observer,
    cycles: Cycles,
    shutdown: Option<Shutdown>,
    /// Of the producers that were opened here, wherever their topics are now.
    unseen_failures: Arc<AtomicU64>,
    migrations: Migrations,
}

/// A shard's connections to the rest of the engine, created before its thread starts.
#[derive(Debug)]
pub(crate) struct Links {
    pub(crate) shared: Arc<Shared>,
    pub(crate) routes: Arc<Routes>,
    pub(crate) lanes: Lanes,
    pub(crate) outbox: Outbox,
    pub(crate) peers: Vec<Option<PeerReceiver>>,
    pub(crate) cycles: Cycles,
    /// The engine's count. A producer's topic can move to a shard that ends later than the one that opened it.
    pub(crate) unseen_failures: Arc<AtomicU64>,
    pub(crate) producer_slots: SlotAllocator,
    pub(crate) consumer_slots: SlotAllocator,
}

/// The result of one turn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Work {
    /// Completions, lane items and effects processed; 0 if there was no work.
    pub items: u32,
    /// Whether another turn should run immediately.
    pub more: bool,
    /// When the next turn is due even without input, in monotonic nanoseconds.
    pub next_deadline_ns: Option<u64>,
}

impl Shard {
    pub(crate) fn new(
        links: Links,
        clock: Clock,
        mut broker: Broker,
        backend: Backend,
        parker: Parker,
        observer: Observer,
    ) -> Shard {
        if backend.world().is_some_and(World::lingers) {
            broker.enable_lingering();
        }
        Shard {
            wall_clock: WallClock::new(&clock),
            clock_steps: ClockSteps::new(&clock),
            inbox: Inbox::new(
                Arc::clone(&links.shared),
                links.lanes,
                links.peers,
                links.producer_slots,
            ),
            consumers: Consumers::new(links.consumer_slots),
            handlers: Handlers::default(),
            reservations: Reservations::new(&links.shared),
            may_await_space: false,
            has_deferred_passes: false,
            requests: Requests::default(),
            after_close: Vec::new(),
            // Only the engine of a server reads the publish times of clients.
            frontend: FrontendHost::new(broker.entry_format().publish_time.is_some()),
            observer,
            cycles: links.cycles,
            shutdown: None,
            unseen_failures: links.unseen_failures,
            migrations: Migrations::new(links.shared.index),
            shared: links.shared,
            routes: links.routes,
            outbox: links.outbox,
            clock,
            broker,
            backend,
            has_stale_mark: false,
            pending_freeze: None,
            parker,
        }
    }

    pub(crate) fn with_stale_mark(mut self, is_stale: bool) -> Shard {
        self.has_stale_mark = is_stale;
        self
    }

    /// Stores how far the log is synced as its high-water mark, by which the next open detects a
    /// log that has lost its end.
    ///
    /// A failure is ignored, because the previous mark then remains, which is safe. Normally it is
    /// lower, and only detects less. After an accepted loss it is higher, so the next open reports
    /// that loss again.
    #[cold]
    fn store_mark(&mut self) {
        self.has_stale_mark = false;
        if let Some(kv) = self.backend.kv() {
            let _ = high_water::store(kv, self.shared.index, self.broker.log().synced_sequence());
        }
    }

    /// Runs until the shard has stopped.
    pub(crate) fn run(&mut self) {
        if let Some(recorder) = self.observer.recorder() {
            recorder.record_start(self.clock.now_ns());
        }
        if self.parker.never_sleeps() {
            self.broker.enable_tail_polling();
        }
        if !self.clock.is_manual() {
            self.broker.enable_lingering();
        }
        while !self.is_stopped() {
            let work = self.turn();
            // Work may have arrived during the turn. Asking is cheaper than running an empty turn
            // to find out, which would delay the next message.
            if !work.more && !self.has_urgent_work() {
                self.idle(work.next_deadline_ns);
            }
        }
    }

    /// Runs one turn. The top of this file says where it can block.
    ///
    /// A turn takes a bounded amount of input, and then does the work that follows from all of it
    /// at once. So one pass, one commit and one wake-up of each handle serve many messages under
    /// load, while a lone message gets through in a single turn. The steps are ordered for the
    /// latency of that message: whatever it does not depend on comes after its delivery.
    pub(crate) fn turn(&mut self) -> Work {
        let now = self.begin_turn();
        let credit = self.inbox.credit();
        let mut work = TurnWork::default();

        // Input. Completions make entries durable or readable, which lets this turn deliver them.
        // The sockets of Pulsar clients feed the same rings and lanes as the library's handles, so
        // they are read before the inbox is drained.
        self.poll_backend(now, &mut work);
        if self.frontend.is_installed() {
            self.poll_frontend(now, &mut work);
        }
        self.drain_inbox(now, &mut work);
        self.end_stage();

        // Deliveries go out first. The rest of the turn then overlaps with the consumers' work.
        self.dispatch(now, &mut work);
        // Acks are collected after the deliveries, so that a message does not wait for the previous
        // one's ack, and before the commit, so that it can store them and trim their entries.
        self.collect_acks(now, &mut work);
        self.commit(now, &mut work);
        self.flush_effects(now, &mut work);
        // Only now are all deliveries and receipts in place, so each handle is woken once.
        self.notify_handles();
        // Senders wait for memory that any thread can free without a signal, so each turn retries
        // them.
        if self.reservations.has_waiters() {
            self.may_await_space = true;
            (self.reservations).call_waiters(now.mono_ns, |topic| self.broker.is_feed(topic));
        }
        self.end_stage();

        if !self.migrations.is_idle() {
            self.advance_migrations(now);
        }
        // Sockets are written last, so that one write carries all of a connection's output.
        if self.frontend.is_installed() {
            self.flush_frontend(now, &mut work);
        }
        if let Some(request) = self.shared.stop.requested() {
            self.advance_shutdown(request, now);
        }
        self.end_turn(now, credit, work)
    }

    /// Reads the time that the whole turn uses.
    #[inline(always)]
    fn begin_turn(&mut self) -> Now {
        let mono_ns = self.clock.now_ns();
        self.shared.heartbeat_ns.store(mono_ns, Ordering::Relaxed);
        self.observer.close_turn(mono_ns);
        if self.parker.end_gap(mono_ns, self.observer.counters()) {
            self.observer.end_idle(mono_ns);
        }
        match self.wall_clock.estimate_ms(mono_ns) {
            Some(wall_ms) => Now { mono_ns, wall_ms },
            None => self.run_maintenance(mono_ns),
        }
    }

    /// Reads the wall clock and runs the broker's periodic work, ten times a second on a busy shard.
    #[cold]
    fn run_maintenance(&mut self, mono_ns: u64) -> Now {
        let wall_ms = self.wall_clock.refresh(mono_ns, &self.clock);
        let now = Now { mono_ns, wall_ms };
        self.broker.run_watchdog(now);
        self.broker.run_upkeep(now, self.clock_steps.observe(now));
        if self.cycles.poll_due(mono_ns) {
            self.search_cycles(now);
        }
        now
    }

    fn search_cycles(&mut self, now: Now) {
        let stall_of = |id: ConsumerId| self.consumers.stall(id.slot);
        let has_timed_out_in = |id: ConsumerId, topic: &str| {
            (self.consumers.workers(id.slot)).is_some_and(|it| it.take_timeout_in_send(topic))
        };
        let forwards =
            (self.broker).forwards_of_full_topics(STUCK_NS, now, stall_of, has_timed_out_in);
        for forward in self.cycles.search(forwards) {
            let warned = Warned {
                kind: Warning::WaitCycle,
                topic: forward.source,
                subscription: Some(forward.subscription),
                text: None,
            };
            self.observer.counters().add_warnings(warned.kind, 1);
            warnings::log(self.shared.index, &warned);
        }
    }

    #[inline(never)]
    fn poll_frontend(&mut self, now: Now, work: &mut TurnWork) {
        let result = self.frontend.poll(&mut self.parker, now);
        self.record_frontend(result, now, work);
    }

    #[inline(never)]
    fn flush_frontend(&mut self, now: Now, work: &mut TurnWork) {
        let result = self.frontend.flush(now);
        self.record_frontend(result, now, work);
    }

    #[inline]
    fn record_frontend(
        &mut self,
        result: Result<u32, FrontendPanicked>,
        now: Now,
        work: &mut TurnWork,
    ) {
        if self.frontend.holds_letters() {
            self.send_held_letters(now, work);
        }
        match result {
            Ok(items) => work.resident += items,
            Err(error) => {
                self.observer.note(error.to_string());
                self.shared.monitor.set_listener_lost(true);
            }
        }
    }

    /// Ends the current latency stage of the sampled entries. Most turns have none.
    #[inline]
    fn end_stage(&mut self) {
        if self.broker.sampler_mut().needs_clock() {
            self.broker.record_stage_end(self.clock.now_ns());
        }
    }

    #[cold]
    fn advance_migrations(&mut self, now: Now) {
        let (migrations, mut cx) = self.split_migrations(now);
        migrations.advance(&mut cx);
        self.retry_after_close(now);
        self.outbox.flush(self.observer.counters());
    }

    fn split_migrations(&mut self, now: Now) -> (&mut Migrations, MoveCtx<'_>) {
        let cx = MoveCtx {
            shared: &self.shared,
            routes: &self.routes,
            clock: &self.clock,
            broker: &mut self.broker,
            inbox: &mut self.inbox,
            consumers: &mut self.consumers,
            requests: &mut self.requests,
            outbox: &mut self.outbox,
            observer: &mut self.observer,
            now,
            stopping: self.shutdown.is_some(),
        };
        (&mut self.migrations, cx)
    }

    /// Takes the next step of a shutdown. The shard keeps running turns meanwhile.
    ///
    /// An orderly shutdown stores everything that was sent before it began. Handlers produce
    /// further entries as they finish, so the input is stopped in stages: first the ordinary
    /// producers, and the handlers' forwarders only once no shard has outputs in flight. When the
    /// rings are empty the broker is closed, and the shard stops after the last commit or at the
    /// deadline.
    #[cold]
    fn advance_shutdown(&mut self, request: StopRequest, now: Now) {
        if self.shutdown.is_none() {
            // A move holds back the publishes of its topic. End the moves before the producers are
            // stopped, so that those publishes are drained and not refused.
            let (migrations, mut cx) = self.split_migrations(now);
            migrations.stop(&mut cx);
            let stopped = match request.abort {
                true => Stopped::All,
                false => Stopped::ExceptForwarders,
            };
            self.inbox.stop(stopped, request.abort);
            self.broker.stop_pools();
            self.broker.disable_tails();
            // A shutdown does not wait for a backup.
            self.pending_freeze = None;
            self.backend
                .end_backup(now.mono_ns, self.observer.metrics());
        }
        let shutdown = self.shutdown.get_or_insert_with(|| {
            Shutdown::new(request, now.mono_ns, self.observer.entries_total())
        });
        // The drain relies on every turn taking an item, which a blocked lane would prevent.
        self.inbox.pass_stalled();
        let (control, data) = self.inbox.depths();
        let awaits_letters = shutdown.may_await_letters(now.mono_ns);
        let has_forwarded_all = shutdown.has_drained_lanes(control + data)
            && !(awaits_letters && self.broker.is_copying_dead_letters())
            && self.drain_handlers();
        let producers = self.inbox.producers();
        // The forwarders stop when every shard has finished forwarding. Until then another shard
        // may still send a dead letter here, which a closed broker could not store.
        let awaits_peers = producers.stopped() != Stopped::All;
        let drained = || {
            has_forwarded_all
                && !(awaits_letters && awaits_peers)
                && producers.is_drained()
                && self.migrations.none_in_transit()
        };
        let shutdown = self.shutdown.as_mut().expect("it was set above");
        shutdown.await_handlers(awaits_peers, now.mono_ns);
        shutdown.advance(
            request,
            drained,
            &mut self.broker,
            &self.outbox,
            now.mono_ns,
        );
        // An entry may be waiting for room that only a consumer's ack would make. If a whole turn
        // has accepted nothing although nothing was in flight, refuse such entries instead of
        // waiting for the deadline.
        let is_idle = self.broker.is_quiescent() && self.migrations.none_in_transit();
        let has_stalled = shutdown.has_stalled(is_idle, self.observer.entries_total());
        self.inbox.producers_mut().refuse_blocked(has_stalled);
    }

    #[inline(always)]
    fn end_turn(&mut self, now: Now, credit: u32, work: TurnWork) -> Work {
        self.observer.record_turn(now.mono_ns, credit, work);
        let mut has_unblocked_lane = false;
        if self.observer.is_sample_due(now.mono_ns) {
            has_unblocked_lane = self.inbox.sample_stall(&mut self.observer, now.mono_ns);
            self.observer
                .sample_load(now.mono_ns, self.inbox.data_depth());
        }
        let items = work.items();
        // Disk completions and events handled after the commit may need another turn, and a blocked
        // publish may fit after this turn's trims.
        let has_follow_up = work.to_itself > 0 || work.written_bytes > 0 || work.completions > 0;
        let more = has_follow_up
            || has_unblocked_lane
            || self.broker.has_work()
            || self.shutdown.as_ref().is_some_and(Shutdown::wants_turn)
            || (items > 0 && self.inbox.producers().any_blocked());
        Work {
            items,
            more,
            next_deadline_ns: self.next_deadline(),
        }
    }

    /// Requests an orderly shutdown that takes at most `wait`.
    pub(crate) fn request_shutdown(&self, wait: Duration) {
        self.shared
            .stop(self.clock.now_ns().saturating_add(nanos(wait)), false);
    }

    /// Returns true once only [`Shard::finish`] remains to be called.
    pub(crate) fn is_stopped(&self) -> bool {
        self.shutdown.as_ref().is_some_and(Shutdown::is_stopped)
    }

    /// Refuses everything still queued, shuts the backend down and closes all handles.
    pub(crate) fn finish(mut self) -> ShardReport {
        let now = Now {
            mono_ns: self.clock.now_ns(),
            wall_ms: 0,
        };
        let (returned_control, returned_data) = self.inbox.close();
        let refused_entries = self.inbox.producers_mut().refuse_remaining();
        self.outbox.flush(self.observer.counters());
        let grace = disk_grace(self.shutdown.as_ref(), now.mono_ns);
        let leaked_operations =
            (self.backend).shutdown(grace, now.mono_ns, self.observer.metrics());
        // A sync that has just completed still produces receipts. Other effects are dropped.
        while let Some(completion) = self.backend.next_completion() {
            self.on_completion(completion, now);
        }
        while let Some(effect) = self.broker.poll_effect() {
            if let Effect::Receipts(receipts) = effect {
                self.complete_receipts(receipts);
            }
        }
        let clean = self.backend.has_all_files()
            && self.shutdown.as_ref().is_some_and(Shutdown::is_clean)
            && leaked_operations == 0;
        if clean {
            self.store_mark();
            self.backend.remove_leftovers();
        }
        let shutdown = self.shutdown.as_ref();
        let abandoned = self.inbox.producers().abandoned();
        let stored = clean && abandoned == 0;
        let discarded_messages = shutdown.map_or(0, Shutdown::discarded_messages);
        // It is negative if the program has seen failures that another shard has reported already.
        let unreported = self.unseen_failures.swap(0, Ordering::SeqCst);
        let unseen_failures = unreported.cast_signed().max(0).cast_unsigned();
        let mut report = ShardReport {
            shard: self.shared.index,
            clean: stored && discarded_messages == 0 && unseen_failures == 0,
            stored,
            discarded_messages,
            unseen_failures,
            drained_entries: shutdown
                .map_or(0, |it| it.drained_entries(self.observer.entries_total())),
            refused_entries: refused_entries + abandoned,
            unknown_entries: self.inbox.producers().pending_receipts()
                + self.broker.pending_appends(),
            returned_control,
            returned_data,
            leaked_operations,
            took_ns: 0,
        };
        let clock = self.clock.clone();
        let started_ns = shutdown.map_or_else(|| clock.now_ns(), Shutdown::started_ns);
        drop(self);
        report.took_ns = clock.now_ns().saturating_sub(started_ns);
        report
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.shared
    }

    pub(crate) fn world(&self) -> Option<&World> {
        self.backend.world()
    }
}
