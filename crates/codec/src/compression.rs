//! Compression of Pulsar payloads.

use std::borrow::Cow;
use std::io::{ErrorKind, Read, Write as _};

use pelton_wire::{Compression, Entry, MessageMetadata};

use crate::error::{DecodeError, check_size};

/// The start of Snappy's frame format, which the `pulsar` crate uses. No raw block starts like this.
const SNAPPY_STREAM: &[u8] = b"\xff\x06\x00\x00sNaPpY";

/// Returns the codec of a payload, or why it cannot be decoded whatever its bytes are.
pub(crate) fn check(metadata: &MessageMetadata<'_>) -> Result<Compression, DecodeError> {
    if metadata.encryption_keys.into_iter().next().is_some() {
        return Err(DecodeError::Encrypted);
    }
    let Some(compression) = metadata.payload_compression() else {
        let codec = metadata.compression();
        return Err(DecodeError::UnknownCompression { codec });
    };
    if compression != Compression::None {
        check_size(metadata.uncompressed_size() as usize)?;
    }
    Ok(compression)
}

/// Decompresses a payload. It never produces more than the size that `metadata` declares.
///
/// # Errors
/// If the payload is encrypted, too large or corrupt, or its codec is unknown.
pub fn decompress<'a>(
    metadata: &MessageMetadata<'_>,
    payload: &'a [u8],
) -> Result<Cow<'a, [u8]>, DecodeError> {
    let (compression, size) = (check(metadata)?, metadata.uncompressed_size() as usize);
    let result = match compression {
        Compression::None => return check_size(payload.len()).map(|()| payload.into()),
        Compression::Lz4 => block(size, |out| lz4_flex::block::decompress_into(payload, out)),
        Compression::Zlib => stream(size, flate2::bufread::ZlibDecoder::new(payload)),
        Compression::Zstd => ruzstd::decoding::StreamingDecoder::new(payload)
            .map_err(|error| error.to_string())
            .and_then(|decoder| stream(size, decoder)),
        Compression::Snappy if payload.starts_with(SNAPPY_STREAM) => {
            stream(size, snap::read::FrameDecoder::new(payload))
        }
        Compression::Snappy => block(size, |out| {
            snap::raw::Decoder::new().decompress(payload, out)
        }),
    };
    let why = match result {
        Ok(bytes) if bytes.len() == size => return Ok(bytes.into()),
        Ok(_) => format!("it does not have the declared {size} bytes"),
        Err(why) => why,
    };
    Err(DecodeError::corrupt(format_args!(
        "decompressing {compression:?} failed: {why}"
    )))
}

/// Compresses `bytes` in the format of the payload of `like`.
pub(crate) fn compress<'a>(bytes: &'a [u8], like: &Entry<'_>) -> Option<Cow<'a, [u8]>> {
    let compressed = match check(&like.metadata).ok()? {
        Compression::None => return Some(bytes.into()),
        Compression::Lz4 => lz4_flex::block::compress(bytes),
        Compression::Zlib => {
            let mut encoder = flate2::write::ZlibEncoder::new(Vec::new(), Default::default());
            encoder.write_all(bytes).ok()?;
            encoder.finish().ok()?
        }
        Compression::Zstd => {
            ruzstd::encoding::compress_to_vec(bytes, ruzstd::encoding::CompressionLevel::Fastest)
        }
        Compression::Snappy if like.payload.starts_with(SNAPPY_STREAM) => {
            let mut encoder = snap::write::FrameEncoder::new(Vec::new());
            encoder.write_all(bytes).ok()?;
            encoder.into_inner().ok()?
        }
        Compression::Snappy => snap::raw::Encoder::new().compress_vec(bytes).ok()?,
    };
    Some(compressed.into())
}

fn block<E: ToString>(
    size: usize,
    fill: impl FnOnce(&mut [u8]) -> Result<usize, E>,
) -> Result<Vec<u8>, String> {
    let mut out = vec![0; size];
    let written = fill(&mut out).map_err(|error| error.to_string())?;
    out.truncate(written);
    Ok(out)
}

/// Reads one byte more than `size`, if there is one, so that the caller notices.
fn stream(size: usize, decoder: impl Read) -> Result<Vec<u8>, String> {
    let mut out = Vec::with_capacity(size + 1);
    match decoder.take(size as u64 + 1).read_to_end(&mut out) {
        // The Java client flushes its zlib stream but does not end it.
        Err(error) if error.kind() != ErrorKind::UnexpectedEof => Err(error.to_string()),
        _ => Ok(out),
    }
}
