//! Tells the engine's server, if it has one, about the topics that the program opens and deletes.

use crate::pending::{Pending, poll_reply};
use crate::port::ReplyFrom;
use crate::wait::WaitPolicy;

#[cfg(feature = "server")]
pub(crate) use pelton_server::Link;

/// Without the feature `server`, an engine never has one.
#[cfg(not(feature = "server"))]
#[derive(Clone, Debug, Default)]
pub(crate) struct Link(());

#[cfg(not(feature = "server"))]
impl Link {
    pub(crate) fn database(&self) -> Option<pelton_shard::Kv> {
        None
    }

    pub(crate) fn opened(&self, _topic: &str) -> Option<ReplyFrom<()>> {
        None
    }

    pub(crate) fn deleted(&self, _topic: &str) -> Option<ReplyFrom<()>> {
        None
    }
}

/// Completes when `request` has, and if that succeeded, when the server has handled `report`.
/// Dropping the result cancels neither step.
pub(crate) fn then_report<T: Send + 'static, E: Send + 'static>(
    wait: WaitPolicy,
    request: Pending<Result<T, E>>,
    report: impl FnOnce() -> Option<ReplyFrom<()>> + Send + 'static,
) -> Pending<Result<T, E>> {
    Pending::of_future(wait, async move {
        let value = request.await?;
        if let Some(handled) = report() {
            Pending::new(wait, move |waker| poll_reply(&handled, waker).map(drop)).await;
        }
        Ok(value)
    })
    .complete_on_drop()
}
