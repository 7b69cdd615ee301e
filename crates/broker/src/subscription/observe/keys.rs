//! Explains what the keys of a keyed pool or of Key_Shared consumers wait for.

use pelton_storage::TopicSlot;

use crate::api::{Wait, Why};
use crate::context::Ctx;
use crate::ids::Port;
use crate::keys::{KeyOrder, KeyReport, KeyWait};
use crate::selector::KeyedPool;
use crate::subscription::SubInfo;
use crate::subscription::dispatch::key_shared::hash_of;

/// The most keys listed for one kind of reason.
const KEYS_LISTED_MAX: usize = 16;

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
                own_concurrency,
            } => Why::KeyBusy {
                own_concurrency,
                hash,
                key,
                position,
                waiting,
                running,
                backing_off,
            },
            KeyWait::Paused { until_ms } => Why::KeyPaused {
                hash,
                key,
                position,
                waiting,
                until_unix_ms: until_ms,
                left_ms: until_ms.map(|it| it.saturating_sub(cx.now.wall_ms)),
            },
            KeyWait::Throttled {
                until_ns,
                has_own_rate,
            } => Why::KeyRateLimited {
                has_own_rate,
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
    let remedy = pool.scan.is_full.then(|| Why::KeyQueuesFull {
        jobs: queued,
        resting_keys: pool.queues.resting_keys(),
    });
    // Only their retries keep jobs without limits from starting.
    let keyless = longest.iter().find_map(|it| match it.wait {
        KeyWait::Busy { backing_off, .. } if it.is_exempt => Some(Why::RetriesFull {
            entries: backing_off.into(),
        }),
        _ => None,
    });
    full.into_iter()
        .chain(remedy)
        .chain(keyless)
        .chain(longest.into_iter().map(describe))
        .collect()
}

/// Classifies the wait of a pool in which no key may start a job.
pub(super) fn wait(pool: &KeyedPool, has_backoffs: bool) -> Wait {
    if pool.scan.is_full {
        Wait::KeyLookAheadFull
    } else if pool.queues.throttled_keys() > 0 {
        Wait::RateLimited
    } else if pool.queues.has_paused_keys() {
        Wait::Paused
    } else if has_backoffs {
        Wait::RedeliveryDelay
    } else {
        Wait::KeyBlocked
    }
}

/// Lists what the keys of Key_Shared consumers wait for. `limit` is the look-ahead limit.
pub(super) fn explain_order(
    order: &KeyOrder,
    limit: u64,
    ports: &[Port],
    info: &SubInfo,
    cx: &Ctx,
) -> Vec<Why> {
    let mut whys = Vec::new();
    let name = |slot| {
        let consumer = info.consumer_at(Port(slot), cx);
        consumer.map_or_else(String::new, |consumer| consumer.name().to_owned())
    };
    // Without consumers the limit is 0, but it is not what entries wait for.
    if order.in_replay() >= limit && !ports.is_empty() {
        let hottest = order.hottest();
        let share = |(_, entries)| f64::from(entries) / order.in_replay().max(1) as f64;
        whys.push(Why::KeyLookAheadFull {
            in_replay: order.in_replay(),
            limit,
            hottest_hash: hottest.map(|(hash, _)| hash),
            hottest_share: hottest.map_or(0.0, share),
        });
    }
    let drains = order.draining().filter(|drain| drain.waiting > 0);
    whys.extend(drains.take(KEYS_LISTED_MAX).map(|drain| Why::KeyDraining {
        hash: drain.hash,
        old_owner: name(drain.holder),
        new_owner: drain.owner.map(name),
        left: drain.left,
    }));
    let no_owner = order.without_owner().take(KEYS_LISTED_MAX);
    whys.extend(no_owner.map(|hash| Why::KeyNoOwner { hash }));
    for &slot in ports {
        let ready = order.first_ready(slot.0);
        let (Some(ordinal), Some(consumer)) = (ready, info.consumer_at(slot, cx)) else {
            continue;
        };
        let Some(owner_reason) = consumer.blocked_by().map(Wait::name) else {
            continue;
        };
        whys.push(Why::KeyBlocked {
            hash: hash_of(&cx.log, info.topic.slot, ordinal),
            position: cx.log.position(info.topic.slot, ordinal),
            owner: consumer.name().to_owned(),
            owner_reason,
        });
    }
    whys
}
