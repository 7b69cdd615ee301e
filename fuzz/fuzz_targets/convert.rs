//! Fuzzes the conversion between the library's entries and Pulsar's.
//!
//! The first byte selects how the rest is used: as a stored body, as messages of the library, as a
//! payload that is compressed and then damaged, or as a sequence of chunks.
//!
//! Checked properties:
//!
//! - Nothing panics.
//! - Every entry is delivered, reported or waiting for chunks, and only one of these.
//! - A converted entry is well formed, and has as many messages as its metadata says.
//! - The library's messages survive a round trip, and so does an undamaged compressed payload.
#![cfg_attr(fuzzing, no_main)]

mod entry;
#[cfg(all(test, not(fuzzing)))]
#[expect(dead_code, reason = "this target has no regression inputs")]
mod inputs;

use std::io::Write as _;

use pelton_codec::native::Frame;
use pelton_codec::{Content, Decoded, Decoder, Stored, to_pulsar};
use pelton_storage::{Encoding, EntryMeta, Position};
use pelton_wire::{Compression, Entry, MessageMetadata, checksum_of, encode_entry};

fn check(data: &[u8]) {
    let Some((kind, rest)) = data.split_first() else {
        return;
    };
    match kind % 5 {
        0 => stored(rest),
        1 => stored(&[&checksum_of(rest), rest].concat()),
        2 => round_trip(rest),
        3 => compressed(rest),
        _ => chunks(rest),
    }
}

fn meta(encoding: Encoding, messages: u32) -> EntryMeta {
    EntryMeta {
        encoding,
        messages,
        ..EntryMeta::default()
    }
}

fn entry<'a>(meta: &'a EntryMeta, body: &'a [u8]) -> Stored<'a> {
    Stored {
        meta: *meta,
        annotations: &[],
        body,
    }
}

fn pulsar(metadata: &MessageMetadata<'_>, payload: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    encode_entry(metadata, &mut body, |out| out.extend(payload));
    body
}

fn frames(decoded: &Decoded) -> Vec<Frame<'_>> {
    let (mut rest, mut frames) = (&*decoded.body, Vec::new());
    while !rest.is_empty() {
        let frame;
        (frame, rest) = Frame::split(rest).expect("the decoder's output is valid");
        frames.push(frame);
    }
    assert_eq!(frames.len(), decoded.meta.messages as usize);
    frames
}

fn decode(body: &[u8], messages: u32) -> Option<Decoded> {
    let mut decoder = Decoder::default();
    let decoded = decoder.decode(entry(&meta(Encoding::Pulsar, messages), body), 0);
    let failed = std::iter::from_fn(|| decoder.next_failure()).count();
    assert_eq!(
        decoded.iter().count() + failed + decoder.waiting().count(),
        1
    );
    decoded.inspect(|it| drop(frames(it)))
}

fn stored(body: &[u8]) {
    let messages = Entry::decode_trusted(body).map_or(1, |it| it.metadata.message_count());
    decode(body, messages);
    for encoding in [Encoding::Unknown, Encoding::Native] {
        let mut out = Vec::new();
        if to_pulsar(entry(&meta(encoding, 1), body), &mut out) == Ok(Content::Converted) {
            decode(&out, 1).expect("the encoder's output is valid");
        }
    }
}

/// Each message is a byte of flags and the bytes up to the next multiple of 16.
fn round_trip(data: &[u8]) {
    let pieces = Vec::from_iter(data.split_inclusive(|byte| byte % 16 == 0));
    let texts = Vec::from_iter(pieces.iter().map(|it| String::from_utf8_lossy(it)));
    let properties = Vec::from_iter(texts.iter().map(|it| [(&**it, "value"), ("", &**it)]));
    let sent = pieces.iter().zip(&properties).map(|(piece, properties)| {
        let (flags, piece) = (usize::from(piece[0]), &piece[1..]);
        let (key, payload) = piece.split_at(piece.len().min(flags >> 5));
        Frame {
            key: (flags & 1 == 1).then_some(key),
            payload,
            properties: properties[..(flags >> 1) % 3].into(),
            event_time_ms: [0, 1, u64::MAX][(flags >> 3) % 3],
        }
    });
    let (sent, mut body, mut out) = (Vec::from_iter(sent), Vec::new(), Vec::new());
    sent.iter().for_each(|frame| frame.encode(&mut body));
    let meta = meta(Encoding::Native, sent.len() as u32);
    let converted = to_pulsar(entry(&meta, &body), &mut out);
    assert_eq!(converted.is_ok(), !sent.is_empty());
    if converted.is_ok() {
        Entry::decode(&out).expect("the checksum is right");
        let decoded = decode(&out, meta.messages).expect("the encoder's output is valid");
        assert_eq!(frames(&decoded), sent);
    }
}

fn compressed(data: &[u8]) {
    use ruzstd::encoding::{CompressionLevel, compress_to_vec};
    let Some((&[codec, messages, place, value], data)) = data.split_first_chunk() else {
        return;
    };
    let codec = Compression::from_number((codec % 5).into()).expect("there are five");
    // Few distinct bytes make the compressors use their entropy coders.
    let plain = Vec::from_iter(data.iter().map(|byte| byte >> (messages >> 5))).repeat(3);
    let mut payload = match codec {
        Compression::None => plain.clone(),
        Compression::Lz4 => lz4_flex::block::compress(&plain),
        Compression::Zlib => {
            let mut encoder = flate2::write::ZlibEncoder::new(Vec::new(), Default::default());
            let written = encoder.write_all(&plain).and_then(|()| encoder.finish());
            written.expect("it writes to memory")
        }
        Compression::Zstd => compress_to_vec(&*plain, CompressionLevel::Fastest),
        Compression::Snappy => (snap::raw::Encoder::new().compress_vec(&plain)).expect("it fits"),
    };
    let mut metadata = MessageMetadata {
        compression: Some(codec as i32),
        uncompressed_size: Some(plain.len() as u32),
        ..MessageMetadata::default()
    };
    let decoded = decode(&pulsar(&metadata, &payload), 1).expect("it is undamaged");
    assert_eq!(frames(&decoded)[0].payload, plain);

    metadata.num_messages_in_batch = (messages % 4 > 0).then_some((messages % 4).into());
    if let Some(byte) = payload.get_mut(usize::from(place)) {
        *byte = value;
    }
    for payload in [&payload, data] {
        decode(&pulsar(&metadata, payload), metadata.message_count());
    }
}

/// Each three bytes are a chunk: its message, its index and the time since the previous one.
fn chunks(data: &[u8]) {
    let (mut decoder, mut reported, mut now_ms) = (Decoder::default(), Vec::new(), 0);
    let all = data.as_chunks().0;
    for (entry_id, &[message, id, pause]) in (0..).zip(all) {
        let (uuid, count) = ((message % 3).to_string(), 2 + message % 4);
        let metadata = MessageMetadata {
            uuid: Some(&uuid),
            chunk_id: Some((id % count).into()),
            num_chunks_from_msg: Some(count.into()),
            ..MessageMetadata::default()
        };
        now_ms += u64::from(pause) * 200;
        let mut meta = meta(Encoding::Pulsar, 1);
        (meta.position.entry, meta.publish_ms) = (entry_id, now_ms);
        let body = pulsar(&metadata, &[id % count]);
        if let Some(decoded) = decoder.decode(entry(&meta, &body), now_ms * 1_000_000) {
            assert_eq!(frames(&decoded)[0].payload, Vec::from_iter(0..count));
            reported.extend(decoded.chunks);
        }
        reported.extend(std::iter::from_fn(|| Some(decoder.next_failure()?.0)));
    }
    reported.extend(decoder.waiting());
    reported.sort_unstable();
    let entries = reported.iter().map(|position: &Position| position.entry);
    assert!(entries.eq(0..all.len() as u64));
}

#[cfg(not(any(fuzzing, test)))]
use entry::main;

#[cfg(all(test, not(fuzzing)))]
mod tests {
    #[test]
    fn generated_inputs_are_converted_or_reported() {
        crate::inputs::each(5_000, 300, super::check);
    }
}
