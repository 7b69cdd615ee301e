//! The order in which the keys that may start a job are served.

use super::KeyId;

/// A first-in, first-out list of keys. Pools are numbered from 0, in the order in which they joined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Line {
    /// The keys of a pool that wait for their turn.
    Ring(u32),
    /// The keys of a pool whose turn has come, and whose job has to be read from disk.
    Reading(u32),
    /// The keys that have only new jobs, while the subscription delivers only retries. During a pass, also
    /// the jobs without a key once they have their places in the window.
    HeldBack,
    /// The keys for which there is no pool.
    Unowned,
}

impl Line {
    fn index(self) -> usize {
        match self {
            Line::HeldBack => 0,
            Line::Unowned => 1,
            Line::Reading(pool) => 2 + 2 * pool as usize,
            Line::Ring(pool) => 3 + 2 * pool as usize,
        }
    }
}

/// Circular, doubly linked lists, so that a key can leave the middle of one in constant time.
#[derive(Debug, Default)]
pub(super) struct Turns {
    /// The first key and the length of each line.
    lines: Vec<(KeyId, u32)>,
    /// By key.
    links: Vec<Link>,
    len: u32,
}

#[derive(Clone, Copy, Debug, Default)]
struct Link {
    line: Option<Line>,
    previous: KeyId,
    next: KeyId,
}

impl Turns {
    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[inline]
    pub(super) fn len_of(&self, line: Line) -> u32 {
        self.lines.get(line.index()).map_or(0, |it| it.1)
    }

    #[inline]
    pub(super) fn line_of(&self, key: KeyId) -> Option<Line> {
        self.links.get(key as usize)?.line
    }

    #[inline]
    pub(super) fn iter(&self, line: Line) -> impl Iterator<Item = KeyId> {
        self.walk(self.lines.get(line.index()).copied().unwrap_or_default())
    }

    /// Returns the keys of all lines.
    pub(super) fn all(&self) -> impl Iterator<Item = KeyId> {
        self.lines.iter().flat_map(|&it| self.walk(it))
    }

    #[inline]
    fn walk(&self, (mut key, len): (KeyId, u32)) -> impl Iterator<Item = KeyId> {
        (0..len).map(move |_| {
            let next = self.links[key as usize].next;
            std::mem::replace(&mut key, next)
        })
    }

    /// Moves a key to the end of a line.
    #[inline]
    pub(super) fn push(&mut self, line: Line, key: KeyId) {
        self.remove(key);
        if self.links.len() <= key as usize {
            self.links.resize(key as usize + 1, Link::default());
        }
        if self.lines.len() <= line.index() {
            self.lines.resize(line.index() + 1, (0, 0));
        }
        let (first, len) = &mut self.lines[line.index()];
        if *len == 0 {
            (*first, self.links[key as usize].previous) = (key, key);
        }
        (*len, self.len) = (*len + 1, self.len + 1);
        let previous = std::mem::replace(&mut self.links[*first as usize].previous, key);
        self.links[previous as usize].next = key;
        self.links[key as usize] = Link {
            line: Some(line),
            previous,
            next: *first,
        };
    }

    /// Takes a key out of its line, if it is in one.
    #[inline]
    pub(super) fn remove(&mut self, key: KeyId) {
        let Some(line) = self.line_of(key) else {
            return;
        };
        let Link { previous, next, .. } = std::mem::take(&mut self.links[key as usize]);
        self.links[previous as usize].next = next;
        self.links[next as usize].previous = previous;
        let (first, len) = &mut self.lines[line.index()];
        (*len, self.len) = (*len - 1, self.len - 1);
        if *first == key {
            *first = next;
        }
    }

    /// Frees the links of the keys from `end` on, which must not exist.
    pub(super) fn truncate(&mut self, end: usize) {
        self.links.truncate(end);
        self.links.shrink_to_fit();
    }
}
