//! What a shard adds to the explanations of its core: topics that move, and turns that take too long.

use pelton_broker::{Explanation, Now, Reason, TopicId, Why};

use crate::turn::Shard;

impl Shard {
    /// Of one topic, or of all.
    pub(crate) fn explain(&mut self, topic: Option<TopicId>, now: Now) -> Vec<Explanation> {
        let behind = self.behind(now);
        let moving = self.moves.reason(now);
        let mut all = self.broker.explain(topic, now, |name| {
            let moving = moving.iter().filter(|(topic, _)| *topic == name);
            moving
                .map(|(_, reason)| reason)
                .chain(&behind)
                .cloned()
                .collect()
        });
        for reason in all.iter_mut().flat_map(|one| &mut one.reasons) {
            if let (
                Some(id),
                Why::Unwritable {
                    queued_bytes,
                    high_water_mark,
                    ..
                },
            ) = (reason.consumer, &mut reason.why)
            {
                (*queued_bytes, *high_water_mark) = self.consumers.clogged(id.slot).unzip();
            }
        }
        // A request for that topic alone waits until it is in a core again.
        if let (None, Some(parcel), Some((_, reason))) = (topic, self.moves.held(), &moving) {
            all.extend(parcel.topic.explain(reason));
        }
        all
    }

    fn behind(&mut self, now: Now) -> Option<Reason> {
        let turn = self.watch.long_turn_until(now.mono_ns)?;
        let lanes = self.inbox.levels(now.mono_ns);
        let (turn_us, lane_depth) = (turn.took_ns / 1_000, lanes.data as u64 + lanes.entries);
        (lane_depth > 0).then(|| Reason {
            since_unix_ms: now.wall_ms.saturating_sub(turn_us / 1_000),
            consumer: None,
            why: Why::ShardBehind {
                turn_us,
                lane_depth,
            },
        })
    }
}
