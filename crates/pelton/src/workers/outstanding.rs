//! The lists of receipts and of late acks that are still awaited.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{MutexGuard, PoisonError};

/// A list that belongs to one job or one worker, and sheds the items that no longer matter.
#[derive(Debug)]
pub(super) struct Outstanding<T> {
    #[expect(
        clippy::disallowed_types,
        reason = "neither a shard nor another worker locks it"
    )]
    items: std::sync::Mutex<Vec<T>>,
    /// Spares the jobs that use no list from locking it.
    has_any: AtomicBool,
}

impl<T> Default for Outstanding<T> {
    fn default() -> Self {
        Outstanding {
            items: Vec::new().into(),
            has_any: AtomicBool::new(false),
        }
    }
}

impl<T> Outstanding<T> {
    pub(super) fn lock(&self) -> MutexGuard<'_, Vec<T>> {
        self.items.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn push(&self, item: T, matters: fn(&T) -> bool) {
        if !matters(&item) {
            return;
        }
        let mut items = self.lock();
        push_shedding(&mut items, item, matters);
        self.has_any.store(true, Ordering::Relaxed);
    }

    #[inline]
    pub(super) fn has_any(&self) -> bool {
        self.has_any.load(Ordering::Relaxed)
    }

    #[inline]
    pub(super) fn take(&self) -> Vec<T> {
        if !self.has_any() {
            return Vec::new();
        }
        let mut items = self.lock();
        self.has_any.store(false, Ordering::Relaxed);
        std::mem::take(&mut *items)
    }
}

/// Adds an item. A list that is full first sheds those that no longer matter, so it grows only with the others.
pub(super) fn push_shedding<T>(items: &mut Vec<T>, item: T, matters: fn(&T) -> bool) {
    if items.len() == items.capacity() {
        items.retain(matters);
        items.reserve(items.len());
    }
    items.push(item);
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Weak};

    use super::*;

    #[test]
    fn a_list_keeps_only_what_matters() {
        let (list, kept) = (Outstanding::default(), Arc::new(()));
        let is_alive = |it: &Weak<()>| it.strong_count() > 0;
        list.push(Weak::new(), is_alive);
        assert!(!list.has_any());
        list.push(Arc::downgrade(&kept), is_alive);
        for _ in 0..10_000 {
            list.push(Arc::downgrade(&Arc::new(())), is_alive);
        }
        let items = list.take();
        assert!(items.len() < 16 && is_alive(&items[0]) && !list.has_any());
    }
}
