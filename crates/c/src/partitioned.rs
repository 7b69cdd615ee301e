//! A topic with partitions.

use std::mem::MaybeUninit;

use pelton::Topic;

use crate::arguments::{Pairs, Text, required};
use crate::engine::pelton_engine;
use crate::error::{ErrorOut, call, release};
use crate::options::TopicOptions;
use crate::status::pelton_status;

/// All partitions of a topic, for `pelton_sender_open_partitioned`. For other calls, open each as the topic
/// "NAME-partition-N". Threads can share it.
#[derive(Debug)]
pub struct pelton_partitioned_topic(pub(crate) Topic);

/// Like `pelton_topic_open`, for a topic with `partitions` partitions. Adds some if it has fewer.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_partitioned_topic_open(
    engine: Option<&pelton_engine>,
    name: Text,
    partitions: u32,
    options: Pairs,
    topic: Option<&mut MaybeUninit<Box<pelton_partitioned_topic>>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let builder = required(engine, "engine")?.0.topic(name.utf8("name")?);
        let out = required(topic, "topic")?;
        let chosen = TopicOptions::parse(builder, options)?;
        let all = chosen.builder.open_partitioned(partitions)?;
        if let Some(is_on) = chosen.compaction {
            all.partitions()
                .iter()
                .try_for_each(|it| it.set_compaction(is_on))?;
        }
        out.write(Box::new(pelton_partitioned_topic(all)));
        Ok(())
    })
}

/// Frees the handle. The topic and its senders are not affected.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_partitioned_topic_close(topic: Option<Box<pelton_partitioned_topic>>) {
    release(topic);
}
