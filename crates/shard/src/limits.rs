//! Baselines for this machine, to compare benchmark results against.
//!
//! The ring baselines use the engine's own rings between two spinning threads, without topics or an
//! event loop. Disk baselines are re-exported from `pelton-sys`.

use std::hint::{black_box, spin_loop};
use std::io;
use std::thread::JoinHandle;

use pelton_ordered::CompactSort;
use pelton_rings::{PriorityReceiver, Receiver, priority_ring, spsc};
use pelton_sys::{Clock, CpuSet, spawn_named};

pub use pelton_sys::{
    RawLimits, drop_page_cache, loopback_rtt_ns, process_rss_bytes, raw_fdatasync_ns, raw_limits,
    raw_read_bytes_per_s, raw_write_bytes_per_s, thread_cpu_ns, thread_switches,
};

/// Capacity of the measured rings; the default size of a producer's queue.
const RING_SLOTS: usize = 1_024;
/// Messages pushed or popped at a time.
const CHUNK: usize = 64;
/// Spins before yielding. For round trips about 10 us, so only if the other thread was preempted.
/// A pipeline has its ring as a buffer and yields sooner.
const SPINS_ROUND_TRIP: u32 = 1 << 12;
const SPINS_PIPELINE: u32 = 1 << 7;
/// Limit on samples, to bound memory.
const ROUNDS_MAX: usize = 1 << 20;
/// The size of a run or of a slot's header.
type Payload = [u64; 4];
/// Tells the other thread to exit.
const STOP: Payload = [u64::MAX; 4];

/// Round trips between two threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoundTrips {
    /// The median, in nanoseconds.
    pub p50_ns: u64,
    /// Round trips measured, excluding the first tenth as warm-up.
    pub count: usize,
    /// Round trips in which the calling thread yielded its CPU.
    pub gave_up: usize,
}

impl RoundTrips {
    /// Returns true if the threads did not each have a CPU, so the median measures the scheduler.
    #[must_use]
    pub fn are_noisy(&self) -> bool {
        self.count < 100 || self.gave_up * 100 > self.count
    }
}

/// Starts the other thread of a measurement, on the CPUs of the calling thread.
fn spawn_peer(body: impl FnOnce() + Send + 'static) -> io::Result<std::thread::JoinHandle<()>> {
    let cpus = CpuSet::of_this_thread();
    spawn_named("pelton-limit", move || {
        let _ = cpus.and_then(|cpus| cpus.apply());
        body();
    })
}

/// Measures round trips over two SPSC rings between two spinning threads for `for_ns`, and at least
/// once. One message is in flight at a time.
///
/// # Errors
/// If the thread cannot be spawned.
pub fn ring_round_trips(for_ns: u64) -> io::Result<RoundTrips> {
    let (mut ping_tx, mut ping_rx) = spsc::<Payload>(RING_SLOTS);
    let (mut pong_tx, mut pong_rx) = spsc::<Payload>(RING_SLOTS);
    let echo = spawn_peer(move || {
        loop {
            let (message, _) = pop_spinning(&mut ping_rx);
            if message == STOP {
                return;
            }
            assert!(
                pong_tx.push(message).is_ok(),
                "only one message is in flight"
            );
        }
    })?;
    let clock = Clock::new();
    let end_ns = clock.now_ns() + for_ns;
    let mut samples = Vec::new();
    loop {
        let (round, start_ns) = (samples.len() as u64, clock.now_ns());
        assert!(
            ping_tx.push([round; 4]).is_ok(),
            "only one message is in flight"
        );
        let ([echoed, ..], gave_up) = pop_spinning(&mut pong_rx);
        assert_eq!(echoed, round, "the echo must match");
        let now_ns = clock.now_ns();
        samples.push((now_ns - start_ns, gave_up));
        if now_ns >= end_ns || samples.len() == ROUNDS_MAX {
            break;
        }
    }
    assert!(ping_tx.push(STOP).is_ok(), "the ring is empty");
    join(echo)?;
    let warm_up = samples.len() / 10;
    let measured = &mut samples[warm_up..];
    measured.compact_sort();
    Ok(RoundTrips {
        p50_ns: measured[measured.len() / 2].0,
        count: measured.len(),
        gave_up: measured.iter().filter(|(_, gave_up)| *gave_up).count(),
    })
}

/// Measures messages per second to another thread and back over two SPSC rings, the hops of a
/// publish and a delivery. Runs for `for_ns`, in chunks of 64.
///
/// # Errors
/// If the thread cannot be spawned.
pub fn ring_pipeline_per_s(for_ns: u64) -> io::Result<u64> {
    let (mut ping_tx, mut ping_rx) = spsc::<Payload>(RING_SLOTS);
    let (mut pong_tx, mut pong_rx) = spsc::<Payload>(RING_SLOTS);
    let middle = spawn_peer(move || {
        let (mut backoff, mut done) = (Backoff::new(SPINS_PIPELINE), false);
        while !done {
            let room = pong_tx.free().min(CHUNK);
            let popped = std::iter::from_fn(|| ping_rx.pop());
            let mut chunk = popped
                .take(room)
                .inspect(|message| done |= *message == STOP);
            if pong_tx.push_chunk(&mut chunk) == 0 {
                backoff.snooze();
            } else {
                backoff.reset();
            }
        }
    })?;
    let clock = Clock::new();
    let start_ns = clock.now_ns();
    let (mut pushed, mut popped, mut in_order) = (0, 0, true);
    let mut backoff = Backoff::new(SPINS_PIPELINE);
    loop {
        let before = pushed + popped;
        let done = pushed > 0 && clock.now_ns() - start_ns >= for_ns;
        if !done {
            let mut numbers = (pushed..).map(|number| [number; 4]).take(CHUNK);
            pushed += ping_tx.push_chunk(&mut numbers) as u64;
        } else if popped == pushed {
            break;
        }
        pong_rx.pop_chunk(CHUNK, |[number, ..]| {
            in_order &= number == popped;
            popped += 1;
        });
        if pushed + popped - before == 0 {
            backoff.snooze();
        } else {
            backoff.reset();
        }
    }
    let took_ns = clock.now_ns() - start_ns;
    assert!(ping_tx.push(STOP).is_ok(), "the ring is empty");
    join(middle)?;
    assert!(in_order, "rings keep order");
    Ok(per_second(popped, took_ns))
}

/// The cost of passing a data item through an inbox, in nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LaneCost {
    /// With two-lane scheduling: a control check and a credit update per item.
    pub two_lanes_ns: f64,
    /// From the data ring alone.
    pub one_ring_ns: f64,
}

/// Measures the median cost of a push and pop on the calling thread for about `for_ns`, alternating
/// between both modes.
#[must_use]
pub fn lane_cost(for_ns: u64) -> LaneCost {
    type LaneReceiver = PriorityReceiver<u64, u64>;
    const BURSTS: u64 = 512;
    let (ring, mut receiver) = priority_ring::<u64, u64>(RING_SLOTS, RING_SLOTS);
    let clock = Clock::new();
    let mut round = |take: fn(&mut LaneReceiver) -> bool| {
        let start_ns = clock.now_ns();
        for _ in 0..BURSTS {
            for item in 0..CHUNK as u64 {
                assert!(
                    ring.push_data(black_box(item)).is_ok(),
                    "the ring was drained"
                );
            }
            while take(&mut receiver) {}
        }
        (clock.now_ns() - start_ns) as f64 / (BURSTS * CHUNK as u64) as f64
    };
    let end_ns = clock.now_ns() + for_ns;
    let (mut two_lanes, mut one_ring) = (Vec::new(), Vec::new());
    while one_ring.is_empty() || clock.now_ns() < end_ns {
        two_lanes.push(round(|receiver| black_box(receiver.pop()).is_some()));
        one_ring.push(round(|receiver| black_box(receiver.pop_data()).is_some()));
    }
    let median = |mut ns: Vec<f64>| {
        ns.compact_sort_by(f64::total_cmp);
        ns[ns.len() / 2]
    };
    LaneCost {
        two_lanes_ns: median(two_lanes),
        one_ring_ns: median(one_ring),
    }
}

/// Returns the next message and whether the thread yielded while waiting.
fn pop_spinning(ring: &mut Receiver<Payload>) -> (Payload, bool) {
    let (mut backoff, mut gave_up) = (Backoff::new(SPINS_ROUND_TRIP), false);
    loop {
        if let Some(message) = ring.pop() {
            return (message, gave_up);
        }
        gave_up |= backoff.snooze();
    }
}

/// Spins, and yields after every `spins` attempts.
struct Backoff {
    spins: u32,
    left: u32,
}

impl Backoff {
    fn new(spins: u32) -> Backoff {
        Backoff { spins, left: spins }
    }

    fn reset(&mut self) {
        self.left = self.spins;
    }

    /// Returns true if it yielded.
    fn snooze(&mut self) -> bool {
        self.left -= 1;
        if self.left > 0 {
            spin_loop();
            return false;
        }
        std::thread::yield_now();
        self.reset();
        true
    }
}

fn join(thread: JoinHandle<()>) -> io::Result<()> {
    thread
        .join()
        .map_err(|_| io::Error::other("a measuring thread panicked"))
}

fn per_second(count: u64, took_ns: u64) -> u64 {
    let per_s = u128::from(count) * 1_000_000_000 / u128::from(took_ns.max(1));
    u64::try_from(per_s).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ring_baselines_are_measured() {
        let trips = ring_round_trips(2_000_000).unwrap();
        assert!(trips.p50_ns > 0 && trips.count > 0, "{trips:?}");
        assert!(ring_pipeline_per_s(2_000_000).unwrap() > 0);
        assert_eq!(per_second(1_000, 1_000_000), 1_000_000);
        let LaneCost {
            two_lanes_ns,
            one_ring_ns,
        } = lane_cost(2_000_000);
        assert!(two_lanes_ns > 0.0 && one_ring_ns > 0.0);
    }

    #[test]
    fn threads_sharing_a_cpu_finish_and_are_reported_as_noisy() {
        let cpu = pelton_sys::cpus_allowed().iter().next().expect("a CPU");
        let shared = spawn_named("pelton-limit-test", move || {
            pelton_sys::pin(cpu).unwrap();
            let trips = ring_round_trips(20_000_000).unwrap();
            assert!(trips.are_noisy(), "{trips:?}");
            assert!(ring_pipeline_per_s(20_000_000).unwrap() > 0);
        });
        shared.unwrap().join().unwrap();
    }
}
