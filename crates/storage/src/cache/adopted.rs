//! Large entries that stay in the buffers of their producers.
//!
//! Such a buffer is frozen at once, and counts like any other of its topic until the last delivery drops it. It then
//! returns to the pool that it came from, so a stream goes round in the same few buffers.

use super::eviction::BufKey;
use super::pool::{BufKind, adopted_charge};
use super::{Cache, FrozenBuf, Home, unshared};
use crate::entry::{NewEntry, misalignment};
use crate::position::Position;
use crate::shared_body::SharedBody;

impl Cache {
    /// Returns whether `entry` can stay in its `body`. If not, it has to be copied.
    ///
    /// Near its limit, the backlog has rules for who may take how large a buffer. Those are left to the copy, whose
    /// cost hardly matters for a topic that waits for its consumers.
    pub(crate) fn can_adopt(&self, entry: &NewEntry<'_>, body: &SharedBody, home: Home) -> bool {
        std::ptr::eq(entry.body, body.bytes())
            && entry.properties.is_empty()
            && misalignment(entry.body.as_ptr().addr(), entry.body, entry.encoding) == 0
            // A claim can be truncated to a small part of its buffer.
            && body.capacity() < 2 * entry.body.len()
            && (home == Home::Disk || self.backlog_has_room(adopted_charge(body.capacity())))
    }

    /// Registers and charges an entry that it [can adopt](Cache::can_adopt).
    pub(crate) fn adopt(
        &mut self,
        (key, home): (BufKey, Home),
        (entry, body): (&NewEntry<'_>, &SharedBody),
        position: &Position,
        now_ns: u64,
    ) -> FrozenBuf {
        let (mut entries, charge) = (self.pool.take_carrier(), adopted_charge(body.capacity()));
        unshared(&mut entries).adopt((entry, body), position, now_ns);
        let (kind, node) = match home {
            Home::Disk => {
                let node = self.eviction.push(key.slot, key.first, charge);
                (BufKind::AdoptedStored, Some(node))
            }
            Home::Memory => {
                self.backlog_bytes += charge;
                (BufKind::Adopted, None)
            }
        };
        FrozenBuf::new(key.first, entries, kind, node)
    }
}
