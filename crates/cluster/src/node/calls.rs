//! Requests to the owner of a logical shard. A payload that is too large for NATS goes through the
//! object store.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_nats::{Message, RequestErrorKind, Subscriber};
use bytes::Bytes;
use futures_util::StreamExt as _;
use pelton_shard::cluster::{Host, OWNER_TIMEOUT};
use pelton_shard::log;
use tokio::time::{self, Instant};

use crate::error::{Error, Result};
use crate::jetstream::nats::RETRY_DELAY;
use crate::membership::session::Session;
use crate::membership::view::{id_prefix, unique_id};
use crate::objects::Objects;
use crate::task::boxed;

/// Below the 30 s after which clients give up.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// Also the age at which a payload is no longer needed, with room for clocks that differ.
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_secs(3_600);

/// The last byte of a message says what precedes it.
const INLINE: u8 = 0;
const OBJECT: u8 = 1;

/// The subject holds the epoch, so that a deposed owner answers nothing.
fn subject(session: &Session, shard: u32, epoch: u64) -> String {
    format!("{}.call.{shard}.{epoch}", session.options.name)
}

pub(crate) async fn call(session: &Session, shard: u32, request: Vec<u8>) -> Result<Vec<u8>> {
    let failed = |cause: &str| match session.view.borrow().has_ownership_lease() {
        true => Error::Local(format!("logical shard {shard} {cause}; try again")),
        false => Error::nats(
            format_args!("call logical shard {shard}"),
            "JetStream is unavailable",
        ),
    };
    let (deadline, mut view) = (Instant::now() + OWNER_TIMEOUT, session.view.clone());
    let request = pack(session, request).await?;
    while Instant::now() < deadline {
        let status = view.borrow().shard_status(shard);
        if status.is_serving {
            let sent = session
                .nats
                .client
                .request(subject(session, shard, status.epoch), request.clone());
            let replaced = async {
                view.wait_for(|it| it.ownership(shard).0.epoch != status.epoch)
                    .await
                    .is_ok()
            };
            let answer = tokio::select! {
                biased;
                answer = time::timeout(ANSWER_TIMEOUT, sent) => answer.map_err(|_| failed("did not answer"))?,
                _ = replaced => return Err(failed("has changed its owner")),
            };
            match answer {
                Ok(answer) if answer.payload.is_empty() => return Err(failed("could not answer")),
                Ok(answer) => return unpack(session, &answer.payload).await,
                Err(error) if error.kind() == RequestErrorKind::NoResponders => {}
                Err(error) => {
                    return Err(Error::nats(
                        format_args!("call logical shard {shard}"),
                        error,
                    ));
                }
            }
        }
        time::sleep(RETRY_DELAY).await;
    }
    Err(failed("has no owner"))
}

pub(crate) async fn subscribe(session: &Session, shard: u32, epoch: u64) -> Result<Subscriber> {
    let calls = session
        .nats
        .client
        .subscribe(subject(session, shard, epoch))
        .await;
    calls.map_err(|it| Error::nats("subscribe", it))
}

/// Answers calls until the future is dropped.
pub(crate) async fn answer_all(
    session: &Arc<Session>,
    host: &Arc<dyn Host>,
    shard: u32,
    mut calls: Subscriber,
) {
    while let Some(Message { reply, payload, .. }) = calls.next().await {
        let (session, host) = (Arc::clone(session), Arc::clone(host));
        tokio::spawn(boxed(async move {
            let answer = async {
                let answer = host.answer(shard, unpack(&session, &payload).await?).await;
                pack(&session, answer.map_err(|_| Error::Closed)?).await
            };
            let answer = answer
                .await
                .inspect_err(|it| log!(WARN, "call_failed", "logical shard {shard}: {it}"));
            if let Some(reply) = reply {
                let _ = session
                    .nats
                    .client
                    .publish(reply, answer.unwrap_or_default())
                    .await;
            }
        }));
    }
}

/// Deletes the payloads of calls that have failed, and what probes have left behind.
pub(crate) async fn sweep(objects: &Objects) -> Result<()> {
    let (objects, expired) = (scratch(objects), id_prefix(SWEEP_INTERVAL));
    for name in objects
        .names()
        .await?
        .into_iter()
        .filter(|it| *it < expired)
    {
        objects.delete(&name).await?;
    }
    Ok(())
}

/// Returns the folder of the objects that nobody needs for long. Their names begin with a time.
pub(super) fn scratch(objects: &Objects) -> Objects {
    objects.folder("calls")
}

async fn pack(session: &Session, mut payload: Vec<u8>) -> Result<Bytes> {
    let mut kind = INLINE;
    if payload.len() >= session.nats.payload_bytes_max() {
        let (name, bytes) = (unique_id(), payload.len());
        let put = scratch(&session.objects).put(&name, payload.into()).await;
        // The caller may repeat the call without end, as it does for a dead letter. The probes stand in for
        // those attempts, so they must be as large.
        let refused = &session.refused_call_bytes;
        put.inspect_err(|_| _ = refused.fetch_max(bytes, Ordering::Relaxed))?;
        (payload, kind) = (name.into_bytes(), OBJECT);
    }
    payload.push(kind);
    Ok(payload.into())
}

async fn unpack(session: &Session, message: &[u8]) -> Result<Vec<u8>> {
    let invalid = || Error::nats("read a call", "its payload is missing");
    match message.split_last().ok_or_else(invalid)? {
        (&INLINE, payload) => Ok(payload.to_vec()),
        (_, name) => {
            let (objects, name) = (scratch(&session.objects), String::from_utf8_lossy(name));
            let payload = objects.get(&name).await?.ok_or_else(invalid)?;
            // If this fails, a sweep does it.
            let _ = objects.delete(&name).await;
            Ok(payload.into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_sweep_deletes_only_expired_payloads() {
        let objects = Objects::in_memory();
        let (payloads, packs) = (scratch(&objects), objects.folder("shard-0"));
        let (expired, recent) = (id_prefix(2 * SWEEP_INTERVAL), unique_id());
        for (folder, name) in [
            (&payloads, &expired),
            (&payloads, &recent),
            (&packs, &expired),
        ] {
            folder.put(name, Bytes::new()).await.unwrap();
        }
        sweep(&objects).await.unwrap();
        assert_eq!(payloads.names().await, Ok(vec![recent]));
        assert_eq!(packs.names().await, Ok(vec![expired]));
    }
}
