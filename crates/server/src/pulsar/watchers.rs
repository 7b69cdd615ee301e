//! Topic list watchers, which tell a pattern consumer of new and deleted topics.
//!
//! A client whose watcher is refused polls the topic list instead.

use std::collections::BTreeMap;
use std::task::Waker;

use pelton_wire::Values;
use pelton_wire::commands::{
    WatchTopicList, WatchTopicListClose, WatchTopicListSuccess, WatchTopicUpdate,
};

use super::context::Context;
use super::scanner::Watch;
use super::session::Session;
use crate::auth::Right;

/// Clients skip a list whose hash equals that of their own. This one never does.
const NO_HASH: &str = "";

/// The watchers of a connection, by their ids.
pub(crate) struct Watchers {
    open: BTreeMap<u64, Watcher>,
    waker: Waker,
}

struct Watcher {
    watch: Watch,
    namespace: String,
    /// The request to answer with the first list.
    request_id: Option<u64>,
}

impl Watchers {
    pub(crate) fn new(waker: &Waker) -> Watchers {
        Watchers {
            open: BTreeMap::new(),
            waker: waker.clone(),
        }
    }

    /// Handles WATCH_TOPIC_LIST. It replaces a watcher with the same id.
    pub(crate) fn open(
        &mut self,
        command: &WatchTopicList<'_>,
        session: &mut Session,
        cx: &Context,
    ) {
        let (namespace, pattern) = (command.namespace, command.topics_pattern);
        let allowed = session.authorize(namespace, Right::ANY, cx);
        match allowed.and_then(|()| cx.scanner.watch(namespace, pattern, &self.waker)) {
            Ok(watch) => {
                let watcher = Watcher {
                    watch,
                    namespace: namespace.to_owned(),
                    request_id: Some(command.request_id),
                };
                self.open.insert(command.watcher_id, watcher);
            }
            Err(refusal) => session.refuse(command.request_id, &refusal),
        }
    }

    pub(crate) fn close(&mut self, command: WatchTopicListClose, session: &mut Session) {
        self.open.remove(&command.watcher_id);
        session.succeed(command.request_id);
    }

    pub(crate) fn abandon(&mut self) {
        self.open.clear();
    }

    /// Sends the changes that have been found.
    #[inline]
    pub(crate) fn poll(&mut self, session: &mut Session, cx: &Context) {
        if !self.open.is_empty() {
            self.open
                .retain(|&id, watcher| watcher.poll(id, session, cx));
        }
    }
}

impl Watcher {
    /// Returns `false` if the watcher has been refused.
    fn poll(&mut self, watcher_id: u64, session: &mut Session, cx: &Context) -> bool {
        while let Some(change) = self.watch.next() {
            // The right may have been revoked since the last change.
            let change = match session
                .authorize(&self.namespace, Right::ANY, cx)
                .and(change)
            {
                Ok(change) => change,
                Err(refusal) => {
                    if let Some(request_id) = self.request_id {
                        session.refuse(request_id, &refusal);
                    }
                    return false;
                }
            };
            let [added, removed] = [&change.added, &change.removed]
                .map(|names| Vec::from_iter(names.iter().map(String::as_str)));
            match self.request_id.take() {
                Some(request_id) => session.send(WatchTopicListSuccess {
                    request_id,
                    watcher_id,
                    topic: Values::new(&added),
                    topics_hash: NO_HASH,
                }),
                None => session.send(WatchTopicUpdate {
                    watcher_id,
                    new_topics: Values::new(&added),
                    deleted_topics: Values::new(&removed),
                    topics_hash: NO_HASH,
                }),
            }
        }
        true
    }
}
