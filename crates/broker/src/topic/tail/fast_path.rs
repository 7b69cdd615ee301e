//! Reports whether a topic and its subscriptions use the shared tail.

use crate::api::{FastPath, ReceiveFallback, SubscriptionPath};
use crate::context::Ctx;
use crate::subscription::{Subscription, Subscriptions};
use crate::topic::Topic;

impl Topic {
    /// Returns `None` unless the topic has had a producer of the library. No other uses the tail.
    pub(in crate::topic) fn fast_path(
        &self,
        subs: &Subscriptions,
        cx: &Ctx,
    ) -> Option<Box<FastPath>> {
        let path_of = |sub: &Subscription| SubscriptionPath {
            name: sub.info().name.to_string(),
            receive_fallback: match cx.log.tail_view(self.info.slot) {
                Some(tail) => sub.receive_fallback(&tail, cx),
                None => Some(ReceiveFallback::Sends),
            },
        };
        self.has_library_producer.then(|| {
            Box::new(FastPath {
                topic: self.info.name.to_string(),
                send_fallback: self.send_fallback(cx),
                subscriptions: self.subs_in(subs).map(path_of).collect(),
            })
        })
    }
}
