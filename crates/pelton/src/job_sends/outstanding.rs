//! The lists of receipts and of late acks that are still awaited.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{MutexGuard, PoisonError};

/// A list that belongs to one job or one worker.
#[derive(Debug, Default)]
pub(crate) struct Outstanding<L> {
    #[expect(
        clippy::disallowed_types,
        reason = "neither a shard nor another worker locks it"
    )]
    list: std::sync::Mutex<L>,
    /// Spares the jobs that use no list from locking it.
    has_any: AtomicBool,
}

impl<L: Default> Outstanding<L> {
    pub(crate) fn lock(&self) -> MutexGuard<'_, L> {
        self.list.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add(&self, add: impl FnOnce(&mut L)) {
        let mut list = self.lock();
        add(&mut list);
        self.has_any.store(true, Ordering::Relaxed);
    }

    /// Calls `empty`, which must leave nothing in the list, and can keep its buffers.
    pub(crate) fn drain<T>(&self, empty: impl FnOnce(&mut L) -> T) -> T {
        let mut list = self.lock();
        self.has_any.store(false, Ordering::Relaxed);
        empty(&mut list)
    }

    /// Calls `restore` to give the list an empty buffer, unless something has been added since it was taken.
    pub(crate) fn recycle(&self, restore: impl FnOnce(&mut L)) {
        let mut list = self.lock();
        if !self.has_any() {
            restore(&mut list);
        }
    }

    #[inline]
    pub(crate) fn has_any(&self) -> bool {
        self.has_any.load(Ordering::Relaxed)
    }

    /// Returns `None` if nothing has been added since the last call.
    #[inline]
    pub(crate) fn take(&self) -> Option<L> {
        self.has_any().then(|| self.drain(std::mem::take))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Weak};

    use super::*;
    use crate::shed::push_shedding;

    #[test]
    fn a_list_keeps_only_what_matters() {
        let (list, kept) = (Outstanding::default(), Arc::new(()));
        let is_alive = |it: &Weak<()>| it.strong_count() > 0;
        assert!(list.take().is_none());
        list.add(|it| push_shedding(it, Arc::downgrade(&kept), is_alive));
        for _ in 0..10_000 {
            list.add(|it| push_shedding(it, Arc::downgrade(&Arc::new(())), is_alive));
        }
        let items = list.take().unwrap();
        assert!(items.len() < 16 && is_alive(&items[0]) && !list.has_any());
    }
}
