//! Decides which sends of jobs are follow-ups, so that workers never wait for each other in a cycle.
//!
//! A job's ack waits for its sends, so a full destination keeps the job's own topic from draining. All running
//! workers of the process therefore record where their jobs send. A route that would close a cycle is
//! exempt from the quota, and a send to the workers' own topic is the shortest case of that. The other routes
//! form no cycle, so they keep their backpressure.
//!
//! Memory topics also wait for the memory that they share, which any topic of the cycle may be holding. So a
//! route to one of them is exempt wherever in the cycle it lies.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, MutexGuard, OnceLock, PoisonError, Weak};

use arc_swap::ArcSwapOption;
use pelton_ordered::OrderedMap;

use crate::port::{Exemption, RequestOrder, partition};

/// The routes of all running workers. A forked child could inherit a lock while it is held, so there is none.
static ALL: ArcSwapOption<Vec<Weak<Routes>>> = ArcSwapOption::const_empty();

/// Counts the calls of [`update`], so that each can tell whether it has overwritten the result of a later one.
static UPDATES: AtomicU64 = AtomicU64::new(0);

/// Up to this many routes of one run are kept although no send uses them.
const ROUTES_KEPT: usize = 1_024;

/// The way from the topics of some workers to one destination. Whatever can wait for that holds the route.
#[derive(Debug, Default)]
pub(crate) struct Route {
    engine_id: u32,
    topic: Box<str>,
    /// Whether the workers themselves serve the destination.
    is_own: bool,
    /// Whether it closed a cycle when it was added.
    closes_cycle: OnceLock<bool>,
    /// Whether it is exempt because of other workers. It is up to date once `is_ready` is set.
    is_exempt: AtomicBool,
    is_ready: AtomicBool,
}

impl Route {
    pub(crate) fn exemption(&self) -> Exemption {
        match (self.is_own, self.is_exempt.load(SeqCst)) {
            (true, _) => Exemption::FollowUp,
            (_, true) => Exemption::Cycle,
            _ => Exemption::None,
        }
    }

    pub(super) fn leads_to(&self, engine_id: u32, topic: &str) -> bool {
        self.engine_id == engine_id
            && topic.starts_with(&*self.topic)
            && (topic.len() == self.topic.len() || whole(topic) == &*self.topic)
    }

    fn closes_cycle(&self) -> bool {
        self.closes_cycle.get() == Some(&true)
    }
}

/// A topic or partition that workers serve.
#[derive(Debug)]
pub(crate) struct Source {
    topic: Box<str>,
    /// Present if it is a memory topic.
    order: Option<Arc<RequestOrder>>,
}

impl Source {
    pub(crate) fn new(name: &str, order: Option<Arc<RequestOrder>>) -> Source {
        let topic = whole(name).into();
        Source { topic, order }
    }
}

/// The routes of one run of workers.
#[derive(Debug)]
pub(crate) struct Routes {
    engine_id: u32,
    sources: Vec<Source>,
    #[expect(
        clippy::disallowed_types,
        reason = "held by a worker for one lookup, and never by a shard"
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
    pub(crate) fn new(engine_id: u32, sources: Vec<Source>) -> Arc<Routes> {
        let routes = Arc::new(Routes {
            engine_id,
            sources,
            table: Default::default(),
        });
        routes.set_listed(true);
        routes
    }

    /// Must be called when the workers have stopped. The routes that were in a cycle with them get their
    /// backpressure back.
    pub(crate) fn end(self: &Arc<Self>) {
        self.set_listed(false);
        update(&reached(self.routes(), |_| true));
    }

    fn set_listed(self: &Arc<Self>, is_listed: bool) {
        let own = Arc::downgrade(self);
        ALL.rcu(|all| {
            let others = all.iter().flat_map(|it| it.iter());
            let others = others.filter(|it| !it.ptr_eq(&own));
            let all = others.chain(is_listed.then_some(&own)).cloned();
            Some(Arc::new(Vec::from_iter(all)))
        });
    }

    /// Returns the route to a topic or partition.
    pub(crate) fn to(&self, engine_id: u32, topic: &str) -> Arc<Route> {
        let route = self.lock().find_or_add(engine_id, whole(topic), |new| {
            let is_own = self.sources_at(&new).next().is_some();
            Route { is_own, ..new }
        });
        // The route is listed before the search. So of two that close a cycle at once, at least one finds it.
        if !route.is_own && !route.is_ready.load(SeqCst) {
            let waiting = reached(vec![Arc::clone(&route)], |it| !it.closes_cycle());
            let _ = route.closes_cycle.set(self.is_among(&waiting));
            let all = reached(vec![Arc::clone(&route)], |_| true);
            if self.is_among(&all) {
                update(&all);
            }
            route.is_ready.store(true, SeqCst);
        }
        route
    }

    fn is_among(&self, all: &[Arc<Routes>]) -> bool {
        all.iter().any(|it| std::ptr::eq(self, &**it))
    }

    /// Returns its sources that are the destination of `route`.
    fn sources_at(&self, route: &Route) -> impl Iterator<Item = &Source> {
        (self.sources.iter())
            .filter(|it| self.engine_id == route.engine_id && it.topic == route.topic)
    }

    /// Returns its routes to other workers' topics.
    fn routes(&self) -> Vec<Arc<Route>> {
        let table = self.lock();
        let all = table.routes.values().flatten();
        all.filter(|it| !it.is_own).cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the workers at the end of the `open` routes, and at the end of those of theirs that it `follows`.
fn reached(mut open: Vec<Arc<Route>>, follows: fn(&Route) -> bool) -> Vec<Arc<Routes>> {
    let (all, mut found) = (ALL.load_full().unwrap_or_default(), Vec::new());
    let mut others = Vec::from_iter(all.iter().filter_map(Weak::upgrade));
    while let Some(route) = open.pop() {
        for next in others.extract_if(.., |it| it.sources_at(&route).next().is_some()) {
            open.extend(next.routes().into_iter().filter(|it| follows(it)));
            found.push(next);
        }
    }
    found
}

/// Decides which routes of these workers are exempt.
fn update(all: &[Arc<Routes>]) {
    let mut number = UPDATES.fetch_add(1, SeqCst) + 1;
    loop {
        for workers in all {
            workers
                .routes()
                .iter()
                .for_each(|it| update_route(workers, it));
        }
        match UPDATES.load(SeqCst) {
            latest if latest == number => return,
            latest => number = latest,
        }
    }
}

fn update_route(workers: &Routes, route: &Arc<Route>) {
    let later = reached(vec![Arc::clone(route)], |_| true);
    let sources = later.iter().flat_map(|it| it.sources_at(route));
    let in_memory = Vec::from_iter(sources.filter_map(|it| it.order.as_ref()));
    let is_exempt = workers.is_among(&later) && (route.closes_cycle() || !in_memory.is_empty());
    if !route.is_exempt.swap(is_exempt, SeqCst) && is_exempt && !route.closes_cycle() {
        // Jobs may be waiting in earlier sends. A pass covers all that was sent before its end.
        in_memory.into_iter().for_each(|it| drop(it.pass_quota()));
    }
}

impl Table {
    fn find_or_add(
        &mut self,
        engine_id: u32,
        topic: &str,
        finish: impl FnOnce(Route) -> Route,
    ) -> Arc<Route> {
        let mut known = self.routes.get(topic).into_iter().flatten();
        if let Some(route) = known.find(|it| it.engine_id == engine_id) {
            return Arc::clone(route);
        }
        if self.routes.len() >= self.prune_at.max(ROUTES_KEPT) {
            (self.routes).retain(|_, all| all.iter().any(|it| Arc::strong_count(it) > 1));
            self.prune_at = 2 * self.routes.len();
        }
        let route = Arc::new(finish(Route {
            engine_id,
            topic: topic.into(),
            ..Route::default()
        }));
        (self.routes.entry(topic.into()).or_default()).push(Arc::clone(&route));
        route
    }
}

/// Returns the name of the topic of which this may be a partition.
fn whole(name: &str) -> &str {
    partition::parse(name).map_or(name, |it| it.0)
}
