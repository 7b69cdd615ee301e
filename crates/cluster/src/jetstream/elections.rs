//! Follows the elections of stream leaders.
//!
//! A request to a leader that is cut off gets no answer. Waiting for its timeout would add up to a
//! second per request to the election.
//!
//! So nodes repeat their writes as soon as NATS announces the new leader.
//! `tests/cluster/run.sh cut_nats_leader` prints the pause of receipts beside that of a plain NATS
//! client on the same streams.

use std::time::Duration;

use async_nats::Client;
use futures_util::StreamExt as _;
use tokio::sync::broadcast;
use tokio::time;

use crate::error::{Error, Result};
use crate::task::boxed;

const ADVISORIES: &str = "$JS.EVENT.ADVISORY.STREAM.LEADER_ELECTED.";

/// A leader announces itself just before it subscribes to the stream's subjects.
const READY_AFTER: Duration = Duration::from_millis(50);

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Elections(broadcast::Sender<String>);

impl Elections {
    pub(crate) async fn follow(client: &Client) -> Result<Elections> {
        let advisories = client.subscribe(format!("{ADVISORIES}*")).await;
        let mut advisories = advisories.map_err(|it| Error::nats("subscribe", it))?;
        let streams = broadcast::Sender::new(1_024);
        let elections = Elections(streams.clone());
        tokio::spawn(boxed(async move {
            while let Some(advisory) = advisories.next().await {
                let _ = streams.send(advisory.subject.trim_start_matches(ADVISORIES).to_owned());
            }
        }));
        Ok(elections)
    }

    /// Waits until `stream` gets a new leader. This is only a hint, since an advisory can be lost.
    pub(crate) async fn wait(&self, stream: &str) {
        let mut elected = self.0.subscribe();
        while elected.recv().await.is_ok_and(|it| it != stream) {}
        time::sleep(READY_AFTER).await;
    }

    /// Runs an idempotent request, and starts it again whenever `stream` gets a new leader.
    pub(crate) async fn repeat<F: Future>(
        &self,
        stream: &str,
        request: impl Fn() -> F,
    ) -> F::Output {
        loop {
            tokio::select! {
                biased;
                answer = request() => return answer,
                () = self.wait(stream) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_starts_again_only_for_its_own_stream() {
        for (stream, expected) in [("own", READY_AFTER), ("other", Duration::ZERO)] {
            let (elections, began) = (Elections(broadcast::Sender::new(1)), time::Instant::now());
            let request = || async move {
                let sent = began.elapsed();
                time::sleep(Duration::from_secs(1)).await;
                sent
            };
            let elect = async { elections.0.send(stream.to_owned()).unwrap() };
            assert_eq!(
                tokio::join!(elections.repeat("own", request), elect).0,
                expected
            );
        }
    }
}
