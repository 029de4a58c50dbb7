//! Decompresses records piece by piece, so that a large batch takes little memory.

use std::io::{Cursor, Read};

use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;

use super::{Compression, DecompressError, Output, lz4, snappy, zstd};

/// The largest piece in bytes for codecs that can stop at any byte.
const PIECE_LEN: usize = 64 * 1024;

/// The part of a compressed input that is still to be decompressed.
///
/// The size of a piece depends on the codec. Without compression, with gzip and with zstd it is 64 KiB at most.
/// With lz4 it is one block, which is 4 MiB at most. With snappy it is one block, which is 22 times the input
/// at most.
pub(crate) enum DecompressionStream<B: AsRef<[u8]>> {
    Stored(Cursor<B>),
    Gzip(Box<MultiGzDecoder<Cursor<B>>>),
    Snappy(snappy::Blocks<B>),
    Lz4(lz4::Blocks<B>),
    Zstd(zstd::Pieces<B>),
}

impl DecompressionStream<Bytes> {
    pub fn open(codec: Compression, input: Bytes) -> Result<Self, DecompressError> {
        Ok(match codec {
            Compression::None => Self::Stored(Cursor::new(input)),
            Compression::Gzip => Self::Gzip(Box::new(MultiGzDecoder::new(Cursor::new(input)))),
            Compression::Snappy => Self::Snappy(snappy::Blocks::new(input)?),
            Compression::Lz4 => Self::Lz4(lz4::Blocks::new(input)?),
            Compression::Zstd => Self::Zstd(zstd::pieces(input)?),
        })
    }
}

impl<B: AsRef<[u8]>> DecompressionStream<B> {
    /// Decompresses the next piece, which may be empty, and appends it to `out`. Returns false at the end of
    /// the input. Fails if the piece has more than `left` bytes. Between calls, `out` must keep its last
    /// [`WINDOW_LEN`](super::WINDOW_LEN) bytes.
    pub fn decompress_next(&mut self, left: usize, out: &mut Output) -> Result<bool, DecompressError> {
        match self {
            Self::Stored(bytes) => read_piece(bytes, left, out),
            Self::Gzip(decoder) => read_piece(decoder, left, out),
            Self::Snappy(blocks) => blocks.decompress_next(left, out),
            Self::Lz4(blocks) => blocks.decompress_next(left, out),
            Self::Zstd(decoder) => read_piece(decoder, left, out),
        }
    }
}

fn read_piece(decoder: &mut impl Read, left: usize, out: &mut Output) -> Result<bool, DecompressError> {
    let (_, room) = out.free_space(PIECE_LEN.min(left.saturating_add(1)));
    let length = decoder.read(room).map_err(DecompressError::corrupt)?;
    if length > left {
        return Err(DecompressError::TooLarge);
    }
    out.mark_filled(length);
    Ok(length > 0)
}

/// Replaces the content of `out` by the decompressed rest of `stream`. Fails if that is more than `limit`
/// bytes.
pub(super) fn decompress_all(
    mut stream: DecompressionStream<&[u8]>,
    limit: usize,
    out: &mut Vec<u8>,
) -> Result<(), DecompressError> {
    let mut output = Output::reusing(std::mem::take(out));
    let result = loop {
        match stream.decompress_next(limit - output.filled().len(), &mut output) {
            Ok(true) => {}
            Ok(false) => break Ok(()),
            Err(error) => break Err(error),
        }
    };
    *out = output.into_vec();
    result
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::{WINDOW_LEN, compress};
    use super::*;

    /// Decompresses everything, and keeps as few bytes in the buffer as is allowed. Returns the result and the
    /// most bytes that were in the buffer.
    fn in_pieces(codec: Compression, packed: &[u8], limit: usize) -> Result<(Vec<u8>, usize), DecompressError> {
        let mut stream = DecompressionStream::open(codec, Bytes::copy_from_slice(packed))?;
        let mut all = Vec::new();
        let mut most = 0;
        let mut out = Output::default();
        loop {
            let before = out.filled().len();
            let more = stream.decompress_next(limit - all.len(), &mut out)?;
            all.extend_from_slice(&out.filled()[before..]);
            most = most.max(out.filled().len());
            if !more {
                return Ok((all, most));
            }
            out.drop_front(out.filled().len().saturating_sub(WINDOW_LEN));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn the_pieces_add_up_to_the_whole_input(
            part in proptest::collection::vec(any::<u8>(), 1..300_000),
            times in 1usize..8,
        ) {
            let input = part.repeat(times);
            for codec in Compression::ALL {
                let mut packed = Vec::new();
                compress(codec, None, &input, &mut packed).unwrap();
                let (all, most) = in_pieces(codec, &packed, input.len()).unwrap();
                prop_assert!(all == input, "{}", codec);
                prop_assert!(most <= WINDOW_LEN + PIECE_LEN, "{} kept {}", codec, most);
                let too_large = in_pieces(codec, &packed, input.len() - 1);
                prop_assert_eq!(too_large, Err(DecompressError::TooLarge), "{}", codec);
                if codec == Compression::None {
                    continue;
                }
                let cut = in_pieces(codec, &packed[..packed.len() - 1], input.len());
                prop_assert!(matches!(cut, Err(DecompressError::Corrupt(_))), "{} cut", codec);
            }
        }
    }

    #[test]
    fn frames_with_references_far_back_are_read() {
        use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};
        use std::io::Write;
        let input: Vec<u8> = (0..1_500_000u32).flat_map(|n| (n % 50_021 * (n / 999)).to_le_bytes()).collect();
        for size in [BlockSize::Max64KB, BlockSize::Max4MB] {
            let info = FrameInfo::new().block_mode(BlockMode::Linked).block_size(size);
            let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
            encoder.write_all(&input).unwrap();
            let packed = encoder.finish().unwrap();
            assert!(in_pieces(Compression::Lz4, &packed, input.len()).unwrap().0 == input);
            // Blocks of the second frame must not refer to the first frame.
            let twice = in_pieces(Compression::Lz4, &packed.repeat(2), 2 * input.len()).unwrap().0;
            assert!(twice == input.repeat(2));
        }
        // Zstandard with the largest window that its compression levels use.
        let mut encoder = ::zstd::stream::Encoder::new(Vec::new(), 3).unwrap();
        encoder.window_log(27).unwrap();
        encoder.write_all(&input).unwrap();
        let packed = encoder.finish().unwrap();
        assert!(in_pieces(Compression::Zstd, &packed, input.len()).unwrap().0 == input);
    }
}
