//! Explains what the keys of a keyed pool wait for.

use pelton_storage::TopicSlot;

use crate::api::{Wait, Why};
use crate::context::Ctx;
use crate::keys::{KeyReport, KeyWait};
use crate::selector::KeyedPool;

/// The most keys listed for one kind of reason.
pub(super) const KEYS_LISTED_MAX: usize = 16;

/// Lists the keys with the longest queues, after the bound on memory if they have reached that.
pub(super) fn explain(pool: &KeyedPool, slot: TopicSlot, cx: &Ctx) -> Vec<Why> {
    let (longest, queued) = (pool.queues.longest(KEYS_LISTED_MAX), pool.queues.queued());
    let share = |it: &KeyReport| it.waiting as f64 / queued.max(it.waiting) as f64;
    let full = pool.scan.is_full.then(|| Why::KeyLookAheadFull {
        in_replay: queued,
        limit: queued,
        hottest_hash: longest.first().map(|it| it.hash),
        hottest_share: longest.first().map_or(0.0, share),
    });
    let describe = |report: KeyReport| {
        let (hash, key) = (report.hash, report.name);
        let position = report.ordinal.and_then(|it| cx.log.position(slot, it));
        let waiting = u32::try_from(report.waiting).unwrap_or(u32::MAX);
        match report.wait {
            KeyWait::Busy {
                running,
                backing_off,
            } => Why::KeyBusy {
                hash,
                key,
                position,
                waiting,
                running,
                backing_off,
            },
            KeyWait::Throttled { until_ns } => Why::KeyRateLimited {
                hash,
                key,
                position,
                waiting,
                next_token_in_us: until_ns.saturating_sub(cx.now.mono_ns) / 1_000,
            },
            KeyWait::Turn => Why::KeyQueued {
                hash,
                key,
                position,
                waiting,
            },
        }
    };
    full.into_iter()
        .chain(longest.into_iter().map(describe))
        .collect()
}

/// Classifies the wait of a pool in which no key may start a job.
pub(super) fn wait(pool: &KeyedPool, has_backoffs: bool) -> Wait {
    if pool.scan.is_full {
        Wait::KeyLookAheadFull
    } else if pool.queues.throttled_keys() > 0 {
        Wait::RateLimited
    } else if has_backoffs {
        Wait::RedeliveryDelay
    } else {
        Wait::KeyBlocked
    }
}
