//! Eviction order of the entry buffers of durable topics.

use slab::Slab;

use crate::entry::TopicSlot;

/// A buffer's handle in an [`EvictionList`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NodeId(u32);

/// Two doubly linked FIFO lists in one slab: appended buffers (the tail cache) and buffers read
/// from disk.
///
/// Every node is in exactly one list, and `tail_bytes` is the sum of the tail cache's charges.
#[derive(Debug, Default)]
pub(super) struct EvictionList {
    nodes: Slab<Node>,
    tail_cache: Ends,
    read: Ends,
    tail_bytes: u64,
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
    TailCache {
        charge: u64,
    },
    /// `is_copy` if the entries were copied out of a read buffer, and do not hold one.
    Read {
        at_ns: u64,
        is_copy: bool,
    },
}

#[derive(Debug)]
struct Node {
    key: BufKey,
    origin: Origin,
    accessed: bool,
    prev: Option<NodeId>,
    next: Option<NodeId>,
}

impl EvictionList {
    /// Adds a buffer of appended entries.
    pub(super) fn push(&mut self, slot: TopicSlot, first: u64, charge: u64) -> NodeId {
        self.tail_bytes += charge;
        self.link(BufKey { slot, first }, Origin::TailCache { charge })
    }

    pub(super) fn push_read(&mut self, key: BufKey, at_ns: u64, is_copy: bool) -> NodeId {
        self.link(key, Origin::Read { at_ns, is_copy })
    }

    #[inline]
    pub(super) fn touch(&mut self, id: NodeId) {
        self.node(id).accessed = true;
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
        if let Origin::TailCache { charge } = node.origin {
            self.tail_bytes -= charge;
        }
    }

    pub(super) fn tail_bytes(&self) -> u64 {
        self.tail_bytes
    }

    pub(super) fn oldest_tail(&self) -> Option<BufKey> {
        Some(self.nodes[self.tail_cache.head?.0 as usize].key)
    }

    /// Returns the oldest read buffer that was accessed, or else one read before `before_ns`.
    ///
    /// An unused copy from before that time counts as accessed. Only read buffers are limited in
    /// number, so such copies would pile up for as long as there are accessed buffers to evict.
    pub(super) fn oldest_read(&self, before_ns: u64) -> Option<BufKey> {
        let (mut next, mut expired) = (self.read.head, None);
        while let Some(id) = next {
            let node = &self.nodes[id.0 as usize];
            if node.accessed {
                return Some(node.key);
            }
            if let Origin::Read { at_ns, is_copy } = node.origin
                && at_ns < before_ns
            {
                if is_copy {
                    return Some(node.key);
                }
                expired.get_or_insert(node.key);
            }
            next = node.next;
        }
        expired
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

    fn key(first: u64) -> BufKey {
        let slot = TopicSlot(0);
        BufKey { slot, first }
    }

    #[test]
    fn an_expired_copy_does_not_outlast_accessed_reads() {
        let mut list = EvictionList::default();
        list.push_read(key(1), 100, true);
        let accessed = list.push_read(key(2), 200, false);
        list.touch(accessed);
        assert_eq!(list.oldest_read(50).map(|node| node.first), Some(2));
        assert_eq!(list.oldest_read(150).map(|node| node.first), Some(1));
    }

    #[test]
    fn accessed_reads_are_evicted_before_older_unused_ones() {
        let mut list = EvictionList::default();
        list.push_read(key(1), 100, false);
        let second = list.push_read(key(2), 200, false);
        assert!(list.oldest_read(50).is_none());
        assert_eq!(list.oldest_read(150).map(|node| node.first), Some(1));
        list.touch(second);
        assert_eq!(list.oldest_read(150).map(|node| node.first), Some(2));
    }
}
