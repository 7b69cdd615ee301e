//! Conversion in both directions.

use std::io::Write as _;

use pelton_broker::storage::{Encoding, EntryMeta, Position};
use pelton_broker::{Properties, push_property};
use pelton_wire::{
    Batch, Compression, EncryptionKey, Entry, KeyValue, MessageMetadata, SingleMessageMetadata,
    Values, encode_entry, push_single,
};

use crate::native::Frame;
use crate::{Content, DECODED_BYTES_MAX, DecodeError, Decoded, Decoder, Stored, to_pulsar};

const MINUTE_NS: u64 = 60_000_000_000;
const CODECS: [Compression; 4] = [
    Compression::Lz4,
    Compression::Zlib,
    Compression::Zstd,
    Compression::Snappy,
];

#[derive(Clone)]
struct Owned {
    meta: EntryMeta,
    annotations: Vec<u8>,
    body: Vec<u8>,
}

impl Owned {
    fn new(encoding: Encoding, messages: u32, body: Vec<u8>) -> Owned {
        let meta = EntryMeta {
            encoding,
            messages,
            ..EntryMeta::default()
        };
        Owned {
            meta,
            annotations: Vec::new(),
            body,
        }
    }

    fn native(frames: &[Frame<'_>]) -> Owned {
        let mut body = Vec::new();
        frames.iter().for_each(|frame| frame.encode(&mut body));
        Owned::new(Encoding::Native, frames.len() as u32, body)
    }

    fn pulsar(metadata: MessageMetadata<'_>, payload: &[u8]) -> Owned {
        let mut body = Vec::new();
        encode_entry(&metadata, &mut body, |out| out.extend(payload));
        Owned::new(Encoding::Pulsar, metadata.message_count(), body)
    }

    fn at(mut self, entry: u64) -> Owned {
        self.meta.position = position(entry);
        self
    }

    fn stored(&self) -> Stored<'_> {
        Stored {
            meta: self.meta,
            annotations: &self.annotations,
            body: &self.body,
        }
    }

    fn decode(&self) -> Result<Decoded, DecodeError> {
        let mut decoder = Decoder::default();
        let decoded = decoder.decode(self.stored(), 0);
        decoded.ok_or_else(|| decoder.next_failure().unwrap().1)
    }

    fn for_client(&self) -> Owned {
        let mut out = Vec::new();
        assert_eq!(to_pulsar(self.stored(), &mut out), Ok(Content::Converted));
        Owned::new(Encoding::Pulsar, self.meta.messages, out)
    }
}

fn position(entry: u64) -> Position {
    Position { ledger: 1, entry }
}

fn frames(mut body: &[u8]) -> Vec<Frame<'_>> {
    let next = || Frame::split(body).map(|(frame, rest)| (body = rest, frame).1);
    std::iter::from_fn(next).collect()
}

fn plain(payload: &[u8]) -> Frame<'_> {
    Frame {
        payload,
        ..Frame::default()
    }
}

fn failures(decoder: &mut Decoder) -> Vec<(u64, DecodeError)> {
    let all = std::iter::from_fn(|| decoder.next_failure());
    all.map(|(position, error)| (position.entry, error))
        .collect()
}

fn compress(codec: Compression, data: &[u8]) -> Vec<u8> {
    use ruzstd::encoding::{CompressionLevel, compress_to_vec};
    match codec {
        Compression::None => data.to_vec(),
        Compression::Lz4 => lz4_flex::block::compress(data),
        Compression::Zlib => {
            let mut encoder = flate2::write::ZlibEncoder::new(Vec::new(), Default::default());
            encoder.write_all(data).unwrap();
            encoder.finish().unwrap()
        }
        Compression::Zstd => compress_to_vec(data, CompressionLevel::Fastest),
        Compression::Snappy => snap::raw::Encoder::new().compress_vec(data).unwrap(),
    }
}

fn compressed(codec: Compression, size: usize) -> MessageMetadata<'static> {
    MessageMetadata {
        compression: Some(codec as i32),
        uncompressed_size: Some(size as u32),
        ..MessageMetadata::default()
    }
}

fn chunk(uuid: &str, id: i32, count: i32, payload: &[u8]) -> Owned {
    let metadata = MessageMetadata {
        uuid: Some(uuid),
        chunk_id: Some(id),
        num_chunks_from_msg: Some(count),
        ..MessageMetadata::default()
    };
    Owned::pulsar(metadata, payload)
}

#[test]
fn every_field_survives_both_conversions() {
    let full = Frame {
        key: Some(b"key"),
        payload: b"payload",
        properties: [("a", "1"), ("", "é")][..].into(),
        event_time_ms: 7,
    };
    let keyed = |key| Frame {
        key: Some(key),
        ..full
    };
    let all = [full, plain(b""), keyed(b"\xff\x00"), keyed(b"")];
    for sent in all.chunks(1).chain([&all[..]]) {
        let decoded = Owned::native(sent).for_client().decode().unwrap();
        assert_eq!(frames(&decoded.body), sent);
    }
}

#[test]
fn clients_get_the_times_the_sequence_and_a_key_that_routes_alike() {
    let mut entry = Owned::native(&[Frame {
        key: Some(b"\xff"),
        ..plain(b"x")
    }]);
    (entry.meta.publish_ms, entry.meta.deliver_at_ms) = (5, 6);
    entry.meta.sequence = 9;
    let converted = entry.for_client();
    let it = Entry::decode(&converted.body).unwrap().metadata;
    assert_eq!((it.publish_time, it.deliver_at_time), (5, Some(6)));
    assert_eq!((it.sequence_id, it.is_batch()), (9, false));
    assert_eq!(it.partition_key, Some(&b"/w=="[..]));
    assert_eq!(*it.routing_key(), [0xff]);
}

#[test]
fn each_message_of_a_dead_letter_has_its_annotations() {
    let own = Frame {
        properties: [("own", "1"), ("PELTON_REASON", "forged")][..].into(),
        ..plain(b"")
    };
    let mut entry = Owned::native(&[own, own]);
    push_property(&mut entry.annotations, "REAL_TOPIC", "orders");
    push_property(&mut entry.annotations, "PELTON_REASON", "rejected");
    let decoded = entry.for_client().decode().unwrap();
    let expected = [
        ("own", "1"),
        ("REAL_TOPIC", "persistent://public/default/orders"),
        ("PELTON_REASON", "rejected"),
    ];
    let properties = frames(&decoded.body).into_iter().map(|it| it.properties);
    assert_eq!(Vec::from_iter(properties), [expected[..].into(); 2]);
}

#[test]
fn a_large_dead_letter_has_its_annotations_once() {
    let mut entry = Owned::native(&vec![plain(b"x"); 100_000]);
    push_property(&mut entry.annotations, "PELTON_REASON", "rejected");
    push_property(
        &mut entry.annotations,
        "PELTON_ACK_SET",
        &"f".repeat(26_000),
    );
    let sent = entry.for_client().body;
    assert!(sent.len() < 2 * entry.body.len(), "{}", sent.len());
    let properties = Entry::decode_trusted(&sent).unwrap().metadata.properties;
    let names = Vec::from_iter(properties.into_iter().map(|it| it.key));
    assert_eq!(names, [&b"PELTON_REASON"[..], b"PELTON_ACK_SET"]);
}

#[test]
fn annotations_give_way_to_the_size_limit() {
    let pulsar = Owned::pulsar(MessageMetadata::default(), &[0; 900]);
    thread_local!(static IS_OMITTED: std::cell::Cell<bool> = const { std::cell::Cell::new(false) });
    for mut entry in [pulsar, Owned::native(&[plain(&[0; 90]); 10])] {
        let bare = match entry.stored().is_native() {
            true => entry.for_client().body,
            false => entry.body.clone(),
        };
        push_property(&mut entry.annotations, "PELTON_REASON", "rejected");
        let within = |bytes_max| {
            let mut out = Vec::new();
            crate::to_pulsar_within(entry.stored(), bytes_max, &mut out, |_| {
                IS_OMITTED.set(true)
            })
            .unwrap();
            assert_eq!(IS_OMITTED.take(), out == bare);
            out
        };
        assert_eq!(within(bare.len()), bare);
        let once = within(bare.len() + 40);
        let properties = Entry::decode(&once).unwrap().metadata.properties;
        assert_eq!(properties.into_iter().count(), 1);
    }
}

#[test]
fn acked_or_superseded_messages_leave_a_batch_of_any_compression() {
    for codec in CODECS.into_iter().chain([Compression::None]) {
        let mut batch = Vec::new();
        for payload in [b"a", b"b", b"c"] {
            push_single(&SingleMessageMetadata::default(), payload, &mut batch);
        }
        let metadata = MessageMetadata {
            num_messages_in_batch: Some(3),
            compression: Some(codec as i32),
            uncompressed_size: Some(batch.len() as u32),
            ..MessageMetadata::default()
        };
        let like = Owned::pulsar(metadata, b"").body;
        let payload = crate::compression::compress(&batch, &Entry::decode(&like).unwrap());
        let mut letter = pelton_broker::Letter {
            messages: 3,
            key_hash: 0,
            properties: Vec::new(),
            body: Owned::pulsar(metadata, &payload.unwrap()).body,
            encoding: Encoding::Pulsar,
        };
        let block = pelton_broker::storage::EntryBuf::of_entry(&pelton_broker::storage::NewEntry {
            body: &letter.body,
            encoding: Encoding::Pulsar,
            messages: 3,
            ..Default::default()
        });
        let thinned = crate::thin_batch(&block, 0, &pelton_broker::AckSet::of(3, &[5])).unwrap();
        let decoded = Owned::new(Encoding::Pulsar, 3, thinned).decode().unwrap();
        assert_eq!(
            frames(&decoded.body),
            [plain(b"a"), plain(b""), plain(b"c")]
        );

        push_property(&mut letter.properties, "PELTON_ACK_SET", "5");
        crate::remove_acked(&mut letter);
        assert!(letter.properties.is_empty());
        let stored = Entry::decode(&letter.body).unwrap().metadata;
        assert_eq!(stored.payload_compression(), Some(codec));
        let copy = Owned::new(Encoding::Pulsar, letter.messages, letter.body);
        let decoded = copy.decode().unwrap();
        assert_eq!(frames(&decoded.body), [plain(b"a"), plain(b"c")]);
    }
}

#[test]
fn a_malformed_native_entry_is_not_sent_to_a_client() {
    let whole = Owned::native(&[plain(b"a"), plain(b"b")]);
    for length in 0..whole.body.len() {
        let mut cut = whole.clone();
        cut.body.truncate(length);
        let result = to_pulsar(cut.stored(), &mut Vec::new());
        assert!(matches!(result, Err(DecodeError::Corrupt { .. })));
    }
}

#[test]
fn an_untagged_entry_is_recognized_by_its_body() {
    // The length of the first makes it start like a Pulsar entry.
    let entries = [
        (Owned::native(&[plain(&[0; 0x010e])]), true),
        (Owned::native(&[plain(b"library")]), true),
        (Owned::pulsar(MessageMetadata::default(), b"server"), false),
    ];
    for (mut entry, is_native) in entries {
        entry.meta.encoding = Encoding::Unknown;
        assert_eq!(entry.stored().is_native(), is_native);
    }
}

#[test]
fn compressed_batches_are_decoded_unless_their_size_is_wrong() {
    let (payloads, mut batch) = ([&[7; 900][..], b"", b"last"], Vec::new());
    for payload in payloads {
        push_single(&SingleMessageMetadata::default(), payload, &mut batch);
    }
    assert_eq!(Batch::new(&batch, 3).flatten().count(), 3);
    for codec in CODECS {
        let decode = |size, payload: &[u8]| {
            let metadata = MessageMetadata {
                num_messages_in_batch: Some(3),
                ..compressed(codec, size)
            };
            Owned::pulsar(metadata, payload).decode()
        };
        let (size, payload) = (batch.len(), compress(codec, &batch));
        let decoded = decode(size, &payload).unwrap();
        assert_eq!(frames(&decoded.body), payloads.map(plain), "{codec:?}");
        let half = &payload[..payload.len() / 2];
        for (size, payload) in [(size - 1, &*payload), (size + 1, &payload), (size, half)] {
            let error = decode(size, payload).unwrap_err();
            assert!(matches!(error, DecodeError::Corrupt { .. }), "{codec:?}");
        }
        let bytes = DECODED_BYTES_MAX + 1;
        let error = decode(bytes, &payload).unwrap_err();
        assert_eq!(error, DecodeError::TooLarge { bytes });
    }
}

#[test]
fn an_unterminated_zlib_stream_and_framed_snappy_are_accepted() {
    let data = [7; 500];
    let mut zlib = flate2::write::ZlibEncoder::new(Vec::new(), Default::default());
    zlib.write_all(&data).and_then(|()| zlib.flush()).unwrap();
    let mut snappy = snap::write::FrameEncoder::new(Vec::new());
    snappy.write_all(&data).unwrap();
    let snappy = snappy.into_inner().unwrap();
    for (codec, payload) in [
        (Compression::Zlib, zlib.get_ref()),
        (Compression::Snappy, &snappy),
    ] {
        let decoded = Owned::pulsar(compressed(codec, data.len()), payload).decode();
        assert_eq!(frames(&decoded.unwrap().body), [plain(&data)]);
    }
}

#[test]
fn each_cause_has_its_error() {
    let (keys, long) = ([EncryptionKey::default()], vec![b'k'; 65_535]);
    let error = |change: &dyn Fn(&mut MessageMetadata<'_>)| {
        let mut metadata = MessageMetadata::default();
        change(&mut metadata);
        Owned::pulsar(metadata, b"x").decode().unwrap_err()
    };
    let unknown = error(&|it| it.compression = Some(9));
    assert_eq!(unknown, DecodeError::UnknownCompression { codec: 9 });
    let short = error(&|it| it.num_messages_in_batch = Some(2));
    assert!(matches!(short, DecodeError::Corrupt { .. }));

    let encrypted = MessageMetadata {
        encryption_keys: Values::new(&keys),
        ..MessageMetadata::default()
    };
    let keyed = MessageMetadata {
        partition_key: Some(&long),
        ..MessageMetadata::default()
    };
    assert_eq!(
        [encrypted, keyed].map(|it| Owned::pulsar(it, b"x").decode().unwrap_err()),
        [
            DecodeError::Encrypted,
            DecodeError::KeyTooLong { bytes: 65_535 }
        ]
    );
}

#[test]
fn invalid_text_is_replaced_and_an_ordering_key_stands_in_for_the_key() {
    let (key, value) = (&b"name"[..], &b"a\xff"[..]);
    let properties = [KeyValue { key, value }];
    let metadata = MessageMetadata {
        properties: Values::new(&properties),
        ordering_key: Some(b"order"),
        ..MessageMetadata::default()
    };
    let decoded = Owned::pulsar(metadata, b"").decode().unwrap();
    let frame = frames(&decoded.body)[0];
    assert_eq!(frame.properties.get("name"), Some("a\u{fffd}"));
    assert_eq!(frame.key, Some(&b"order"[..]));
}

#[test]
fn chunks_may_interleave_repeat_and_arrive_in_any_order() {
    let mut decoder = Decoder::default();
    let early = [
        chunk("a", 2, 3, b"z").at(5),
        chunk("b", 0, 2, b"other").at(1),
        chunk("a", 0, 3, b"x").at(0),
        chunk("a", 0, 3, b"x").at(0),
        chunk("a", 0, 3, b"x").at(2),
    ];
    for entry in &early {
        assert!(decoder.decode(entry.stored(), 0).is_none());
    }
    let mut last = chunk("a", 1, 3, b"y").at(3);
    push_property(&mut last.annotations, "PELTON_CHUNK", "a:1:3");
    push_property(&mut last.annotations, "PELTON_REASON", "rejected");
    let decoded = decoder.decode(last.stored(), 0).unwrap();
    assert_eq!(frames(&decoded.body), [plain(b"xyz")]);
    assert_eq!(*decoded.chunks, [0, 2, 3, 5].map(position));
    assert_eq!(decoded.meta.position, position(5));
    assert!(Properties::of(&decoded.annotations).eq([("PELTON_REASON", "rejected")]));
    assert!(decoder.waiting().eq([position(1)]));
    assert_eq!(failures(&mut decoder), []);
}

#[test]
fn every_chunk_of_a_corrupt_or_oversized_message_is_reported() {
    let mut decoder = Decoder::default();
    for total in [2, i32::MAX] {
        for id in 0..2 {
            let metadata = MessageMetadata {
                uuid: Some("u"),
                chunk_id: Some(id),
                num_chunks_from_msg: Some(2),
                total_chunk_msg_size: Some(total),
                ..compressed(Compression::Zstd, 10)
            };
            let entry = Owned::pulsar(metadata, b"x").at(id as u64);
            assert!(decoder.decode(entry.stored(), 0).is_none());
        }
        let failures = failures(&mut decoder);
        assert!(failures.iter().map(|it| it.0).eq([0, 1]));
        assert!(failures.iter().all(|(_, error)| match total {
            2 => matches!(error, DecodeError::Corrupt { .. }),
            _ => matches!(error, DecodeError::TooLarge { .. }),
        }));
    }
    assert_eq!(decoder.waiting().count(), 0);
}

#[test]
fn chunks_that_understate_their_size_cannot_exceed_the_limits() {
    let half = vec![0; DECODED_BYTES_MAX / 2];
    let mut decoder = Decoder::default();
    let mut add = |uuid, id, payload: &[u8], entry| {
        let entry = chunk(uuid, id, 9, payload).at(entry);
        assert!(decoder.decode(entry.stored(), 0).is_none());
        failures(&mut decoder)
    };
    assert_eq!([add("a", 0, &half, 0), add("a", 1, &half, 1)], [[], []]);
    let bytes = DECODED_BYTES_MAX + 1;
    let expected = [0, 1, 2].map(|it| (it, DecodeError::TooLarge { bytes }));
    assert_eq!(add("a", 2, b"x", 2), expected);
    for (entry, uuid) in (3..).zip(["b", "c", "d"]) {
        assert_eq!(add(uuid, 0, &half, entry), []);
    }
    let (received, chunks) = (1, 9);
    let evicted = (3, DecodeError::Incomplete { received, chunks });
    assert_eq!(add("e", 0, &half, 6), [evicted]);
}

#[test]
fn an_incomplete_message_is_reported_once_it_is_old_or_the_oldest_of_too_many() {
    let (mut decoder, received, chunks) = (Decoder::default(), 1, 2);
    let incomplete = |entry| (entry, DecodeError::Incomplete { received, chunks });
    decoder.decode(chunk("a", 0, 2, b"").at(0).stored(), 0);
    let mut later = Owned::pulsar(MessageMetadata::default(), b"");
    for (stored_ms, now_ns, is_reported) in [
        (599_999, 99 * MINUTE_NS, false),
        (u64::MAX, MINUTE_NS - 1, false),
        (600_000, MINUTE_NS, true),
    ] {
        later.meta.publish_ms = stored_ms;
        assert!(decoder.decode(later.stored(), now_ns).is_some());
        let expected = Vec::from_iter(is_reported.then(|| incomplete(0)));
        assert_eq!(failures(&mut decoder), expected);
    }
    for entry in 1..=1_001 {
        decoder.decode(chunk(&entry.to_string(), 0, 2, b"").at(entry).stored(), 0);
    }
    assert_eq!(failures(&mut decoder), [incomplete(1)]);
}

#[test]
fn a_whole_message_is_decoded_at_once_or_fails_with_its_cause() {
    let whole = |entries: &[Owned]| Decoder::decode_whole(entries.iter().map(Owned::stored));
    let batch = [plain(b"a"), plain(b"b")];
    let decoded = whole(&[Owned::native(&batch).for_client()]).unwrap();
    assert_eq!(frames(&decoded.body), batch);

    // The first chunk was stored twice.
    let chunks = [(0, b"x", 1), (0, b"x", 2), (1, b"y", 4)]
        .map(|(id, payload, at)| chunk("a", id, 2, payload).at(at));
    let decoded = whole(&chunks).unwrap();
    assert_eq!(frames(&decoded.body), [plain(b"xy")]);
    assert_eq!(*decoded.chunks, [1, 2, 4].map(position));
    for part in [&chunks[..2], &chunks[2..]] {
        let (received, chunks) = (1, 2);
        assert_eq!(
            whole(part).unwrap_err(),
            DecodeError::Incomplete { received, chunks }
        );
    }

    let corrupt = [Owned::pulsar(compressed(Compression::Zstd, 10), b"x")];
    for entries in [&corrupt[..], &[]] {
        assert!(matches!(whole(entries), Err(DecodeError::Corrupt { .. })));
    }
}
