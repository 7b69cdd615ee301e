//! Eviction order of the entry buffers of durable topics.

use slab::Slab;

use crate::entry::TopicSlot;

/// A buffer's handle in an [`EvictionList`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NodeId(u32);

/// Three doubly linked FIFO lists in one slab: appended buffers (the tail cache), buffers read
/// from disk, and entries that were copied out of those.
///
/// Every node is in exactly one list. `tail_bytes` and `copy_bytes` are the sums of the charges in
/// the first and the last.
#[derive(Debug, Default)]
pub(super) struct EvictionList {
    nodes: Slab<Node>,
    tail_cache: Ends,
    read: Ends,
    copies: Ends,
    tail_bytes: u64,
    /// The part of `tail_bytes` that has been accessed, and that deliveries may thus hold.
    accessed_tail_bytes: u64,
    copy_bytes: u64,
    /// A bit for each topic that has had a hit in the tail cache since it last lost an entry there unread.
    /// Topics whose slots are 64 apart share a bit, so one can get a loan that it does not need, or lose one.
    followed: u64,
}

fn bit_of(slot: TopicSlot) -> u64 {
    1 << (slot.0 % 64)
}

#[derive(Debug, Default)]
struct Ends {
    head: Option<NodeId>,
    last: Option<NodeId>,
}

/// Identifies a buffer by its topic and first ordinal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BufKey {
    pub(crate) slot: TopicSlot,
    pub(crate) first: u64,
}

#[derive(Clone, Copy, Debug)]
enum Origin {
    TailCache { charge: u64 },
    Read { at_ns: u64 },
    Copy { at_ns: u64, charge: u32 },
}

#[derive(Debug)]
struct Node {
    key: BufKey,
    origin: Origin,
    accessed: bool,
    prev: Option<NodeId>,
    next: Option<NodeId>,
}

impl Node {
    fn was_read_before(&self, before_ns: u64) -> bool {
        match self.origin {
            Origin::Read { at_ns } | Origin::Copy { at_ns, .. } => at_ns < before_ns,
            Origin::TailCache { .. } => false,
        }
    }
}

impl EvictionList {
    /// Adds a buffer of appended entries.
    pub(super) fn push(&mut self, slot: TopicSlot, first: u64, charge: u64) -> NodeId {
        self.tail_bytes += charge;
        self.link(BufKey { slot, first }, Origin::TailCache { charge })
    }

    pub(super) fn push_read(&mut self, key: BufKey, at_ns: u64) -> NodeId {
        self.link(key, Origin::Read { at_ns })
    }

    pub(super) fn push_copy(&mut self, key: BufKey, at_ns: u64, charge: u32) -> NodeId {
        self.copy_bytes += u64::from(charge);
        self.link(key, Origin::Copy { at_ns, charge })
    }

    #[inline]
    pub(super) fn touch(&mut self, id: NodeId) {
        let node = &mut self.nodes[id.0 as usize];
        if !std::mem::replace(&mut node.accessed, true)
            && let Origin::TailCache { charge } = node.origin
        {
            self.accessed_tail_bytes += charge;
            self.followed |= bit_of(node.key.slot);
        }
    }

    pub(super) fn remove(&mut self, id: NodeId) {
        let node = self.nodes.remove(id.0 as usize);
        match node.prev {
            Some(prev) => self.node(prev).next = node.next,
            None => self.ends(node.origin).head = node.next,
        }
        match node.next {
            Some(next) => self.node(next).prev = node.prev,
            None => self.ends(node.origin).last = node.prev,
        }
        match node.origin {
            Origin::TailCache { charge } => {
                self.tail_bytes -= charge;
                match node.accessed {
                    true => self.accessed_tail_bytes -= charge,
                    false => self.followed &= !bit_of(node.key.slot),
                }
            }
            Origin::Copy { charge, .. } => self.copy_bytes -= u64::from(charge),
            Origin::Read { .. } => {}
        }
    }

    pub(super) fn tail_bytes(&self) -> u64 {
        self.tail_bytes
    }

    pub(super) fn accessed_tail_bytes(&self) -> u64 {
        self.accessed_tail_bytes
    }

    pub(super) fn copy_bytes(&self) -> u64 {
        self.copy_bytes
    }

    pub(super) fn oldest_tail(&self) -> Option<BufKey> {
        Some(self.nodes[self.tail_cache.head?.0 as usize].key)
    }

    /// Returns whether a consumer that has so far found its topic's entries in the cache has yet to read the
    /// oldest appended buffer. It may be in the middle of that until it has accessed the topic's `next`.
    pub(super) fn is_oldest_tail_awaited(
        &self,
        next: impl FnOnce(BufKey) -> Option<NodeId>,
    ) -> bool {
        let is_unread = |id: NodeId| !self.nodes[id.0 as usize].accessed;
        self.iter(&self.tail_cache).next().is_some_and(|oldest| {
            self.followed & bit_of(oldest.key.slot) != 0
                && (!oldest.accessed || next(oldest.key).is_some_and(is_unread))
        })
    }

    /// Returns the oldest read buffer that was accessed, or else one read before `before_ns`.
    pub(super) fn oldest_read(&self, before_ns: u64) -> Option<BufKey> {
        let accessed = self.iter(&self.read).find(|node| node.accessed);
        let oldest = self.iter(&self.read).next();
        let victim = accessed.or(oldest.filter(|node| node.was_read_before(before_ns)));
        victim.map(|node| node.key)
    }

    /// Returns the copies that were accessed, or read before `before_ns`.
    pub(super) fn spent_copies(&self, before_ns: u64) -> impl Iterator<Item = BufKey> {
        let is_spent = move |node: &&Node| node.accessed || node.was_read_before(before_ns);
        self.iter(&self.copies).filter(is_spent).map(|it| it.key)
    }

    /// Treats the read buffers of a topic that start after `ordinal` as accessed.
    pub(super) fn touch_reads_after(&mut self, slot: TopicSlot, ordinal: u64) {
        let mut next = self.read.head;
        while let Some(id) = next {
            let node = self.node(id);
            node.accessed |= node.key.slot == slot && node.key.first > ordinal;
            next = node.next;
        }
    }

    /// Returns the nodes of a list, oldest first.
    fn iter(&self, list: &Ends) -> impl Iterator<Item = &Node> {
        let node = |id: NodeId| &self.nodes[id.0 as usize];
        std::iter::successors(list.head.map(node), move |it| it.next.map(node))
    }

    fn link(&mut self, key: BufKey, origin: Origin) -> NodeId {
        let prev = self.ends(origin).last;
        let node = Node {
            key,
            origin,
            accessed: false,
            prev,
            next: None,
        };
        let id = NodeId(self.nodes.insert(node) as u32);
        match prev {
            Some(prev) => self.node(prev).next = Some(id),
            None => self.ends(origin).head = Some(id),
        }
        self.ends(origin).last = Some(id);
        id
    }

    #[inline]
    fn node(&mut self, id: NodeId) -> &mut Node {
        &mut self.nodes[id.0 as usize]
    }

    fn ends(&mut self, origin: Origin) -> &mut Ends {
        match origin {
            Origin::TailCache { .. } => &mut self.tail_cache,
            Origin::Read { .. } => &mut self.read,
            Origin::Copy { .. } => &mut self.copies,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removal_preserves_fifo_order() {
        let mut list = EvictionList::default();
        let nodes: Vec<NodeId> = (0..4)
            .map(|first| list.push(TopicSlot(0), first, 10))
            .collect();
        list.remove(nodes[1]);
        list.remove(nodes[0]);
        assert_eq!(list.oldest_tail().map(|node| node.first), Some(2));
        assert_eq!(list.tail_bytes(), 20);
        let again = list.push(TopicSlot(0), 9, 5);
        list.remove(nodes[2]);
        list.remove(nodes[3]);
        assert_eq!(list.oldest_tail().map(|node| node.first), Some(9));
        list.remove(again);
        assert!(list.oldest_tail().is_none());
        assert_eq!(list.tail_bytes(), 0);
    }

    #[test]
    fn a_buffer_is_awaited_from_a_hit_until_its_topic_loses_an_unread_one() {
        let mut list = EvictionList::default();
        let nodes = [0, 1, 2, 3].map(|first| list.push(TopicSlot(0), first, 10));
        let is_awaited = |list: &EvictionList| {
            list.is_oldest_tail_awaited(|key| nodes.get(key.first as usize + 1).copied())
        };
        assert!(!is_awaited(&list));
        (0..2).for_each(|_| list.touch(nodes[0]));
        assert!(is_awaited(&list), "the consumer may be in the middle of it");
        list.touch(nodes[1]);
        assert_eq!((is_awaited(&list), list.accessed_tail_bytes()), (false, 20));
        nodes[..2].iter().for_each(|&it| list.remove(it));
        assert_eq!((is_awaited(&list), list.accessed_tail_bytes()), (true, 0));
        list.remove(nodes[2]);
        assert!(!is_awaited(&list));
    }

    fn key(first: u64) -> BufKey {
        let slot = TopicSlot(0);
        BufKey { slot, first }
    }

    #[test]
    fn copies_are_counted_and_spent_apart_from_read_buffers() {
        let mut list = EvictionList::default();
        let [old, accessed, _] = [1, 2, 3].map(|first| list.push_copy(key(first), 100 * first, 10));
        list.touch(accessed);
        let spent = |before_ns| Vec::from_iter(list.spent_copies(before_ns).map(|it| it.first));
        assert_eq!((spent(50), spent(150)), (vec![2], vec![1, 2]));
        assert!(list.oldest_read(u64::MAX).is_none());
        list.remove(old);
        assert_eq!((list.copy_bytes(), list.tail_bytes()), (20, 0));
    }

    #[test]
    fn accessed_reads_are_evicted_before_older_unused_ones() {
        let mut list = EvictionList::default();
        list.push_read(key(1), 100);
        let second = list.push_read(key(2), 200);
        assert!(list.oldest_read(50).is_none());
        assert_eq!(list.oldest_read(150).map(|node| node.first), Some(1));
        list.touch(second);
        assert_eq!(list.oldest_read(150).map(|node| node.first), Some(2));
    }
}
