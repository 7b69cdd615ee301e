//! The state that only the catalog thread writes, and that other threads read without a request.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::{ArcSwap, Guard};

use super::failing::FailedRounds;
use super::placement::Placement;
use super::rights::Rights;
use super::store::{Snapshot, Store};
use crate::error::Refusal;

/// The permissions, the placement of partitions, and two flags that tell a connection whether it has
/// to ask the catalog before it attaches a client.
#[derive(Debug)]
pub(super) struct Published {
    any_partitioned: AtomicBool,
    any_policies: AtomicBool,
    rights: ArcSwap<Rights>,
    /// A copy of [`Rights::revocations`] that is cheap enough to read in every turn.
    revocations: AtomicU64,
    placement: Arc<Placement>,
    pub(super) retries: FailedRounds,
}

impl Published {
    pub(super) fn load(
        snapshot: &Snapshot,
        placement: Arc<Placement>,
        any_policies: bool,
    ) -> io::Result<Published> {
        Ok(Published {
            any_partitioned: AtomicBool::new(false),
            any_policies: AtomicBool::new(any_policies),
            rights: ArcSwap::from_pointee(Rights::load(snapshot)?),
            revocations: AtomicU64::new(0),
            placement,
            retries: FailedRounds::default(),
        })
    }

    pub(super) fn placement(&self) -> &Placement {
        &self.placement
    }

    pub(super) fn rights(&self) -> Guard<Arc<Rights>> {
        self.rights.load()
    }

    /// Replaces the permissions by those in `snapshot`.
    pub(super) fn reload_rights(&self, snapshot: &Snapshot) -> io::Result<()> {
        let mut rights = Rights::clone(&self.rights.load());
        rights.reload(snapshot)?;
        self.publish(rights);
        Ok(())
    }

    /// Changes a copy of the permissions, and publishes it if `change` succeeds.
    pub(super) fn change_rights(
        &self,
        store: &Store,
        change: impl FnOnce(&mut Rights, &Store) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let mut rights = Rights::clone(&self.rights.load());
        change(&mut rights, store)?;
        self.publish(rights);
        Ok(())
    }

    /// Stores the count last, so that whoever sees it also sees the change.
    fn publish(&self, rights: Rights) {
        let revocations = rights.revocations();
        self.rights.store(Arc::new(rights));
        self.revocations.store(revocations, Ordering::Release);
    }

    #[inline]
    pub(super) fn revocations(&self) -> u64 {
        self.revocations.load(Ordering::Acquire)
    }

    pub(super) fn any_policies(&self) -> bool {
        self.any_policies.load(Ordering::Acquire)
    }

    /// Makes connections ask the catalog for the policies of the topics that they open.
    ///
    /// Call this before a policy is changed. The change is applied to a list of the existing topics,
    /// so a topic that a client creates after the list was made would otherwise never get it.
    pub(super) fn announce_policies(&self) {
        self.any_policies.store(true, Ordering::Release);
    }

    pub(super) fn any_partitioned(&self) -> bool {
        self.any_partitioned.load(Ordering::Acquire)
    }

    /// Sets whether connections must ask the catalog to admit even a client without a schema.
    pub(super) fn set_any_partitioned(&self, is_set: bool) {
        self.any_partitioned.store(is_set, Ordering::Release);
    }
}
