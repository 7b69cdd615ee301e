//! Decides which sends of jobs are follow-ups, so that workers never wait for each other in a cycle.
//!
//! A job's ack waits for its sends, so a full destination keeps the job's own topic from draining. All running
//! workers of the process therefore record where their jobs send. A route that would close a cycle is
//! exempt from the quota, and a send to the workers' own topic is the shortest case of that. The other routes
//! form no cycle, so they keep their backpressure.

use std::sync::{Arc, MutexGuard, OnceLock, PoisonError, Weak};

use arc_swap::ArcSwapOption;
use pelton_ordered::OrderedMap;

use crate::port::partition;

/// The routes of all running workers. A forked child could inherit a lock while it is held, so there is none.
static ALL: ArcSwapOption<Vec<Weak<Routes>>> = ArcSwapOption::const_empty();

/// Up to this many routes of one run are kept although no send uses them.
const ROUTES_KEPT: usize = 1_024;

/// The way from the topics of some workers to one destination. Whatever can wait for that holds the route.
///
/// A follow-up overtakes other sends, so the route keeps its kind for as long as it is held.
#[derive(Debug)]
pub(crate) struct Route {
    engine_id: u32,
    topic: Box<str>,
    closes_cycle: OnceLock<bool>,
}

impl Route {
    pub(crate) fn is_for_follow_ups(&self) -> bool {
        self.closes_cycle.get() == Some(&true)
    }

    pub(super) fn leads_to(&self, engine_id: u32, topic: &str) -> bool {
        self.engine_id == engine_id
            && topic.starts_with(&*self.topic)
            && (topic.len() == self.topic.len() || whole(topic) == &*self.topic)
    }
}

/// The routes of one run of workers.
#[derive(Debug)]
pub(crate) struct Routes {
    engine_id: u32,
    sources: Vec<Box<str>>,
    #[expect(
        clippy::disallowed_types,
        reason = "held by a job for one lookup, and never by a shard"
    )]
    table: std::sync::Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    /// By the name of the destination, which several engines can have.
    routes: OrderedMap<Box<str>, Vec<Arc<Route>>>,
    prune_at: usize,
}

impl Routes {
    pub(crate) fn new<'a>(engine_id: u32, sources: impl Iterator<Item = &'a str>) -> Arc<Routes> {
        let routes = Arc::new(Routes {
            engine_id,
            sources: sources.map(|it| whole(it).into()).collect(),
            table: Default::default(),
        });
        ALL.rcu(|all| {
            let others = all.iter().flat_map(|it| it.iter());
            let others = others.filter(|it| it.strong_count() > 0).cloned();
            Some(Arc::new(Vec::from_iter(
                others.chain([Arc::downgrade(&routes)]),
            )))
        });
        routes
    }

    /// Returns the route to a topic or partition.
    pub(crate) fn to(&self, engine_id: u32, topic: &str) -> Arc<Route> {
        // The route is listed before the search. So of two that close a cycle at once, at least one finds it.
        let route = self.lock().find_or_add(engine_id, whole(topic));
        if route.closes_cycle.get().is_none() {
            let _ = route.closes_cycle.set(self.is_reached_from(&route));
        }
        route
    }

    /// Returns whether the destination of `first` can have to wait for these workers.
    fn is_reached_from(&self, first: &Arc<Route>) -> bool {
        let all = ALL.load_full().unwrap_or_default();
        let mut unvisited = Vec::from_iter(all.iter().filter_map(Weak::upgrade));
        let mut open = vec![Arc::clone(first)];
        while let Some(route) = open.pop() {
            if self.serves(&route) {
                return true;
            }
            for next in unvisited.extract_if(.., |it| it.serves(&route)) {
                let table = next.lock();
                let routes = table.routes.values().flatten();
                open.extend(routes.filter(|it| !it.is_for_follow_ups()).cloned());
            }
        }
        false
    }

    fn serves(&self, route: &Route) -> bool {
        self.engine_id == route.engine_id && self.sources.contains(&route.topic)
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table {
    fn find_or_add(&mut self, engine_id: u32, topic: &str) -> Arc<Route> {
        let mut known = self.routes.get(topic).into_iter().flatten();
        if let Some(route) = known.find(|it| it.engine_id == engine_id) {
            return Arc::clone(route);
        }
        if self.routes.len() >= self.prune_at.max(ROUTES_KEPT) {
            (self.routes).retain(|_, all| all.iter().any(|it| Arc::strong_count(it) > 1));
            self.prune_at = 2 * self.routes.len();
        }
        let route = Arc::new(Route {
            engine_id,
            topic: topic.into(),
            closes_cycle: OnceLock::new(),
        });
        (self.routes.entry(topic.into()).or_default()).push(Arc::clone(&route));
        route
    }
}

/// Returns the name of the topic of which this may be a partition.
fn whole(name: &str) -> &str {
    partition::parse(name).map_or(name, |it| it.0)
}
