//! Finds out whether the object store fails for this node alone.
//!
//! Only then does it help to give up shards. If it fails for all, an owner still accepts sends, whereas
//! a takeover would wait.

use std::sync::Arc;
use std::time::Duration;

use tokio::time;

use crate::error::{Error, Result};
use crate::membership::joining::MARKER;
use crate::membership::session::{Access, Session};
use crate::objects::Objects;

const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(5);

/// The failed probes in a row during which another node's must succeed. They outlast one that hangs,
/// since nodes do not see the start or the end of an outage at the same time.
const FAILURES_ALONE: u32 = 8;

/// Makes no request while nothing fails, here or on another node.
pub(crate) async fn watch_store(session: Arc<Session>) {
    let (mut failures_seen, mut failures_alone) = (0, 0);
    loop {
        time::sleep(INTERVAL).await;
        let failures = session.objects.failures();
        let is_due = std::mem::replace(&mut failures_seen, failures) != failures
            || session.access.borrow().error().is_some()
            || session.view.borrow().has_failing_node();
        if !is_due {
            session.access.send_replace(Access::Untested);
            continue;
        }
        let result = time::timeout(TIMEOUT, probe(&session.objects)).await;
        let result = result.unwrap_or_else(|_| Err(Error::Objects("timed out".to_owned())));
        let is_alone = result.is_err() && session.view.borrow().has_peer_with_store();
        failures_alone = if is_alone { failures_alone + 1 } else { 0 };
        session.access.send_replace(match result {
            Ok(()) => Access::Works,
            Err(error) if failures_alone >= FAILURES_ALONE => Access::FailsAlone(error),
            Err(error) => Access::Fails(error),
        });
    }
}

/// Lists, reads and writes, and changes nothing.
async fn probe(objects: &Objects) -> Result<()> {
    objects.folders().await?;
    match objects.get(MARKER).await? {
        Some(marker) => objects.put(MARKER, marker).await,
        None => Err(Error::Objects(format!("the object {MARKER:?} is missing"))),
    }
}
