//! Detaches the consumers of a closed connection a group at a time, so that the requests of other
//! clients do not wait behind thousands of closes.

use pelton_shard::broker::Reply;

use super::attached::Consumer;

const GROUP: usize = 64;

/// A single group is closed now, ahead of the requests of a client that reconnects.
pub(super) fn detach_all(consumers: Vec<Consumer>) -> impl Future<Output = ()> {
    let now = if consumers.len() <= GROUP { GROUP } else { 0 };
    let mut rest = Abandoned(consumers.into_iter());
    let mut group = rest.close(now);
    async move {
        pause(rest.0.as_slice()).await;
        loop {
            for closed in group {
                closed.await;
            }
            group = rest.close(GROUP);
            if group.is_empty() {
                return;
            }
        }
    }
}

/// Keeps dispatch from giving later groups what earlier ones return, which would count as deliveries.
async fn pause(consumers: &[Consumer]) {
    consumers.iter().for_each(|it| it.set_backpressure(1, 1));
    // Closes would overtake these notices, which a shard takes in order of slots.
    let Some(last) = consumers.iter().max_by_key(|it| it.id().slot) else {
        return;
    };
    // Bounded, because a seek makes a consumer writable again.
    for _ in 0..consumers.len() {
        match last.request_stats().await {
            Ok(Reply::ConsumerStats { stats, .. }) if stats.writable => {}
            _ => return,
        }
    }
}

struct Abandoned(std::vec::IntoIter<Consumer>);

impl Abandoned {
    fn close(&mut self, count: usize) -> Vec<impl Future<Output = ()> + use<>> {
        self.0.by_ref().take(count).map(Consumer::abandon).collect()
    }
}

/// A server that stops may drop the task, while its engine goes on.
impl Drop for Abandoned {
    fn drop(&mut self) {
        self.close(usize::MAX);
    }
}
