//! Reads the text files that users hand to Highwater: records, passwords, tokens, schemas and configuration.
//!
//! A file is UTF-8, unless its byte order mark says UTF-16. The mark is no part of the text. Nothing is guessed.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use encoding_rs::Encoding;
use encoding_rs_io::DecodeReaderBytesBuilder;

/// Returns the text of `source` in UTF-8. Invalid bytes stay as they are, so that [`check`] can reject them.
pub fn decode<'a>(mut source: impl BufRead + Send + 'a) -> io::Result<Box<dyn Read + Send + 'a>> {
    // The decoder would wait for three bytes, and somebody may have typed a shorter line.
    let Some((encoding, _)) = Encoding::for_bom(source.fill_buf()?) else { return Ok(Box::new(source)) };
    let decoded = DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(source);
    Ok(if encoding == encoding_rs::UTF_8 { Box::new(decoded) } else { Box::new(Intact(decoded)) })
}

/// Fails at the character that the decoder puts in place of invalid UTF-16.
struct Intact<R>(R);

impl<R: Read> Read for Intact<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read(buffer)?;
        if buffer[..read].windows(3).any(|bytes| bytes == "\u{fffd}".as_bytes()) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "its UTF-16 is corrupt or cut off further on"));
        }
        Ok(read)
    }
}

/// Returns decoded bytes as text. Fails if they have another encoding, or are binary.
pub fn check(bytes: &[u8]) -> io::Result<&str> {
    let why = match str::from_utf8(bytes) {
        Ok(text) if !bytes.contains(&0) => return Ok(text),
        Ok(_) => "it has a zero byte, so it is binary, or UTF-16 without a byte order mark".to_owned(),
        Err(error) => format!("the byte 0x{:02x} is not valid UTF-8", bytes[error.valid_up_to()]),
    };
    Err(io::Error::new(io::ErrorKind::InvalidData, format!("{why}; save the text as UTF-8")))
}

/// Returns the whole text of a file.
pub fn read(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    decode(BufReader::new(File::open(path)?))?.read_to_end(&mut bytes)?;
    check(&bytes).map(str::to_owned)
}

/// Returns the first line of `source`, without its end. Reads no further than necessary.
pub fn first_line(source: impl Read + Send) -> io::Result<String> {
    let mut line = Vec::new();
    BufReader::new(decode(BufReader::new(source))?).read_until(b'\n', &mut line)?;
    Ok(check(&line)?.trim_end_matches(['\r', '\n']).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_names_the_encoding_and_is_no_part_of_the_text() {
        let marked = "\u{feff} Müller \r\nmore";
        let utf16 = |order: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(order).collect::<Vec<u8>>();
        for bytes in [" Müller ".into(), marked.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(first_line(&bytes[..]).unwrap(), " Müller ");
        }
    }

    #[test]
    fn other_encodings_are_rejected_with_their_cause() {
        for (bytes, why) in [
            (&b"M\xfcller"[..], "0xfc"),
            (b"\xef\xbb\xbfM\xfcller", "0xfc"),
            (b"M\0a\0", "UTF-16"),
            (b"\xff\xfeM\0a", "cut off"),
        ] {
            assert!(first_line(bytes).unwrap_err().to_string().contains(why), "{bytes:?}");
        }
    }
}
