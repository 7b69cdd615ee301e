//! Puts the shared tails of `Written` topics into the tail file.

use pelton_rings::LentMemory;

use crate::cache::mapped::MappedBlocks;
use crate::entry::TopicSlot;
use crate::log::Log;
use crate::log::stored_tails::StoredTails;
use crate::page::PAGE_BYTES;

/// Stores to each page. The first store to a clean page of a mapped file faults, even if it is mapped.
fn touch(words: &mut [u64]) {
    for word in words.iter_mut().step_by(PAGE_BYTES / 8) {
        *word = std::hint::black_box(*word);
    }
}

impl StoredTails<'_> {
    /// Gives `Written` topics a shared tail. `take_words` returns the next words of a mapping of
    /// [`TailFile::empty`](crate::TailFile::empty), which [`StoredTails::load_tail`] needs after a crash.
    pub fn map_tails(&mut self, mut take_words: impl FnMut(usize) -> LentMemory) {
        let is_prepared = self.options.prepare;
        let take_words = |count| {
            let mut words = take_words(count);
            if is_prepared {
                touch((*words).as_mut());
            }
            words
        };
        (self.topics.cache_mut()).set_mapped(MappedBlocks::new(take_words));
    }
}

impl Log {
    /// Returns whether [`StoredTails::map_tails`] was called.
    #[must_use]
    pub fn maps_tails(&self) -> bool {
        self.topics.cache().has_mapped()
    }

    /// Lets [`Log::open_tail`] succeed for a `Written` topic, once all its entries are ready. It must
    /// be called after an append, and before that is committed.
    pub fn prepare_mapped_tail(&mut self, slot: TopicSlot) {
        let (key, is_mapped) = (self.topics.key(slot), self.maps_tails());
        if let Some(store) = self.store.as_mut().filter(|_| is_mapped) {
            self.topics.get_or_default(slot).prepare_mapped(key);
            store.grow_for_tails();
        }
    }

    /// Sets whether a backup is about to fix the end of the log. Meanwhile no durable topic is offered a block,
    /// and no block is extended, since the backup omits every page that is written after that point.
    /// The caller has to close the open tails.
    pub fn set_freezing(&mut self, is_freezing: bool) {
        if let Some(store) = &mut self.store {
            store.set_freezing(is_freezing);
        }
    }

    /// Returns whether reconciled entries may be only in the tail file or in spools.
    #[must_use]
    pub fn has_unwritten_appends(&self) -> bool {
        (self.store.as_ref()).is_some_and(|it| self.last_outside > it.writer().entries_written())
    }
}
