//! Frees space when JetStream is full, by moving all logs to the object store.
//!
//! A trim would need an append and a lease, and both need space. This needs neither, so every node does
//! it for every log. Appends wait until the ballast is back, or they would use up its space.
//!
//! The nodes take three steps:
//!
//! 1. They delete the ballast. This must come first, because full NATS servers elect no leaders,
//!    and so cannot purge anything.
//! 2. They copy each log, except its last message, to the object store and purge the stream. A
//!    takeover reads that copy, and later trims delete it.
//! 3. They refill the ballast, or a smaller one if it does not fit, and resume. The next node that
//!    starts restores its size.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pelton_shard::cluster::ShardSize;
use pelton_shard::{Volume as _, log};
use tokio::time;

use crate::error::{Error, Result};
use crate::jetstream::ballast::Ballast;
use crate::jetstream::nats::retry_during_election;
use crate::log::JetStream;
use crate::membership::session::Session;
use crate::retries::Request;

/// NATS servers take up to 1.5 s to tell each other what an account uses.
const ACCOUNTING_DELAY: Duration = Duration::from_secs(2);

/// The time that other nodes get to move the logs, if this one cannot.
const SPILL_RETRY_DELAY: Duration = Duration::from_secs(10);

/// How often a missing ballast is replaced.
const REFILL_INTERVAL: Duration = Duration::from_secs(60);

const REFILL_RETRY_DELAY: Duration = Duration::from_secs(1);

const MEASURE_INTERVAL: Duration = Duration::from_secs(5);

/// The measurements in a row without a lease that outlast an election.
const SUSPECT_AFTER: u32 = 3;

/// Never returns.
pub(crate) async fn keep_space(session: Arc<Session>) {
    let holds = &session.nats.holds;
    let ballast = Ballast::new(&session.nats, &session.options.name);
    let usual = Ballast::messages_for(session.shards);
    // Releases before that format take a log with spills for a damaged one.
    let can_spill = || session.view.borrow().has_spread_format();
    warn(retry_during_election(|| ballast.enlarge(usual)).await);
    let mut retry = session.nats.retries.begin();
    loop {
        let (refusals, mut interval) = (holds.refusals(), REFILL_INTERVAL);
        if can_spill() && !holds.is_full() {
            let filled = retry_during_election(|| ballast.fill(usual, refusals)).await;
            retry.record(Request::Ballast, &filled);
            if !warn(filled) {
                interval = REFILL_RETRY_DELAY;
            }
        }
        if time::timeout(interval, holds.wait_until_full())
            .await
            .is_err()
        {
            continue;
        }
        log!(
            ERROR,
            "jetstream_full",
            "JetStream is full, so writes wait; give it more space"
        );
        match can_spill() {
            true => free_space(&session, &ballast, usual).await,
            false => wait_for_space(&session, &ballast).await,
        }
        log!(INFO, "jetstream_freed", "writes to JetStream resume");
    }
}

/// Returns once appends can proceed. `messages` is the size of the ballast.
async fn free_space(session: &Session, ballast: &Ballast<'_>, mut messages: u32) {
    let holds = &session.nats.holds;
    let mut retry = session.nats.retries.begin();
    while holds.is_full() {
        warn(retry_during_election(|| ballast.release()).await);
        let spilled = spill_all(session).await;
        retry.record(Request::Spill, &spilled);
        let is_spilled = warn(spilled);
        time::sleep(if is_spilled {
            ACCOUNTING_DELAY
        } else {
            SPILL_RETRY_DELAY
        })
        .await;
        // Even after a failure, since another node or an operator may have made room.
        let refusals = holds.refusals();
        let is_filled = warn(retry_during_election(|| ballast.fill(messages, refusals)).await);
        if is_spilled || is_filled {
            holds.on_space_freed(refusals);
        }
        // If it does not fit beside empty logs, the cluster can still run with a smaller one.
        if is_spilled {
            messages = messages.div_ceil(2);
        }
    }
}

async fn wait_for_space(session: &Session, ballast: &Ballast<'_>) {
    let holds = &session.nats.holds;
    while holds.is_full() {
        let refusals = holds.refusals();
        time::sleep(MEASURE_INTERVAL).await;
        if !ballast.is_needed().await {
            holds.on_space_freed(refusals);
        }
    }
}

/// One log that NATS cannot serve is no failure, or it would stop all others.
async fn spill_all(session: &Session) -> Result<()> {
    retry_during_election(|| session.leases.refresh()).await?;
    // Nodes then share the work.
    let mut shards = Vec::from_iter(0..session.shards);
    fastrand::shuffle(&mut shards);
    for shard in shards {
        // Naming a sequence keeps a missing stream from being created.
        let spill = || async move { session.open_stream(shard, 1).await?.spill().await };
        match retry_during_election(spill).await {
            Err(error @ Error::Objects(_)) => return Err(error),
            Err(Error::Damaged(_)) => {}
            result => drop(warn(result)),
        }
    }
    Ok(())
}

/// Returns false after logging a failure.
fn warn(result: Result<()>) -> bool {
    result
        .inspect_err(|it| log!(WARN, "jetstream_space", "{it}"))
        .is_ok()
}

/// Measures this node's shards, and notices a full JetStream that refuses no write because its streams
/// have no leaders. Never returns.
pub(crate) async fn measure(session: Arc<Session>) {
    let (nats, cluster) = (&session.nats, &session.options.name);
    let mut without_lease = 0;
    loop {
        time::sleep(MEASURE_INTERVAL).await;
        let has_lease = session.view.borrow().has_ownership_lease();
        without_lease = if has_lease || nats.holds.is_full() {
            0
        } else {
            without_lease + 1
        };
        if without_lease >= SUSPECT_AFTER && Ballast::new(nats, cluster).is_needed().await {
            nats.on_full();
        }
        if !has_lease {
            continue;
        }
        let (running, mut sizes) = (session.running.borrow().clone(), BTreeMap::new());
        for (shard, (volume, _)) in running {
            if let Ok(stream) = nats
                .jetstream
                .get_stream(JetStream::name(cluster, shard))
                .await
            {
                let packs = volume.files().into_iter().filter(|it| it.id.is_pack());
                let size = ShardSize {
                    stream_bytes: stream.cached_info().state.bytes,
                    pack_bytes: packs.map(|it| it.bytes).sum(),
                };
                sizes.insert(shard, size);
            }
        }
        session.sizes.send_replace(sizes);
    }
}
