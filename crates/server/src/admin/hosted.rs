//! The admin thread's state for each logical shard of its node.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Weak};

use pelton_shard::Clock;
use tokio::sync::watch;
use tokio::task::{self, JoinSet};

use super::compaction::{Compactor, Turns};
use super::context::{Admin, Context};
use super::detail::MetricsDetail;
use super::request::Request;
use crate::member::Member;
use crate::state::Shared;

/// The servers of a node's logical shards.
pub(crate) type ShardServers = BTreeMap<u32, Arc<Shared>>;

pub(super) struct Hosted {
    front: Arc<Shared>,
    servers: watch::Receiver<ShardServers>,
    clock: Clock,
    detail: MetricsDetail,
    compaction_turns: Rc<Turns>,
    shards: RefCell<BTreeMap<u32, Shard>>,
    /// The samples of the whole node, and the servers that they are valid for: a new one counts from zero.
    samples: RefCell<Option<Samples>>,
}

type Samples = (Vec<Weak<Shared>>, Rc<Admin>);

struct Shard {
    shared: Arc<Shared>,
    admin: Rc<Admin>,
    /// Enforces compaction thresholds until it is dropped.
    _task: JoinSet<()>,
}

impl Hosted {
    pub(super) fn start(
        front: Arc<Shared>,
        mut servers: watch::Receiver<ShardServers>,
        clock: Clock,
        detail: MetricsDetail,
    ) -> Rc<Hosted> {
        let hosted = Rc::new(Hosted {
            front,
            servers: servers.clone(),
            clock,
            detail,
            compaction_turns: Rc::default(),
            shards: RefCell::default(),
            samples: RefCell::default(),
        });
        let following = Rc::clone(&hosted);
        // A server finishes its stop only once nothing here refers to it.
        task::spawn_local(async move {
            while servers.changed().await.is_ok() {
                following.update();
            }
        });
        hosted
    }

    /// Returns the context of a request about one logical shard, unless that has left the node.
    pub(super) fn shard_context(
        &self,
        shard: u32,
        request: Request,
        restricted_to: Option<String>,
    ) -> Option<Context> {
        self.update();
        let shards = self.shards.borrow();
        let Shard { shared, admin, .. } = shards.get(&shard)?;
        let context = Context::new(
            Arc::clone(shared),
            self.clock.clone(),
            Rc::clone(admin),
            request,
            restricted_to,
        );
        Some(context.with_shards([(shard, Arc::clone(shared))].into()))
    }

    /// Returns the context of any other request.
    pub(super) fn front_context(
        &self,
        member: &Member,
        request: Request,
        restricted_to: Option<String>,
    ) -> Context {
        // A shard without an ownership lease is paused, and would answer nothing.
        let mut servers = self.servers.borrow().clone();
        servers.retain(|&shard, _| member.cluster.shard_status(shard).is_serving);
        let mut samples = self.samples.borrow_mut();
        samples.take_if(|(old, _)| {
            !old.iter()
                .map(Weak::as_ptr)
                .eq(servers.values().map(Arc::as_ptr))
        });
        let (_, admin) = samples.get_or_insert_with(|| {
            (
                servers.values().map(Arc::downgrade).collect(),
                self.admin_of(&self.front).0,
            )
        });
        let context = Context::new(
            Arc::clone(&self.front),
            self.clock.clone(),
            Rc::clone(admin),
            request,
            restricted_to,
        );
        context.with_shards(servers)
    }

    fn update(&self) {
        let (servers, mut shards) = (self.servers.borrow(), self.shards.borrow_mut());
        shards.retain(|shard, it| {
            servers
                .get(shard)
                .is_some_and(|now| Arc::ptr_eq(now, &it.shared))
        });
        for (&shard, shared) in servers.iter() {
            shards.entry(shard).or_insert_with(|| {
                let ((admin, compactor), mut task) = (self.admin_of(shared), JoinSet::new());
                task.spawn_local(compactor.enforce_thresholds(self.clock.clone()));
                Shard {
                    shared: Arc::clone(shared),
                    admin,
                    _task: task,
                }
            });
        }
    }

    fn admin_of(&self, shared: &Arc<Shared>) -> (Rc<Admin>, Rc<Compactor>) {
        let compactor = Compactor::new(Arc::clone(shared), Rc::clone(&self.compaction_turns));
        (
            Rc::new(Admin::new(self.detail, Rc::clone(&compactor))),
            compactor,
        )
    }
}
