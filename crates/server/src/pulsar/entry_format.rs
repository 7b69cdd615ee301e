//! How the engine recognizes Pulsar entries and reads their publish time.

use pelton_shard::broker::EntryFormat;
use pelton_shard::broker::storage::Encoding;
use pelton_wire::Entry;

/// The format of entries that Pulsar clients publish.
pub(crate) const PULSAR: EntryFormat = EntryFormat {
    encoding: Encoding::Pulsar,
    accepts: is_pulsar_entry,
    // The protocol has no error for an attached consumer that reaches the application.
    check_on_subscribe: true,
    publish_time: Some(|body| {
        let entry = Entry::decode_trusted(body)
            .ok()
            .filter(|_| is_pulsar_entry(body))?;
        Some(entry.metadata.publish_time)
    }),
};

/// A library message of 270 bytes starts with the checksum marker too, so the checksum decides.
fn is_pulsar_entry(body: &[u8]) -> bool {
    body.starts_with(&[0x0e, 0x01]) && Entry::decode(body).is_ok()
}
