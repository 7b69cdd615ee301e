//! Finds out whether the object store fails for this node alone.
//!
//! Only then does it help to give up shards. If it fails for all, an owner still accepts sends, whereas
//! a takeover would wait. So while a node is failing, all nodes make each kind of request, and upload as
//! much as that node could not.
//!
//! A node that has given up its shards makes no other requests. It is failing until its probe succeeds.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time;

use super::calls::scratch;
use crate::error::Error;
use crate::membership::session::{Access, Session};
use crate::objects::Objects;
use crate::retries::{Failure, PATIENCE, Request};

/// The time between two writes to a key. Google Cloud Storage and Cloudflare R2 refuse more of them.
const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(5);

/// The failed probes in a row during which another node's must succeed. They outlast one that hangs,
/// since nodes do not see the start or the end of an outage at the same time.
const FAILURES_ALONE: u32 = 8;

/// Makes no request while nothing fails, here or on another node.
pub(crate) async fn watch_store(session: Arc<Session>) {
    let (objects, retries) = (scratch(&session.objects), &session.nats.retries);
    let (mut failures_seen, mut failures_alone, mut retry) = (0, 0, retries.begin());
    loop {
        time::sleep(INTERVAL).await;
        let (failures, wanted) = (objects.failures(), session.view.borrow().refused_bytes());
        let call_bytes = session.refused_call_bytes.swap(0, Ordering::Relaxed);
        let is_due = std::mem::replace(&mut failures_seen, failures) != failures
            || call_bytes > 0
            || retries.find(Duration::ZERO, Failure::is_of_store).is_some()
            || wanted.is_some()
            // A node of 0.7.0 asks for probes only in this way.
            || session.view.borrow().has_failing_node();
        if !is_due {
            session.access.send_replace(Access::default());
            continue;
        }
        let refused_before = session.access.borrow().refused_bytes.unwrap_or(0);
        let own_bytes = retries.upload_bytes().max(call_bytes).max(refused_before);
        let (bytes, mut access) = (own_bytes.max(wanted.unwrap_or(0)), Access::default());
        match probe(&objects, &session.id, bytes).await {
            Ok(()) => {
                retry.on_success();
                (failures_alone, access.probed_bytes) = (0, Some(bytes));
            }
            Err((request, error)) => {
                retry.on_failure(request, &error);
                let is_alone = session.view.borrow().has_peer_with_store(bytes);
                failures_alone = if is_alone { failures_alone + 1 } else { 0 };
                // The shards would come back to a node that does not yet count as failing.
                let gives_way = failures_alone >= FAILURES_ALONE
                    && retries.find(PATIENCE, Failure::is_of_store).is_some();
                (access.refused_bytes, access.fails_alone) =
                    (Some(own_bytes), gives_way.then_some(error));
            }
        }
        session.access.send_replace(access);
    }
}

/// Lists, and writes, reads and deletes the object `name`, which no other node uses.
async fn probe(objects: &Objects, name: &str, bytes: usize) -> Result<(), (Request, Error)> {
    // The other requests have the time that real ones have, which a large upload may need.
    let listed = time::timeout(TIMEOUT, objects.folders()).await;
    let listed = listed.unwrap_or_else(|_| Err(Error::Objects("timed out".to_owned())));
    listed.map_err(|it| (Request::List, it))?;
    let put = objects.put(name, vec![0; bytes.max(1)].into()).await;
    // The size may be that of another node. If it counted as this one's too, the nodes would keep it alive
    // among them after the last real upload of that size.
    put.map_err(|it| (Request::Upload(0), it))?;
    let read = objects.get_range(name, 0..1).await;
    read.map_err(|it| (Request::Download, it))?;
    time::sleep(INTERVAL).await;
    let deleted = objects.delete(name).await;
    deleted.map_err(|it| (Request::Delete, it))
}
