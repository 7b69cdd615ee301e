//! Eviction order of the entry buffers of durable topics.

use std::ops::Range;

use slab::Slab;

use crate::entry::TopicSlot;

/// A buffer that was read this long ago is as good as used up.
pub(super) const STALE_NS: u64 = 1_000_000_000;
/// After this long, a read buffer gives way to read-ahead. Its reader is slow, and gains little from it.
const LINGERING_NS: u64 = 20_000_000;
/// The turns of a shortage for which an awaited read is kept, so that its reader gets to use it.
const KEPT_TURNS: u8 = 8;

/// What a read is for, which decides the buffers that it may take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// Somebody waits for it.
    Awaited,
    /// It extends the entries of a topic that are ready for a reader.
    Ahead(TopicSlot, Range<u64>),
}

/// A buffer that was read from disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Read {
    at_ns: u64,
    entries: u32,
    /// The entries less the accesses. It counts as accessed once none is left.
    unused: u32,
    kept_turns: u8,
    is_large: bool,
}

impl Read {
    pub(super) fn new(at_ns: u64, entries: u32, is_awaited: bool, is_large: bool) -> Read {
        Read {
            at_ns,
            entries,
            unused: entries,
            kept_turns: if is_awaited { KEPT_TURNS } else { 0 },
            is_large,
        }
    }
}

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
    Read(Read),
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
    /// Returns how much it costs to evict a read buffer for `need`, if that is allowed.
    fn eviction_cost(&self, need: &Need, only_large: bool, now_ns: u64) -> Option<u8> {
        let read = match self.origin {
            Origin::Read(read) if read.is_large || !only_large => read,
            _ => return None,
        };
        let (first, age_ns) = (self.key.first, now_ns.saturating_sub(read.at_ns));
        let is_passed = match need {
            Need::Ahead(slot, ready) if *slot == self.key.slot && first < ready.end => {
                // The reader is still in the buffer that ends where these entries begin.
                if first + u64::from(read.entries) >= ready.start {
                    return None;
                }
                read.unused < read.entries
            }
            _ => false,
        };
        match need {
            _ if self.accessed || age_ns > STALE_NS => Some(0),
            Need::Awaited => (read.kept_turns == 0).then_some(1),
            Need::Ahead(..) => (is_passed || age_ns > LINGERING_NS).then_some(1),
        }
    }
}

impl EvictionList {
    /// Adds a buffer of appended entries.
    pub(super) fn push(&mut self, slot: TopicSlot, first: u64, charge: u64) -> NodeId {
        self.tail_bytes += charge;
        self.link(BufKey { slot, first }, Origin::TailCache { charge })
    }

    pub(super) fn push_read(&mut self, key: BufKey, read: Read) -> NodeId {
        self.link(key, Origin::Read(read))
    }

    pub(super) fn push_copy(&mut self, key: BufKey, at_ns: u64, charge: u32) -> NodeId {
        self.copy_bytes += u64::from(charge);
        self.link(key, Origin::Copy { at_ns, charge })
    }

    /// Records an access to up to `entries`.
    #[inline]
    pub(super) fn touch(&mut self, id: NodeId, entries: u32) {
        let node = &mut self.nodes[id.0 as usize];
        if std::mem::replace(&mut node.accessed, true) {
            return;
        }
        match &mut node.origin {
            Origin::TailCache { charge } => {
                self.accessed_tail_bytes += *charge;
                self.followed |= bit_of(node.key.slot);
            }
            Origin::Read(read) => {
                read.unused = read.unused.saturating_sub(entries);
                node.accessed = read.unused == 0;
            }
            Origin::Copy { .. } => {}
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
            Origin::Read(_) => {}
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

    /// Returns the read buffers that may be evicted for `need`, oldest first, each with the cost of that.
    pub(super) fn read_victims(
        &self,
        need: &Need,
        only_large: bool,
        now_ns: u64,
    ) -> impl Iterator<Item = (u8, BufKey)> {
        let nodes = self.iter(&self.read);
        nodes.filter_map(move |it| Some((it.eviction_cost(need, only_large, now_ns)?, it.key)))
    }

    pub(super) fn has_reads(&self, only_large: bool) -> bool {
        let counts =
            |it: &Node| matches!(it.origin, Origin::Read(it) if it.is_large || !only_large);
        self.iter(&self.read).any(counts)
    }

    /// Counts `turns` towards the time for which awaited reads are kept.
    pub(super) fn age_reads(&mut self, turns: u8) {
        let mut next = self.read.head;
        while let Some(id) = next {
            let node = self.node(id);
            if let Origin::Read(read) = &mut node.origin {
                read.kept_turns = read.kept_turns.saturating_sub(turns);
            }
            next = node.next;
        }
    }

    /// Returns the copies that were accessed, or read before `before_ns`.
    pub(super) fn spent_copies(&self, before_ns: u64) -> impl Iterator<Item = BufKey> {
        let is_spent = move |node: &&Node| {
            node.accessed || matches!(node.origin, Origin::Copy { at_ns, .. } if at_ns < before_ns)
        };
        self.iter(&self.copies).filter(is_spent).map(|it| it.key)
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
            Origin::Read(_) => &mut self.read,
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
        (0..2).for_each(|_| list.touch(nodes[0], 1));
        assert!(is_awaited(&list), "the consumer may be in the middle of it");
        list.touch(nodes[1], 1);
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
        list.touch(accessed, 1);
        let spent = |before_ns| Vec::from_iter(list.spent_copies(before_ns).map(|it| it.first));
        assert_eq!((spent(50), spent(150)), (vec![2], vec![1, 2]));
        assert!(!list.has_reads(false));
        list.remove(old);
        assert_eq!((list.copy_bytes(), list.tail_bytes()), (20, 0));
    }

    fn victims(list: &EvictionList, need: &Need, now_ns: u64) -> Vec<(u8, u64)> {
        let victims = list.read_victims(need, false, now_ns);
        victims.map(|(cost, key)| (cost, key.first)).collect()
    }

    #[test]
    fn an_awaited_read_evicts_anything_but_another_that_has_just_ended() {
        let mut list = EvictionList::default();
        let [_, _, last] = [(0, true), (10, false), (20, true)].map(|(first, is_awaited)| {
            list.push_read(key(first), Read::new(0, 10, is_awaited, false))
        });
        list.touch(last, 9);
        list.age_reads(KEPT_TURNS - 1);
        assert_eq!(victims(&list, &Need::Awaited, 0), [(1, 10)]);
        list.touch(last, 1);
        list.age_reads(1);
        assert_eq!(
            victims(&list, &Need::Awaited, 0),
            [(1, 0), (1, 10), (0, 20)]
        );
        assert!(list.read_victims(&Need::Awaited, true, 0).next().is_none());
    }

    #[test]
    fn read_ahead_evicts_what_is_passed_or_lingers_but_never_its_own_window() {
        let mut list = EvictionList::default();
        let nodes =
            [0, 10, 20, 30, 40].map(|it| list.push_read(key(it), Read::new(0, 10, false, false)));
        list.touch(nodes[1], 1);
        list.touch(nodes[2], 10);
        let own = Need::Ahead(TopicSlot(0), 30..40);
        assert_eq!(victims(&list, &own, 0), [(1, 10)]);
        assert_eq!(
            victims(&list, &own, LINGERING_NS + 1),
            [(1, 0), (1, 10), (1, 40)]
        );
        assert_eq!(
            victims(&list, &Need::Ahead(TopicSlot(1), 30..40), 0),
            [(0, 20)]
        );
    }
}
