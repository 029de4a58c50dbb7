//! Snappy in the framing of the library snappy-java, which Kafka's own clients use. A single raw snappy block,
//! which some other clients send, can be read too.
//!
//! A framed input begins with 8 magic bytes, the version (1) and the lowest compatible version (1). Then each
//! block has its compressed length and a raw snappy block. All numbers are 32-bit and big-endian.

use super::{DecompressError, Output, make_room};

const MAGIC: [u8; 8] = [0x82, b'S', b'N', b'A', b'P', b'P', b'Y', 0];
const FRAME_HEADER_LEN: usize = 16;
const VERSION: [u8; 4] = 1i32.to_be_bytes();
/// The block size of snappy-java.
const BLOCK_LEN: usize = 32 * 1024;
/// The highest compression ratio. An element of a snappy block yields at most 64 bytes and takes at least 3
/// bytes if it yields more than 11.
const RATIO_MAX: usize = 22;

pub fn compress(input: &[u8], out: &mut Vec<u8>) -> Result<(), snap::Error> {
    let mut encoder = snap::raw::Encoder::new();
    out.reserve(FRAME_HEADER_LEN + input.len() / 2);
    out.extend_from_slice(&MAGIC);
    out.extend_from_slice(&VERSION);
    out.extend_from_slice(&VERSION);
    let mut filled = out.len();
    for block in input.chunks(BLOCK_LEN) {
        make_room(out, filled, 4 + snap::raw::max_compress_len(block.len()));
        let length = encoder.compress(block, &mut out[filled + 4..])?;
        out[filled..filled + 4].copy_from_slice(&(length as u32).to_be_bytes());
        filled += 4 + length;
    }
    out.truncate(filled);
    Ok(())
}

/// Decompresses one block at a time.
pub struct Blocks<B> {
    input: B,
    position: usize,
    /// The input is a single raw block without framing, which is still to be read.
    is_raw: bool,
}

impl<B: AsRef<[u8]>> Blocks<B> {
    pub fn new(input: B) -> Result<Self, DecompressError> {
        let bytes = input.as_ref();
        if !bytes.starts_with(&MAGIC) {
            return Ok(Self { input, position: 0, is_raw: true });
        }
        if bytes.len() < FRAME_HEADER_LEN {
            return Err(DecompressError::corrupt("the header is incomplete"));
        }
        Ok(Self { input, position: FRAME_HEADER_LEN, is_raw: false })
    }

    /// Decompresses the next block and appends it to `out`. Returns false at the end of the input. Fails if the
    /// block has more than `left` bytes.
    pub fn decompress_next(&mut self, left: usize, out: &mut Output) -> Result<bool, DecompressError> {
        let rest = &self.input.as_ref()[self.position..];
        if std::mem::take(&mut self.is_raw) {
            self.position += rest.len();
            decompress_block(rest, left, out)?;
            return Ok(true);
        }
        if rest.is_empty() {
            return Ok(false);
        }
        let Some((length, after)) = rest.split_first_chunk::<4>() else {
            return Err(DecompressError::corrupt("the length of a block is incomplete"));
        };
        let length = u32::from_be_bytes(*length) as usize;
        let Some(block) = after.get(..length) else {
            return Err(DecompressError::corrupt("a block is incomplete"));
        };
        self.position += 4 + length;
        decompress_block(block, left, out)?;
        Ok(true)
    }
}

fn decompress_block(block: &[u8], left: usize, out: &mut Output) -> Result<(), DecompressError> {
    let stated = snap::raw::decompress_len(block).map_err(DecompressError::corrupt)?;
    if stated > block.len().saturating_mul(RATIO_MAX) {
        return Err(DecompressError::corrupt("a block states more bytes than it can hold"));
    }
    if stated > left {
        return Err(DecompressError::TooLarge);
    }
    let (_, room) = out.free_space(stated);
    // The decoder fails unless the block yields exactly as many bytes as it states.
    snap::raw::Decoder::new().decompress(block, room).map_err(DecompressError::corrupt)?;
    out.mark_filled(stated);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::{Compression, decompress};
    use super::*;

    #[test]
    fn a_raw_block_is_read_too() {
        let input = b"raw snappy ".repeat(9000);
        let raw = snap::raw::Encoder::new().compress_vec(&input).unwrap();
        let mut out = Vec::new();
        decompress(Compression::Snappy, &raw, input.len(), &mut out).unwrap();
        assert!(out == input);
    }

    #[test]
    fn the_frame_is_that_of_snappy_java() {
        let mut out = Vec::new();
        compress(&[7; BLOCK_LEN + 1], &mut out).unwrap();
        assert_eq!(out[..16], [0x82, b'S', b'N', b'A', b'P', b'P', b'Y', 0, 0, 0, 0, 1, 0, 0, 0, 1]);
        let first = u32::from_be_bytes([out[16], out[17], out[18], out[19]]) as usize;
        assert_eq!(snap::raw::decompress_len(&out[20..20 + first]), Ok(BLOCK_LEN));
        assert_eq!(snap::raw::decompress_len(&out[24 + first..]), Ok(1));
    }

    #[test]
    fn a_stated_length_beyond_the_bytes_is_not_believed() {
        // The length as a varint (1 GiB), and one literal byte.
        let mut out = Vec::new();
        let result =
            decompress(Compression::Snappy, &[0x80, 0x80, 0x80, 0x80, 0x04, 0x00, 0x41], usize::MAX >> 1, &mut out);
        assert!(matches!(result, Err(DecompressError::Corrupt(_))));
        assert_eq!(out.capacity(), 0);
    }
}
