//! One tenure of a logical shard on this node: take the ownership record, fence, recover, serve, release.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pelton_shard::cluster::Host;
use pelton_shard::{HeldDescriptors, ReplyFrom, ShardLoad, log};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::{self, Instant};

use super::calls;
use crate::error::{Error, Result};
use crate::jetstream::nats::retry_during_election;
use crate::membership::session::Session;
use crate::membership::view::{Activity, NO_ROOM, Ownership, Phase};
use crate::options::is_disabled;
use crate::retries::{Failure, Request};
use crate::volume::ReplicatedVolume;

/// The interval of load samples and of balancing rounds.
pub(crate) const ROUND: Duration = Duration::from_secs(2);

const HUNG_AFTER_ROUNDS: u32 = 15;

/// The pause before a shard that has failed is given up, so that it does not race from node to node.
const FAILURE_DELAY: Duration = Duration::from_secs(1);

/// How long an append or a trim may fail while the node has its lease. This outlasts several elections.
const LOG_PATIENCE: Duration = Duration::from_secs(30);

struct Tenure {
    session: Arc<Session>,
    host: Arc<dyn Host>,
    shard: u32,
    epoch: u64,
}

/// Runs a shard that is assigned to this node, until it is handed over, lost or has failed.
///
/// It holds a permit of `room` from before the replay until the engine has stopped.
pub(crate) async fn own(
    session: Arc<Session>,
    host: Arc<dyn Host>,
    room: Arc<Semaphore>,
    shard: u32,
) {
    let _permit = loop {
        // A shard that is being handed over will return its permit.
        let expects_room = session.view.borrow().is_handing_over();
        match time::timeout(FAILURE_DELAY, room.acquire()).await {
            Ok(permit) => break permit,
            Err(_) if expects_room => {}
            Err(_) => return decline(&session, shard).await,
        }
    };
    let _descriptors = HeldDescriptors::of_shard();
    let take = |ownership: &mut Ownership| {
        (ownership.epoch, ownership.endpoints) = (ownership.epoch + 1, None);
        ownership.owner.as_ref() == Some(&session.id)
    };
    let Some(ownership) = session.edit_ownership(shard, take).await else {
        return;
    };
    let tenure = Tenure {
        session,
        host,
        shard,
        epoch: ownership.epoch,
    };
    let began = Instant::now();
    let opened = tokio::select! {
        biased;
        reason = tenure.wait_for_end(None) => reason.map(|()| None),
        volume = retry_during_election(|| tenure.session.open_volume(shard, &ownership)) => volume.map(Some),
    };
    let (result, reached) = match opened {
        Ok(Some(volume)) => (tenure.run(&volume, began).await, volume.sequence()),
        other => (other.map(drop), 0),
    };
    match &result {
        Ok(()) => log!(
            INFO,
            "shard_released",
            "logical shard {shard} is handed over"
        ),
        Err(Error::Fenced) => log!(
            WARN,
            "shard_lost",
            "logical shard {shard} has a newer owner"
        ),
        Err(error) => {
            let failures = &tenure.session.shard_failures;
            failures.fetch_add(1, Ordering::Relaxed);
            log!(ERROR, "shard_failed", "logical shard {shard}: {error}");
        }
    }
    if let Err(Error::Local(error)) = &result {
        tenure
            .session
            .failure
            .send_replace(Some((Instant::now(), error.clone())));
    }
    let failure = result
        .err()
        .map(|it| (tenure.session.id.clone(), it.to_string()));
    if failure.is_some() {
        time::sleep(FAILURE_DELAY).await;
    }
    let release = |ownership: &mut Ownership| {
        (ownership.owner, ownership.endpoints) = (ownership.successor.take(), None);
        (ownership.reached, ownership.failure) = (ownership.reached.max(reached), failure.clone());
    };
    tenure.edit_ownership(release).await;
}

/// Returns a shard beyond the node's capacity, which a coordinator of an older release does not know.
async fn decline(session: &Session, shard: u32) {
    let reason = format!("node {:?} {NO_ROOM}", session.options.node);
    log!(ERROR, "shard_failed", "logical shard {shard}: {reason}");
    let release = |ownership: &mut Ownership| {
        ownership.failure = Some((session.id.clone(), reason.clone()));
        ownership.owner.take().as_ref() == Some(&session.id)
    };
    session.edit_ownership(shard, release).await;
}

impl Tenure {
    /// Starts the engine, serves and stops it. The volume is closed afterwards.
    async fn run(&self, volume: &ReplicatedVolume, began: Instant) -> Result<()> {
        let (shard, running) = (self.shard, &self.session.running);
        running.send_modify(|all| drop(all.insert(shard, (volume.clone(), Activity::default()))));
        let (host, shared) = (Arc::clone(&self.host), Arc::new(volume.clone()));
        let mut start = spawn_blocking(move || host.start(shard, shared));
        let mut has_started = false;
        let serve = async {
            let started = (&mut start).await;
            has_started = true;
            let endpoints = started
                .map_err(|it| it.to_string())
                .flatten()
                .map_err(Error::Local)?;
            let calls = calls::subscribe(&self.session, shard, self.epoch).await?;
            self.edit_ownership(|it| (it.endpoints, it.failure) = (Some(endpoints.clone()), None))
                .await;
            self.session.failure.send_replace(None);
            let (epoch, ms) = (self.epoch, began.elapsed().as_millis());
            log!(
                INFO,
                "shard_taken",
                "logical shard {shard} is served in epoch {epoch}, after {ms} ms"
            );
            tokio::select! {
                () = calls::answer_all(&self.session, &self.host, shard, calls) => Err(Error::Closed),
                () = self.sample_load() => Err(Error::Local("its engine has stopped or hangs".into())),
            }
        };
        let result = tokio::select! {
            result = serve => result,
            result = self.wait_for_end(Some(volume)) => result,
            reason = volume.closed() => Err(reason),
        };
        if let Err(reason) = &result {
            // First, because closing the volume lets a paused shard run again.
            self.host.abort(shard);
            volume.close(reason.clone());
        }
        let host = Arc::clone(&self.host);
        let stop = async {
            if !has_started {
                // Its recovery may be waiting for the object store.
                volume.close(Error::Closed);
                let _ = start.await;
            }
            let is_clean = spawn_blocking(move || host.stop(shard))
                .await
                .unwrap_or(false);
            if has_started && !is_clean && *self.session.phase.borrow() != Phase::Serving {
                self.session.has_unclean_stop.store(true, Ordering::Relaxed);
            }
        };
        // The last writes need a lease too.
        let renew = async {
            let reason = self.renew_until(Some(volume), |_| false).await.err();
            volume.close(reason.unwrap_or(Error::Closed));
            std::future::pending().await
        };
        tokio::select! { () = stop => {}, () = renew => {} }
        volume.close(Error::Closed);
        running.send_modify(|all| drop(all.remove(&shard)));
        result
    }

    /// Returns when the shard should be handed over. Fails when it has another owner, or needs one
    /// whose requests succeed.
    async fn wait_for_end(&self, volume: Option<&ReplicatedVolume>) -> Result<()> {
        let mut phase = self.session.phase.subscribe();
        tokio::select! {
            reason = self.wait_until_unable() => Err(reason),
            result = self.renew_until_handover(volume) => result,
            _ = async { phase.wait_for(|it| *it != Phase::Serving).await.is_ok() } => Ok(()),
        }
    }

    /// Returns why this node cannot serve the shard although another may.
    ///
    /// A shard that cannot append is of no use where it is, so that needs no proof from another node. The
    /// next owner also checks the stream, and names a setting that is at fault. One that cannot trim still
    /// takes sends, so it stays unless there is a node that is not failing.
    async fn wait_until_unable(&self) -> Error {
        loop {
            if let Some(error) = self.session.access.borrow().fails_alone.clone() {
                return error;
            }
            let has_peer = self.session.view.borrow().has_working_peer();
            let is_cause = |it: &Failure| match it.request {
                Request::Append(shard) => shard == self.shard,
                // The probes decide about the object store.
                Request::Trim(shard) => shard == self.shard && has_peer && !it.is_of_store(),
                _ => false,
            };
            if let Some(failure) = self.session.nats.retries.find(LOG_PATIENCE, is_cause) {
                return Error::Local(failure.error.to_string());
            }
            time::sleep(FAILURE_DELAY).await;
        }
    }

    /// Returns once the shard has a successor that it may go to.
    ///
    /// The coordinator plans with samples that are seconds old, and one of 0.7.0 does not consider memory
    /// topics at all. So the owner refuses a move that would lose messages, unless an operator wants it.
    async fn renew_until_handover(&self, volume: Option<&ReplicatedVolume>) -> Result<()> {
        loop {
            self.renew_until(volume, |it| it.successor.is_some())
                .await?;
            let is_directed = || self.session.view.borrow().is_directed(self.shard);
            // Not abandoned with the successor, because the engine may already refuse sends.
            let may_go = tokio::select! {
                may_go = async { is_directed() || self.close_idle_memory().await } => may_go,
                result = self.renew_until(volume, |_| false) => return result,
            };
            if may_go {
                return Ok(());
            }
            let refuse = async {
                self.edit_ownership(|it| it.successor = None).await;
                // The view may go straight from this successor to the next.
                time::sleep(ROUND).await;
            };
            tokio::select! {
                () = refuse => {}
                result = self.renew_until(volume, |it| it.successor.is_none()) => result?,
            }
        }
    }

    /// Returns whether the memory topics are idle, and then take no more sends. An engine that hangs is
    /// given up by [`Tenure::sample_load`].
    async fn close_idle_memory(&self) -> bool {
        if self.last_activity().has_memory_messages {
            return false;
        }
        let Some(sample) = self.host.load(self.shard, true) else {
            return true;
        };
        let is_idle = sample.await.is_ok_and(|it| !it.has_memory_messages);
        self.update_activity(|it| it.has_memory_messages |= !is_idle);
        is_idle
    }

    fn last_activity(&self) -> Activity {
        let running = self.session.running.borrow();
        running.get(&self.shard).map(|it| it.1).unwrap_or_default()
    }

    fn update_activity(&self, update: impl FnOnce(&mut Activity)) {
        self.session.running.send_modify(|all| {
            all.entry(self.shard).and_modify(|it| update(&mut it.1));
        });
    }

    /// Extends the volume's lease with every heartbeat. The bucket's changes arrive in order, so a
    /// heartbeat that was stored after a takeover extends nothing.
    async fn renew_until(
        &self,
        volume: Option<&ReplicatedVolume>,
        is_done: impl Fn(&Ownership) -> bool,
    ) -> Result<()> {
        let (mut view, obeys) = (self.session.view.clone(), !is_disabled("lease"));
        loop {
            let (ownership, end) = {
                let view = view.borrow_and_update();
                (view.ownership(self.shard).0, view.lease_end())
            };
            if obeys && !self.holds(&ownership) {
                return Err(Error::Fenced);
            }
            volume.filter(|_| obeys).inspect(|it| it.set_lease_end(end));
            if self.holds(&ownership) && is_done(&ownership) {
                return Ok(());
            }
            view.changed().await.map_err(|_| Error::Closed)?;
        }
    }

    /// Returns if the engine stops, or answers nothing although it is not paused.
    async fn sample_load(&self) {
        let (host, shard, session) = (&self.host, self.shard, &self.session);
        let mut mean = MeanLoad::default();
        let report = |load: ShardLoad| {
            let mean = mean.add(load.sample.report().score);
            self.update_activity(|it| {
                (it.load, it.has_memory_messages) = (mean, load.has_memory_messages);
            });
        };
        let has_lease = || session.view.borrow().has_ownership_lease();
        sample(
            || host.is_running(shard),
            has_lease,
            || host.load(shard, false),
            report,
        )
        .await;
    }

    fn holds(&self, ownership: &Ownership) -> bool {
        ownership.owner.as_ref() == Some(&self.session.id) && ownership.epoch == self.epoch
    }

    /// Does nothing if the tenure has ended.
    async fn edit_ownership(&self, edit: impl Fn(&mut Ownership)) {
        let edit =
            |ownership: &mut Ownership| self.holds(ownership).then(|| edit(ownership)).is_some();
        self.session.edit_ownership(self.shard, edit).await;
    }
}

/// A shard's load over about three rounds. A node that joins gets its share at once, so one sample must
/// not decide it.
#[derive(Default)]
struct MeanLoad {
    samples: u8,
    mean: f64,
}

impl MeanLoad {
    fn add(&mut self, load: f64) -> f64 {
        // The first sample covers only the engine's start.
        if self.samples > 0 {
            self.mean += (load - self.mean) / f64::from(self.samples);
        }
        self.samples = (self.samples + 1).min(3);
        self.mean
    }
}

/// Asks an engine once a round and reports each answer, until it stops or hangs. An engine without a
/// lease is paused, so its silence does not count.
async fn sample<T>(
    is_running: impl Fn() -> bool,
    has_lease: impl Fn() -> bool,
    ask: impl Fn() -> Option<ReplyFrom<T>>,
    mut report: impl FnMut(T),
) {
    let (mut request, mut silent_rounds) = (None, 0);
    while is_running() && silent_rounds < HUNG_AFTER_ROUNDS {
        request = request.or_else(&ask);
        time::sleep(ROUND).await;
        match request.as_ref().map(ReplyFrom::try_take) {
            Some(Ok(None)) if has_lease() => silent_rounds += 1,
            Some(Ok(None)) => silent_rounds = 0,
            Some(Ok(Some(answer))) => {
                (request, silent_rounds) = (None, 0);
                report(answer);
            }
            Some(Err(_)) | None => request = None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    #[test]
    fn the_mean_load_omits_the_start_and_damps_a_spike() {
        let mut mean = MeanLoad::default();
        let means = [90.0, 4.0, 8.0, 6.0, 36.0].map(|it| mean.add(it) as u32);
        assert_eq!(means, [0, 4, 6, 6, 16]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_engine_counts_as_hung_after_30_s_of_silence_with_a_lease() {
        let (began, reports, unanswered) = (Instant::now(), Cell::new(0), RefCell::new(Vec::new()));
        let seconds = || began.elapsed().as_secs();
        let ask = || {
            let (to, from) = pelton_shard::reply();
            match seconds() < 100 {
                true => to.send(()),
                false => unanswered.borrow_mut().push(to),
            }
            Some(from)
        };
        let has_lease = || !(120..=200).contains(&seconds());
        sample(|| true, has_lease, ask, |()| reports.set(reports.get() + 1)).await;
        assert_eq!(
            (seconds(), reports.get(), unanswered.borrow().len()),
            (230, 50, 1)
        );
    }
}
