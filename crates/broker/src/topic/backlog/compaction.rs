//! Connects a topic's compacted view with the subscriptions that read it.

use crate::api::{Request, SubscriptionOp};
use crate::context::Ctx;
use crate::ids::SubId;
use crate::subscription::{Subscription, Subscriptions};
use crate::topic::Topic;

impl Topic {
    /// Returns the subscription that holds the compacted view, if the topic was ever compacted.
    pub(crate) fn view<'a>(&self, subs: &'a Subscriptions) -> Option<&'a Subscription> {
        self.subs_in(subs).find(|sub| sub.info().is_compaction())
    }

    /// Returns the view if the subscription reads it.
    pub(crate) fn view_of<'a>(
        &self,
        id: SubId,
        subs: &'a Subscriptions,
    ) -> Option<&'a Subscription> {
        let reads_view = subs[id].reads_compacted() && !subs[id].info().is_compaction();
        reads_view.then(|| self.view(subs))?
    }

    /// Returns whether a request places a consumer in the view: a subscribe, or a seek.
    pub(crate) fn is_view_read_by(&self, request: &Request, subs: &Subscriptions) -> bool {
        match request {
            Request::Subscribe(it) => it.read_compacted,
            Request::Subscription(_, name, SubscriptionOp::Seek(..)) => (self.find_sub(name, subs))
                .is_some_and(|it| subs[it].reads_compacted() && !subs[it].ports().is_empty()),
            _ => false,
        }
    }

    /// Applies the view to a subscription whose consumers hold nothing, if they read it. Without
    /// consumers nothing is skipped, because the next one may want every message.
    pub(crate) fn skip_compacted(&self, id: SubId, subs: &mut Subscriptions, cx: &mut Ctx) {
        if !subs[id].ports().is_empty()
            && let Some(view) = self.view_of(id, subs)
        {
            let view = view.info().id;
            self.refresh_view(subs, cx);
            subs.skip_compacted(id, view, self.messages(), cx);
        }
    }

    /// Returns the first ordinal that a subscription which reads the view still needs, whether or not
    /// its consumers are attached. After a restart, any durable subscription may be one.
    pub(crate) fn consumed_end(&self, subs: &Subscriptions) -> u64 {
        let may_read = |it: &&Subscription| {
            it.reads_compacted() || (it.members().is_unknown() && !it.info().is_compaction())
        };
        let readers = self.subs_in(subs).filter(may_read);
        let ends = readers.map(Subscription::first_needed);
        ends.min().unwrap_or(u64::MAX)
    }
}
