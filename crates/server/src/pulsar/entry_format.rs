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

/// Every stored Pulsar entry starts with the checksum marker. So does a library message of 270 bytes,
/// so the checksum decides if the body also parses as library messages.
fn is_pulsar_entry(body: &[u8]) -> bool {
    let mut messages = pelton::Messages::of(body);
    messages.by_ref().for_each(drop);
    body.starts_with(&[0x0e, 0x01]) && (!messages.intact() || Entry::decode(body).is_ok())
}
