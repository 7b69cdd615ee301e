//! Lists topics, and finds the changes that watchers wait for.
//!
//! Clients choose the patterns, so they are compiled and matched on a thread of their own. While there
//! are watchers, it lists the topics once for all of them and compares, which also finds those that
//! the library or a dead letter creates.
//!
//! A topic that is deleted and created again between two scans is reported as both deleted and new,
//! if it is among the last 1,024 deletions.
//!
//! The server looks for changes every 0.1 to 20 s, depending on how long it takes to list the
//! topics.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, unbounded};
use pelton_shard::rings::{self, QueueReceiver, QueueSender};
use pelton_shard::{Clock, Retry, block_on, spawn_named};
use pelton_wire::{Namespace, TopicName};
use regex_lite::{Regex, RegexBuilder};

use crate::error::Refusal;
use crate::state::Shared;
use crate::topic::namespace_of;

const WATCHERS_MAX: usize = 1_000;

/// Each watcher keeps a copy of its names, so new ones are refused once there are this many in all.
const NAMES_MAX: usize = 200_000;

const PATTERN_BYTES_MAX: usize = 1_024;
const COMPILED_BYTES_MAX: usize = 64 << 10;

/// The pause after a scan is a multiple of its time. A new watcher waits for the next scan, so the
/// longest pause is below the 30 s after which clients give up.
const PAUSE_FACTOR: u64 = 10;
const PAUSE_MIN_NS: u64 = 100_000_000;
const PAUSE_MAX_NS: u64 = 20_000_000_000;

/// The shortest pause without a sign of a change. Other nodes of a cluster give none.
const IDLE_PAUSE_NS: u64 = 1_000_000_000;

/// See [`pelton_shard::Router::recent_deletions`].
type Deletions = BTreeSet<(u64, String)>;

/// Calls `each` with the full name of every topic, perhaps twice. Returns `false` if the list may be
/// incomplete.
pub(super) async fn list(shared: &Shared, each: impl FnMut(String)) -> Result<bool, Refusal> {
    list_with_deletions(shared, each, None).await
}

/// Reads the deletions first, so that a listed topic that is among them has been created again.
async fn list_with_deletions(
    shared: &Shared,
    each: impl FnMut(String),
    deletions: Option<&mut Deletions>,
) -> Result<bool, Refusal> {
    if let Some(member) = &shared.member {
        let all = member.list().await?;
        all.topics.into_iter().chain(all.partitions).for_each(each);
        if let Some(deletions) = deletions {
            deletions.extend(all.deletions);
        }
        return Ok(true);
    }
    if let Some(deletions) = deletions {
        deletions.extend(shared.router.recent_deletions());
    }
    let each = RefCell::new(each);
    let walk = shared.router.walk(Retry::Never, |_| async {
        let page = |names: Vec<String>| {
            let full = names
                .iter()
                .filter_map(|name| shared.router.full_name(name));
            full.for_each(&mut *each.borrow_mut());
        };
        for shard in shared.handles.iter().rev() {
            shard.topic_names(page).await?;
        }
        Ok::<(), Refusal>(())
    });
    // A moving topic is on neither shard, and clients unsubscribe from topics that are not listed.
    if !walk.await?.is_complete {
        return Ok(false);
    }
    // Declared partitions are listed even if no client has used them.
    if shared.catalog.any_partitioned() {
        let names = shared.catalog.partition_names().await??;
        names.into_iter().for_each(each.into_inner());
    }
    Ok(true)
}

/// A handle to the thread, which exits when all handles are dropped.
#[derive(Clone)]
pub(crate) struct Scanner(Sender<Request>);

/// The changes of the persistent topics that match a pattern. Dropping it ends the watch.
pub(super) struct Watch {
    changes: QueueReceiver<Result<Change, Refusal>>,
    _alive: Arc<()>,
}

/// The first change adds all topics, and is sent even if there are none.
pub(super) struct Change {
    pub(super) added: Vec<String>,
    pub(super) removed: Vec<String>,
}

struct Request {
    namespace: String,
    pattern: String,
    changes: QueueSender<Result<Change, Refusal>>,
    waker: Waker,
    alive: Weak<()>,
}

impl Scanner {
    pub(super) fn start(shared: Arc<Shared>, clock: Clock) -> io::Result<Scanner> {
        let (sender, requests) = unbounded();
        spawn_named("pelton-watch", move || run(&shared, clock, &requests))?;
        Ok(Scanner(sender))
    }

    /// `waker` is woken for each change.
    pub(super) fn watch(
        &self,
        namespace: &str,
        pattern: &str,
        waker: &Waker,
    ) -> Result<Watch, Refusal> {
        Namespace::parse(namespace)
            .map_err(|error| Refusal::not_allowed(format!("invalid namespace: {error}")))?;
        if pattern.len() > PATTERN_BYTES_MAX {
            let text = format!("a pattern of over {PATTERN_BYTES_MAX} bytes cannot be watched");
            return Err(Refusal::not_allowed(text));
        }
        let ((sender, changes), alive) = (rings::unbounded(), Arc::new(()));
        let request = Request {
            namespace: namespace.to_owned(),
            pattern: pattern.to_owned(),
            changes: sender,
            waker: waker.clone(),
            alive: Arc::downgrade(&alive),
        };
        self.0.send(request).map_err(|_| Refusal::stopping())?;
        Ok(Watch {
            changes,
            _alive: alive,
        })
    }
}

impl Watch {
    /// Only the first item can be an error.
    pub(super) fn next(&self) -> Option<Result<Change, Refusal>> {
        self.changes.pop()
    }
}

impl Request {
    fn send(&self, change: Result<Change, Refusal>) {
        let _ = self.changes.send(change);
        self.waker.wake_by_ref();
    }
}

struct Watched {
    request: Request,
    regex: Regex,
    /// The topics that the client has been told of; `None` before the first scan.
    known: Option<BTreeSet<String>>,
}

/// The names in each namespace that is watched.
type Topics = BTreeMap<String, BTreeSet<String>>;

/// The result of the last complete scan.
#[derive(Default)]
struct Scanned {
    topics: Topics,
    deletions: Deletions,
    /// That of the router before the scan.
    revision: u64,
}

fn run(shared: &Shared, clock: Clock, requests: &Receiver<Request>) {
    let (mut all, mut due_ns) = (Vec::<Watched>::new(), 0_u64);
    let (mut scanned, mut idle_until_ns) = (Scanned::default(), 0);
    loop {
        let received = match due_ns.saturating_sub(clock.now_ns()) {
            _ if all.is_empty() => requests.recv().map_err(RecvTimeoutError::from),
            0 => Err(RecvTimeoutError::Timeout),
            wait_ns => requests.recv_timeout(Duration::from_nanos(wait_ns)),
        };
        all.retain(|it| it.request.alive.strong_count() > 0);
        match received {
            Ok(request) if all.len() >= WATCHERS_MAX => {
                let text = format!("the server has {WATCHERS_MAX} topic list watchers");
                request.send(Err(Refusal::not_allowed(text)));
            }
            Ok(request) => match compile(&request.pattern) {
                Ok(regex) => all.push(Watched {
                    request,
                    regex,
                    known: None,
                }),
                Err(refusal) => request.send(Err(refusal)),
            },
            Err(RecvTimeoutError::Timeout) if all.is_empty() => scanned = Scanned::default(),
            Err(RecvTimeoutError::Timeout)
                if clock.now_ns() < idle_until_ns
                    && scanned.revision == shared.router.revision()
                    && all.iter().all(|it| it.known.is_some()) =>
            {
                due_ns = clock.now_ns() + PAUSE_MIN_NS;
            }
            Err(RecvTimeoutError::Timeout) => {
                let start_ns = clock.now_ns();
                scan(shared, &mut all, &mut scanned);
                let end_ns = clock.now_ns();
                let pause_ns = end_ns.saturating_sub(start_ns) * PAUSE_FACTOR;
                due_ns = end_ns + pause_ns.clamp(PAUSE_MIN_NS, PAUSE_MAX_NS);
                idle_until_ns = end_ns + IDLE_PAUSE_NS;
            }
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

fn scan(shared: &Shared, all: &mut Vec<Watched>, previous: &mut Scanned) {
    let (revision, mut deletions) = (shared.router.revision(), Deletions::new());
    let namespaces = all
        .iter()
        .map(|it| (it.request.namespace.clone(), BTreeSet::new()));
    let mut topics = BTreeMap::from_iter(namespaces);
    let insert = |name: String| {
        if let Some(names) = topics.get_mut(namespace_of(&name)) {
            names.insert(name);
        }
    };
    if block_on(list_with_deletions(shared, insert, Some(&mut deletions))) != Ok(true) {
        return;
    }
    // Only these are matched against the patterns of existing watchers.
    let changed = Topics::from_iter(topics.iter().map(|(namespace, names)| {
        let before = previous.topics.remove(namespace).unwrap_or_default();
        (namespace.clone(), names ^ &before)
    }));
    let deleted = BTreeSet::from_iter(deletions.difference(&previous.deletions).map(|it| &it.1));
    let mut names = 0;
    // The watchers are oldest first.
    all.retain_mut(|watched| {
        if watched.known.is_none() && names >= NAMES_MAX {
            let text = format!("the server's topic list watchers hold {NAMES_MAX} names");
            watched.request.send(Err(Refusal::not_allowed(text)));
            return false;
        }
        // Connections must not keep a stopping server waiting for their patterns.
        if !shared.is_draining() {
            let namespace = &watched.request.namespace;
            let (names, changed) = (&topics[namespace], &changed[namespace]);
            watched.report_recreated(names, &deleted);
            watched.update(names, changed);
        }
        names += watched.known.as_ref().map_or(0, BTreeSet::len);
        true
    });
    *previous = Scanned {
        topics,
        deletions,
        revision,
    };
}

impl Watched {
    /// Takes two changes, because one does not say which of its lists applies first.
    fn report_recreated(&self, names: &BTreeSet<String>, deleted: &BTreeSet<&String>) {
        let Some(known) = &self.known else { return };
        let again = deleted
            .iter()
            .copied()
            .filter(|&it| known.contains(it) && names.contains(it));
        let again = Vec::from_iter(again.cloned());
        if !again.is_empty() {
            for (added, removed) in [(Vec::new(), again.clone()), (again, Vec::new())] {
                self.request.send(Ok(Change { added, removed }));
            }
        }
    }

    fn update(&mut self, names: &BTreeSet<String>, changed: &BTreeSet<String>) {
        let is_first = self.known.is_none();
        let known = self.known.get_or_insert_default();
        let (mut added, mut removed) = (Vec::new(), Vec::new());
        for name in if is_first { names } else { changed } {
            if !names.contains(name) {
                removed.extend(known.take(name));
            } else if matches(&self.regex, name) && known.insert(name.clone()) {
                added.push(name.clone());
            }
        }
        if is_first || !added.is_empty() || !removed.is_empty() {
            self.request.send(Ok(Change { added, removed }));
        }
    }
}

/// Reads a pattern as the Java client does: without its domain, and for whole names.
fn compile(pattern: &str) -> Result<Regex, Refusal> {
    let bare = pattern.replacen("non-persistent://", "", 1);
    let bare = bare.replacen("persistent://", "", 1);
    let build = |pattern: &str| {
        let regex = RegexBuilder::new(pattern)
            .size_limit(COMPILED_BYTES_MAX)
            .build();
        regex.map_err(|error| {
            Refusal::not_allowed(format!("the pattern cannot be watched: {error}"))
        })
    };
    // On its own first, because its parentheses could pair with these.
    build(&bare).and_then(|_| build(&format!("^(?:{bare})$")))
}

/// A partition matches by the name of its topic.
fn matches(regex: &Regex, name: &str) -> bool {
    TopicName::parse(name).is_ok_and(|name| {
        let parent = name.parent().to_string();
        let path = parent.strip_prefix("persistent://");
        path.is_some_and(|path| regex.is_match(path))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_whole_names_of_persistent_topics() {
        for pattern in ["a/b/t.", "persistent://a/b/t.", "^persistent://a/b/(t1|x)$"] {
            let regex = compile(pattern).unwrap();
            for (name, expected) in [
                ("persistent://a/b/t1", true),
                ("persistent://a/b/t1-partition-0", true),
                ("persistent://a/b/t12", false),
                ("persistent://aa/b/t1", false),
                ("non-persistent://a/b/t1", false),
            ] {
                assert_eq!(matches(&regex, name), expected, "{pattern} {name}");
            }
        }
    }

    #[test]
    fn syntax_that_only_java_knows_is_refused() {
        for pattern in [
            r"\Qa\E",
            "(?!a).*",
            r"(a)\1",
            "[a-z&&[^b]]",
            r"\p{L}",
            "a)(b",
            "(a{999}){999}",
        ] {
            assert!(compile(pattern).is_err(), "{pattern}");
        }
    }
}
