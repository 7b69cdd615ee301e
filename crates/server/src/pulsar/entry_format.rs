//! How the engine reads and changes the bodies of entries.

use pelton_shard::broker::EntryFormat;

/// Makes seeks by time use the producer's clock, as Pulsar does.
pub(crate) const PULSAR: EntryFormat = EntryFormat {
    publish_time: Some(pelton_codec::pulsar_publish_time),
    remove_acked: Some(pelton_codec::remove_acked),
    read_keys: Some(pelton_codec::read_keys),
    thin_batch: Some(pelton_codec::thin_batch),
};
