//! Reads the names of keys for `explain`.

use pelton_storage::{Log, Place, TopicSlot};

use crate::context::Ctx;
use crate::keys::{KeyId, KeyQueues};
use crate::subscription::SubInfo;
use crate::subscription::dispatch::reads::Reads;

/// Takes the name of a key from one of its jobs, if that is in memory.
#[inline]
pub(super) fn read(
    queues: &mut KeyQueues,
    key: KeyId,
    (slot, ordinal): (TopicSlot, u64),
    cx: &mut Ctx,
) {
    if let Some(read_keys) = cx.format.read_keys
        && let Some((block, at, _)) = cx.log.run(slot, ordinal, 1)
    {
        read_keys(&block, at, &mut |it| queues.set_name(key, Some(it.key)));
        queues.set_name(key, None);
    }
}

/// Loads a job of each key that waits for a retry and has no name, one at a time. After a restart, none of its
/// jobs may come into memory until that retry.
#[inline]
pub(super) fn read_stuck(queues: &mut KeyQueues, reads: &mut Reads, sub: &SubInfo, cx: &mut Ctx) {
    let slot = sub.topic.slot;
    while let Some((key, ordinal)) = queues.next_unnamed() {
        match cx.log.locate(slot, ordinal) {
            Place::OnDisk => {
                reads.start_in_turn(sub.id, cx, |log: &mut Log| log.fetch(slot, ordinal, 1, 0));
                return;
            }
            Place::Reading => return,
            _ => read(queues, key, (slot, ordinal), cx),
        }
        queues.set_name(key, None);
    }
}
