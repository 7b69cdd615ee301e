//! Which topics one group of workers can serve together.

use crate::Topic;
use crate::port::partition;

/// Returns why workers that serve `earlier` cannot serve `topic` too.
pub(super) fn conflict(topic: &Topic, earlier: &Topic) -> Option<&'static str> {
    if !topic
        .context()
        .shards()
        .is_same_engine(earlier.context().shards())
    {
        Some(
            "it belongs to another engine than the workers' first topic; give it workers of its own",
        )
    } else if includes(earlier.name(), topic.name()) || includes(topic.name(), earlier.name()) {
        Some("the workers serve it already, or a partition of it; name each topic once")
    } else {
        None
    }
}

/// Returns whether `other` names `topic` or a partition of it.
pub(super) fn includes(topic: &str, other: &str) -> bool {
    topic == other || partition::parse(other).is_some_and(|it| it.0 == topic)
}
