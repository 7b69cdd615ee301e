//! A stored form of a value: postcard, compressed with LZ4, and then its CRC32C.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    let plain = postcard::to_vec(value).expect("stored values have known lengths");
    let mut sealed = lz4_flex::block::compress_prepend_size(&plain);
    sealed.extend(crc_fast::crc32_iscsi(&sealed).to_le_bytes());
    sealed.into()
}

/// Returns `None` if the bytes are damaged.
pub(crate) fn decode<T: DeserializeOwned>(sealed: &[u8]) -> Option<T> {
    let (compressed, crc) = sealed.split_last_chunk()?;
    if crc_fast::crc32_iscsi(compressed) != u32::from_le_bytes(*crc) {
        return None;
    }
    postcard::from_bytes(&lz4_flex::block::decompress_size_prepended(compressed).ok()?).ok()
}
