//! Encodes the opaque tokens of clients. A token ends with its CRC-32C, so that a truncated one is rejected.

use bytes::Bytes;
use prost::Message;

pub(crate) fn encode(content: &impl Message) -> Bytes {
    let mut bytes = content.encode_to_vec();
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes.into()
}

/// Returns `None` if `token` is not a result of [`encode`].
pub(crate) fn decode<T: Message + Default>(token: &[u8]) -> Option<T> {
    let (content, _) =
        token.split_last_chunk().filter(|(content, crc)| crc32c::crc32c(content).to_le_bytes() == **crc)?;
    T::decode(content).ok()
}
