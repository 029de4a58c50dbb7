//! Zstandard (RFC 8878).
//!
//! A batch is normally decompressed in one pass. The output buffer then serves as the window. A streaming
//! decoder reserves the window that the frame asks for, which can be 128 MiB for a few bytes of input. It is
//! used for large batches only ([`pieces`]).

use std::io::{self, Cursor};

use zstd::bulk::{Compressor, Decompressor};
use zstd::stream::read::Decoder;

use super::DecompressError;

/// The highest level that is used. Above it, compression takes hundreds of megabytes of memory.
const LEVEL_MAX: i32 = 19;
const BLOCK_HEADER_LEN: usize = 3;
const BLOCK_LEN_MAX: usize = 128 * 1024;

pub fn compress(level: Option<i32>, input: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
    let range = zstd::compression_level_range();
    let level = level.unwrap_or(zstd::DEFAULT_COMPRESSION_LEVEL).clamp(*range.start(), LEVEL_MAX);
    let start = out.len();
    out.resize(start + zstd::zstd_safe::compress_bound(input.len()), 0);
    let length = Compressor::new(level)?.compress_to_buffer(input, &mut out[start..])?;
    out.truncate(start + length);
    Ok(())
}

pub fn decompress(input: &[u8], limit: usize, out: &mut Vec<u8>) -> Result<(), DecompressError> {
    // The size that the frames state. The codec rejects a frame that yields more. As a frame can state any
    // size, the memory reserved below is also limited to what its blocks can yield.
    let bound = Decompressor::upper_bound(input)
        .ok_or_else(|| DecompressError::corrupt("the input is not a sequence of complete frames"))?;
    let blocks_max = input.len() / BLOCK_HEADER_LEN + 1;
    out.reserve(bound.min(limit).min(blocks_max.saturating_mul(BLOCK_LEN_MAX)));
    // The codec fills all of the reserved memory, which may be more than `limit`. So the length is checked
    // afterwards.
    let result = Decompressor::new().and_then(|mut decoder| decoder.decompress_to_buffer(input, out));
    match result {
        Ok(length) if length <= limit => Ok(()),
        Ok(_) => Err(DecompressError::TooLarge),
        Err(error) if error.to_string() == TOO_SMALL && bound > limit => Err(DecompressError::TooLarge),
        Err(error) => Err(DecompressError::corrupt(error)),
    }
}

pub type Pieces<B> = Decoder<'static, Cursor<B>>;

pub fn pieces<B: AsRef<[u8]>>(input: B) -> Result<Pieces<B>, DecompressError> {
    Decoder::with_buffer(Cursor::new(input)).map_err(DecompressError::corrupt)
}

/// The codec's message for an output buffer that is too small. This interface of the library returns no error
/// code.
const TOO_SMALL: &str = "Destination buffer is too small";
