//! What the workers of a pool share with its shards. No call blocks.

mod sends;

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering, fence};
use std::sync::{Arc, Weak};
use std::task::{Wake, Waker};

use pelton_broker::flow::{AckSender, Need};
use pelton_broker::storage::PoolLease;
use pelton_broker::{ConsumerId, Interrupted, Interruption, Offers, PoolWorkers};
use pelton_rings::{AtomicArc, IdleSet, Seat, WorkBits};
use pelton_sys::Clock;

use super::timing::JobStart;
use crate::partition::PARTITIONS_MAX;
use crate::port::WakerSet;
use crate::port::{ProducerSignal, UserWaker, WakerSeat};

/// A job word has the partition in its highest bits, then the low bits of the ordinal, and then the state.
const PARTITION_SHIFT: u32 = 54;
const STATE_BITS: u32 = 2;
const ORDINAL_MASK: u64 = (1 << (PARTITION_SHIFT - STATE_BITS)) - 1;
const STATE_MASK: u64 = (1 << STATE_BITS) - 1;
const NO_JOB: u64 = 0;
const RUNNING: u64 = 1;
const TIMED_OUT: u64 = 2;
const CANCELLED: u64 = 3;

const _: () = assert!(PARTITIONS_MAX <= 1 << (64 - PARTITION_SHIFT));

/// Aligned, because each worker writes its own with every take.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Worker {
    /// The entry that the worker has taken last, or is about to take.
    job: AtomicU64,
    start: JobStart,
    /// Whether its clone has ever asked for an entry. Some clones only keep the pool open.
    is_receiving: AtomicBool,
    on_offer: UserWaker,
    on_interruption: UserWaker,
    /// The producer for whose room or receipt a job waits, and the word of that job.
    awaited: AtomicArc<ProducerSignal>,
    awaited_by: AtomicU64,
}

impl Worker {
    fn wake(&self) {
        self.on_offer.wake();
    }

    fn is_interrupted(&self) -> bool {
        self.job.load(Ordering::Acquire) & STATE_MASK > RUNNING
    }

    fn wake_and_set(has_woken: &mut bool) -> impl FnMut(&Worker) {
        |worker| {
            worker.wake();
            *has_woken = true;
        }
    }
}

/// How far a pool is prepared for workers that ask whether it is drained.
enum Questions {
    /// Any empty partition may be retired.
    Unexpected,
    /// Only drained partitions may be retired, but others may still be retired from before.
    Expected,
    /// Every retired partition is drained.
    Prepared,
}

/// The workers of a pool, over all of its partitions.
#[derive(Debug)]
pub struct WorkerSet {
    idle: IdleSet<Worker>,
    /// See [`WorkerSet::partitions`].
    partitions: WorkBits,
    /// The workers that wait to hear whether the pool is drained.
    askers: WakerSet,
    /// A [`Questions`], which only advances.
    questions: AtomicU8,
    /// See [`WorkerSet::expect_unpolled`].
    may_be_unpolled: AtomicBool,
    /// The CPUs of [`WorkerSet::expect_threads`], or 0 before that call.
    thread_cpus: AtomicU32,
    is_stopped: AtomicBool,
    on_stop: UserWaker,
    /// The last producer that was holding up a job when that timed out.
    timed_out_in: AtomicArc<ProducerSignal>,
    /// See [`WorkerSet::link`].
    linked: AtomicArc<Vec<Weak<WorkerSet>>>,
}

impl Default for WorkerSet {
    fn default() -> WorkerSet {
        WorkerSet {
            idle: IdleSet::default(),
            partitions: WorkBits::new(PARTITIONS_MAX as usize),
            askers: WakerSet::default(),
            questions: AtomicU8::new(Questions::Unexpected as u8),
            may_be_unpolled: AtomicBool::new(false),
            thread_cpus: AtomicU32::new(0),
            is_stopped: AtomicBool::new(false),
            on_stop: UserWaker::default(),
            timed_out_in: AtomicArc::default(),
            linked: AtomicArc::default(),
        }
    }
}

impl WorkerSet {
    /// Adds a worker.
    #[must_use]
    pub fn join(&self) -> WorkerSeat {
        WorkerSeat(Arc::new(self.idle.join()))
    }

    /// Records that the same workers serve all of these pools. One that hangs or waits in a job of any
    /// is then known to be missing from the others too.
    pub fn link(all: &[&Arc<WorkerSet>]) {
        for set in all {
            let others = all.iter().copied().filter(|it| !Arc::ptr_eq(it, set));
            (set.linked).store(Some(Arc::new(others.map(Arc::downgrade).collect())));
        }
    }

    /// Returns the other pools that its workers serve.
    fn linked(&self) -> Vec<Arc<WorkerSet>> {
        let upgrade = |all: Arc<Vec<Weak<_>>>| all.iter().filter_map(Weak::upgrade).collect();
        self.linked.load().map(upgrade).unwrap_or_default()
    }

    /// Returns the partitions that a worker has to look at. Whatever would wake a worker for a partition
    /// announces that here, so a worker may retire one wherever it could go to sleep on it.
    #[inline]
    #[must_use]
    pub fn partitions(&self) -> &WorkBits {
        &self.partitions
    }

    /// Must precede each look after which a worker asks whether the pool is drained. From then on, only
    /// partitions that are known to be drained may be retired.
    #[inline]
    pub fn expect_questions(&self) {
        let state = &self.questions;
        if state.load(Ordering::Acquire) != Questions::Prepared as u8 {
            // Another worker may have been preempted between these steps, so this one repeats them.
            state.fetch_max(Questions::Expected as u8, Ordering::AcqRel);
            self.partitions.announce_all();
            state.store(Questions::Prepared as u8, Ordering::Release);
        }
    }

    /// Returns whether [`WorkerSet::expect_questions`] was called.
    #[inline]
    #[must_use]
    pub fn has_questions(&self) -> bool {
        self.questions.load(Ordering::Acquire) != Questions::Unexpected as u8
    }

    /// Begins a wait for the answer to such a question.
    #[must_use]
    pub fn join_askers(&self) -> WakerSeat {
        self.askers.join()
    }

    /// Must follow an answer and a `fence(SeqCst)`.
    pub(crate) fn wake_askers(&self) {
        self.askers.wake_all();
    }

    /// Announces that workers wait through futures that the application may keep without polling them.
    /// The wake-up of such a worker is lost, so from now on the shard checks that entries are taken.
    #[inline]
    pub fn expect_unpolled(&self) {
        if !self.may_be_unpolled.load(Ordering::Relaxed) {
            self.may_be_unpolled.store(true, Ordering::Relaxed);
        }
    }

    /// Announces that workers wait by blocking their threads, which share `cpus`. From then on,
    /// [`PoolWorkers::wake_ups_max`] and [`PoolWorkers::overruns`] apply to the whole pool, also to
    /// any tasks in it.
    pub fn expect_threads(&self, cpus: u32) {
        self.thread_cpus.store(cpus, Ordering::Relaxed);
    }

    /// Returns whether a wake-up may be lost while another worker could take its entry.
    fn may_lose_wake_up(&self) -> bool {
        // Pairs with the fence of a wait. Either we see the flag, or that worker sees the new entries.
        fence(Ordering::SeqCst);
        self.may_be_unpolled.load(Ordering::Relaxed) && self.idle.waiting() > 1
    }

    /// Makes all receives fail from now on.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Release);
        self.idle.wake(u32::MAX, Worker::wake);
        self.on_stop.wake();
    }

    /// Registers the one waker that [`WorkerSet::stop`] calls besides those of the workers.
    pub fn wake_on_stop(&self, waker: &Waker) {
        self.on_stop.register(waker);
    }

    /// Returns whether [`WorkerSet::stop`] was called.
    #[inline(always)]
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Acquire)
    }

    /// See [`Seat::end_wait`]. Returns whether it has woken a worker.
    pub fn end_wait(&self, seat: &WorkerSeat, has_offers: impl FnOnce() -> bool) -> bool {
        let mut has_woken = false;
        (seat.0).end_wait(&self.idle, has_offers, Worker::wake_and_set(&mut has_woken));
        has_woken
    }
}

/// One worker's place in a [`WorkerSet`].
#[derive(Debug)]
pub struct WorkerSeat(Arc<Seat<Worker>>);

impl WorkerSeat {
    /// See [`Seat::begin_wait`]. A worker that polls needs no waker.
    pub fn begin_wait(&self, waker: Option<&Waker>) {
        if let Some(waker) = waker {
            self.0.on_offer.register(waker);
        }
        self.0.begin_wait();
    }

    /// Must precede the worker's first take.
    pub fn set_receiving(&self) {
        self.0.is_receiving.store(true, Ordering::Relaxed);
    }

    /// Records and returns the time at which the worker is about to take an entry.
    #[inline(always)]
    pub fn start_job<'a>(&self, clock: impl FnOnce() -> &'a Clock) -> u64 {
        self.0.start.begin(clock)
    }

    /// Returns what [`WorkerSeat::start_job`] has returned last.
    #[must_use]
    pub fn started_ns(&self) -> u64 {
        self.0.start.started_ns()
    }

    /// Records the entry that the worker is about to take. The take publishes this, so a shard that knows
    /// of the take also finds the worker.
    #[inline(always)]
    pub fn set_job(&self, port: &PoolPort, ordinal: u64) {
        let word =
            port.partition << PARTITION_SHIFT | (ordinal & ORDINAL_MASK) << STATE_BITS | RUNNING;
        self.0.job.store(word, Ordering::Release);
    }

    /// Records that the worker runs no entry.
    pub fn clear_job(&self) {
        let worker = &**self.0;
        worker.job.store(NO_JOB, Ordering::Relaxed);
        worker.start.expire();
    }

    /// Returns whether its last entry was taken from it.
    #[must_use]
    pub fn is_interrupted(&self) -> bool {
        self.0.is_interrupted()
    }

    /// Returns a view of the worker's current entry.
    #[must_use]
    pub fn watch(&self, workers: &Arc<WorkerSet>) -> JobWatch {
        JobWatch(Arc::clone(&self.0), Arc::clone(workers))
    }
}

impl Drop for WorkerSeat {
    fn drop(&mut self) {
        self.clear_job();
        self.0.is_receiving.store(false, Ordering::Relaxed);
        self.0.on_offer.clear();
        self.0.on_interruption.clear();
    }
}

/// Tells whether the entry that a worker has received last was taken from it.
#[derive(Clone, Debug)]
pub struct JobWatch(Arc<Seat<Worker>>, Arc<WorkerSet>);

impl JobWatch {
    /// Returns why the worker no longer holds the entry.
    #[must_use]
    pub fn interruption(&self) -> Option<Interruption> {
        match self.0.job.load(Ordering::Acquire) & STATE_MASK {
            TIMED_OUT => Some(Interruption::TimedOut),
            CANCELLED => Some(Interruption::Cancelled),
            _ => None,
        }
    }

    /// Returns whether the pool has stopped.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.1.is_stopped()
    }

    /// Registers `waker` for an interruption. The caller must check for one afterwards.
    pub fn register(&self, waker: &Waker) {
        self.0.on_interruption.register(waker);
    }
}

/// The identity of a pool between two seeks.
#[derive(Debug)]
pub struct Attachment {
    /// The id to put in acks.
    pub id: ConsumerId,
    /// The number of seeks before `id` was issued.
    pub resets: u32,
    /// The ack counter.
    pub acks: AckSender,
}

/// The read lease of a pool.
#[derive(Debug)]
pub struct LeasedPool {
    /// The lease.
    pub entries: Arc<PoolLease>,
    /// The serial of the id to which its entries are delivered.
    pub serial: u32,
}

/// The workers' side of a pool on one topic or partition.
#[derive(Debug)]
pub struct PoolPort {
    /// The entries that can be taken.
    pub offers: Offers,
    partition: u64,
    workers: Arc<WorkerSet>,
    attachment: AtomicArc<Attachment>,
    /// The serial of that attachment's id, which is cheaper to read.
    serial: AtomicU32,
    lease: AtomicArc<LeasedPool>,
    shard: Arc<ShardNotifier>,
}

/// Lets producers ask the shard to check that the workers which they have woken take their entries.
#[derive(Debug)]
struct ShardNotifier {
    waker: Waker,
    /// Set from a request until the shard's next check, so that a busy producer asks only once for each.
    is_asked: AtomicBool,
}

impl ShardNotifier {
    /// Follows the wake-ups for entries of a lease.
    fn request_check(&self, workers: &WorkerSet) {
        if workers.may_be_unpolled.load(Ordering::Relaxed)
            && !self.is_asked.swap(true, Ordering::AcqRel)
        {
            self.waker.wake_by_ref();
        }
    }
}

impl PoolPort {
    /// Creates the port of one partition. `shard` notifies its shard as a grant of permits does.
    #[must_use]
    pub fn new(offers: Offers, partition: u32, workers: Arc<WorkerSet>, shard: Waker) -> PoolPort {
        PoolPort {
            offers,
            partition: partition.into(),
            workers,
            attachment: AtomicArc::default(),
            serial: AtomicU32::new(0),
            lease: AtomicArc::default(),
            shard: Arc::new(ShardNotifier {
                waker: shard,
                is_asked: AtomicBool::new(false),
            }),
        }
    }

    /// Returns the current attachment, or `None` until the shard has attached the pool.
    #[must_use]
    pub fn attachment(&self) -> Option<Arc<Attachment>> {
        self.attachment.load()
    }

    /// Returns the serial of the current attachment's id.
    #[inline]
    #[must_use]
    pub fn serial(&self) -> u32 {
        self.serial.load(Ordering::Acquire)
    }

    /// Returns the read lease, if the pool has one.
    #[must_use]
    pub fn lease(&self) -> Option<Arc<LeasedPool>> {
        self.lease.load()
    }

    /// Returns whether there may be an entry to take.
    #[must_use]
    pub fn has_entry(&self) -> bool {
        !self.offers.is_empty()
            || self
                .lease
                .load()
                .as_ref()
                .is_some_and(|it| it.entries.has_entry())
    }

    /// Makes appends to the shared tail wake workers. A worker calls this between the beginning of its wait and
    /// its last look for an entry. Returns whether it has woken one for an entry that is there already.
    pub fn arm(&self) -> bool {
        let mut has_woken = false;
        if let Some(lease) = self.lease.load() {
            (lease.entries).arm(&self.workers.idle, Worker::wake_and_set(&mut has_woken));
        }
        has_woken
    }

    /// Returns the workers of the whole pool.
    pub(crate) fn workers(&self) -> &WorkerSet {
        &self.workers
    }

    /// Has workers look at this partition, and wakes up to `count` of them for that.
    pub(crate) fn wake(&self, count: u32) {
        self.workers.partitions.announce(self.partition as usize);
        self.workers.idle.wake(count, Worker::wake);
    }

    /// Returns the workers whose entry is of this partition and in `state`, each with its job word.
    fn jobs(&self, state: u64) -> impl Iterator<Item = (&Worker, u64)> {
        let jobs = self
            .workers
            .idle
            .values()
            .map(|it| (it, it.job.load(Ordering::Acquire)));
        jobs.filter(move |(_, job)| {
            job >> PARTITION_SHIFT == self.partition && job & STATE_MASK == state
        })
    }
}

/// If this many workers have been woken and have not run yet, and as many still sleep, jobs arrive faster than
/// workers wake. The producer would then spend its time on wake-ups. So the lease ends when the shard next
/// looks at it, and passes offer many jobs at a time.
const BURST_WORKERS: u32 = 6;

/// The waker of a pool's lease, which owns it. Producers call it, and so does whoever raises the tail's watermark.
struct OnReady {
    lease: Weak<PoolLease>,
    partition: usize,
    workers: Arc<WorkerSet>,
    shard: Arc<ShardNotifier>,
}

impl Wake for OnReady {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.workers.partitions.announce(self.partition);
        // Each rise of a watermark comes here, even while all workers are busy.
        if self.workers.idle.waiting() > 0
            && let Some(lease) = self.lease.upgrade()
        {
            let waiting = lease.on_ready(&self.workers.idle, Worker::wake);
            // A call need not bring a new entry, and the shard then has no take to check.
            if waiting > 1 && lease.awaiting_workers() > 0 {
                self.shard.request_check(&self.workers);
            }
            if waiting >= BURST_WORKERS && lease.awaiting_workers() >= BURST_WORKERS.into() {
                lease.lease().terms().report(Need::Pass);
            }
        }
    }
}

impl PoolWorkers for PoolPort {
    fn attach(&self, id: ConsumerId, acks: AckSender) {
        let resets = self.attachment().map_or(0, |it| it.resets.wrapping_add(1));
        self.attachment
            .store(Some(Arc::new(Attachment { id, resets, acks })));
        self.serial.store(id.serial, Ordering::Release);
        self.wake(0);
    }

    fn set_lease(&self, lease: Option<Arc<PoolLease>>) {
        let Some(lease) = lease else {
            self.lease.store(None);
            // The shard has forgotten that workers are waiting, and one of them has to ask again.
            return self.wake(1);
        };
        let on_ready = OnReady {
            lease: Arc::downgrade(&lease),
            partition: self.partition as usize,
            workers: Arc::clone(&self.workers),
            shard: Arc::clone(&self.shard),
        };
        lease.lease().set_waker(Arc::new(on_ready).into());
        self.lease.store(Some(Arc::new(LeasedPool {
            entries: Arc::clone(&lease),
            serial: self.serial(),
        })));
        self.wake(0);
        // A request for an earlier lease may have been lost in a move.
        self.begin_check();
        lease.on_ready(&self.workers.idle, Worker::wake);
        if self.has_entry() {
            self.shard.request_check(&self.workers);
        }
    }

    fn interrupt(&self, ordinals: Range<u64>, why: Interruption) -> bool {
        let state = match why {
            Interruption::TimedOut => TIMED_OUT,
            Interruption::Cancelled => CANCELLED,
        };
        let mut has_any = false;
        for (worker, job) in self.jobs(RUNNING) {
            let offset = (job >> STATE_BITS).wrapping_sub(ordinals.start) & ORDINAL_MASK;
            let interrupted = job & !STATE_MASK | state;
            // The exchange fails if the worker has moved on to another entry.
            if offset < ordinals.end - ordinals.start
                && (worker.job.compare_exchange(
                    job,
                    interrupted,
                    Ordering::AcqRel,
                    Ordering::Relaxed,
                ))
                .is_ok()
            {
                if why == Interruption::TimedOut {
                    self.workers.note_timeout(worker);
                }
                worker.on_interruption.wake();
                has_any = true;
            }
        }
        has_any
    }

    fn stop(&self) {
        self.workers.stop();
    }

    fn is_stopped(&self) -> bool {
        self.workers.is_stopped()
    }

    fn waiting(&self) -> u32 {
        self.workers.idle.waiting()
    }

    fn wake_ups_max(&self) -> Option<u32> {
        // More threads than CPUs would not start sooner. With two, one that is preempted holds up
        // only its own entry.
        let cpus = self.workers.thread_cpus.load(Ordering::Relaxed);
        (cpus > 0).then_some(cpus.max(2))
    }

    fn may_lose_wake_up(&self) -> bool {
        self.workers.may_lose_wake_up()
    }

    fn is_check_requested(&self) -> bool {
        self.shard.is_asked.load(Ordering::Acquire)
    }

    fn begin_check(&self) {
        self.shard.is_asked.swap(false, Ordering::AcqRel);
    }

    fn for_each_job(&self, visit: &mut dyn FnMut(u64, u64)) {
        for (worker, job) in self.jobs(RUNNING) {
            worker.start.expire();
            visit(job >> STATE_BITS & ORDINAL_MASK, worker.start.started_ns());
        }
    }

    fn wake_all(&self) {
        self.wake(u32::MAX);
    }

    fn overruns(&self) -> Vec<u64> {
        if self.workers.thread_cpus.load(Ordering::Relaxed) == 0 {
            return Vec::new();
        }
        let jobs = self.jobs(TIMED_OUT).chain(self.jobs(CANCELLED));
        jobs.map(|(_, job)| job >> STATE_BITS & ORDINAL_MASK)
            .collect()
    }

    fn interrupted(&self) -> Interrupted {
        let mut found = Interrupted::default();
        for worker in self.workers.idle.values() {
            let job = worker.job.load(Ordering::Relaxed);
            let is_ours = job >> PARTITION_SHIFT == self.partition;
            match job & STATE_MASK {
                TIMED_OUT => found.timed_out += u32::from(is_ours),
                CANCELLED => found.cancelled += u32::from(is_ours),
                _ => found.others += u32::from(worker.is_receiving.load(Ordering::Relaxed)),
            }
        }
        for other in self.workers.linked() {
            let hung = other.idle.values().filter(|it| it.is_interrupted());
            found.others = found.others.saturating_sub(hung.count() as u32);
        }
        found
    }
}
