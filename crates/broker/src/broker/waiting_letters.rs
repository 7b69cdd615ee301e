//! Holds the requests that append letters while the log is behind.
//!
//! A fast producer keeps the log at its limit, and takes all new room at once. A letter that was refused
//! and sent again later would seldom find any. So its request waits here, while the log makes room for it.

use crate::api::{Request, RequestError, RequestId, Resource, TopicId};
use crate::context::Ctx;
use crate::subscription::TopicInfo;
use crate::topic::Topics;

/// The held requests, oldest first. Their senders limit how many are in flight.
#[derive(Debug, Default)]
pub(super) struct WaitingLetters(Vec<Held>);

#[derive(Debug)]
struct Held {
    id: RequestId,
    topic: TopicId,
    name: String,
    request: Request,
}

impl WaitingLetters {
    /// Returns whether letters wait for `topic`. A new dead letter then queues behind them, and the
    /// topic cannot move.
    pub(super) fn has_any_for(&self, topic: TopicId) -> bool {
        self.0.iter().any(|it| it.topic == topic)
    }

    /// Holds a request that has letters left to append to `topic`.
    pub(super) fn push(&mut self, id: RequestId, topic: &TopicInfo, request: Request) {
        self.0.push(Held {
            id,
            topic: topic.id,
            name: topic.name.to_string(),
            request,
        });
    }

    /// Removes the requests for the topics that are ready, and returns those to execute again.
    ///
    /// They are not routed again, so they fail if their topic was deleted. Otherwise a dead letter
    /// would recreate it here.
    pub(super) fn release(
        &mut self,
        is_ready: impl Fn(&str) -> bool,
        topics: &Topics,
        cx: &mut Ctx,
    ) -> Vec<(RequestId, Request)> {
        let mut released = Vec::new();
        for held in self.0.extract_if(.., |it| is_ready(&it.name)) {
            // A topic that moves here can get the id of one that is gone.
            if topics
                .named(&held.name)
                .is_some_and(|it| it.info().id == held.topic)
            {
                released.push((held.id, held.request));
            } else {
                let why = "was deleted while the letter waited for the disk";
                let error = RequestError::not_possible(Resource::Topic, &held.name, why);
                cx.respond(held.id, Err(error));
            }
        }
        released
    }
}
