//! Reads the files that commands take records from: lines or CSV, compressed or not.

mod lines;
mod rows;
mod strict_text;

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read};
use std::path::Path;

use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;

pub use lines::{BlankLines, Lines};
pub use rows::Rows;

const BUFFER_BYTES: usize = 256 << 10;
/// The longest line or row. No topic takes a larger record unless the broker's limits are raised.
const ITEM_BYTES_MAX: usize = 64 << 20;
/// RFC 1952, section 2.3.1.
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

pub type Source = Box<dyn Read + Send>;

/// The text of one record, with the number of the line at which it begins. Lines count from 1.
pub type Item = (u64, Bytes);

/// The texts of the records of a file. An error names its line.
pub trait Items: Iterator<Item = Result<Item, String>> + Send {
    /// Returns whether the next item may have to wait for input, for example because somebody types it.
    fn may_block(&self) -> bool;
}

/// Opens a file, or standard input. Also returns its name for messages.
pub fn open(path: Option<&Path>) -> Result<(Source, String), String> {
    let Some(path) = path else { return Ok((Box::new(io::stdin()), "standard input".to_owned())) };
    let name = path.display().to_string();
    let file = File::open(path).map_err(|error| format!("can't read {name}: {error}"))?;
    Ok((Box::new(file), name))
}

/// Returns the text of `source`, which may be compressed with gzip. Waits for its first bytes.
pub fn decode(source: Source) -> io::Result<Source> {
    let mut source = BufReader::with_capacity(BUFFER_BYTES, source);
    if source.fill_buf()?.starts_with(&GZIP_MAGIC) {
        return highwater_text_file::decode(BufReader::new(MultiGzDecoder::new(source)));
    }
    highwater_text_file::decode(source)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::write::GzEncoder;

    use super::*;

    fn text(bytes: impl Into<Vec<u8>>) -> Source {
        decode(Box::new(io::Cursor::new(bytes.into()))).unwrap()
    }

    fn all(items: impl Items) -> Result<Vec<String>, String> {
        items.map(|item| item.map(|(line, text)| format!("{line}:{}", String::from_utf8_lossy(&text)))).collect()
    }

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn a_file_as_people_save_it_has_the_lines_of_a_clean_one() {
        let utf16: Vec<u8> = "\u{feff}ä\r\n\r\nb\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let saved = ["ä\n\nb", "ä\n\nb\n", "\u{feff}ä\r\n\r\nb\r\n", "ä\n\nb\n\n \r\n"].map(Vec::from);
        let compressed = [gzip(&utf16), [gzip("ä\n".as_bytes()), gzip(b"\nb")].concat()];
        for bytes in saved.into_iter().chain(compressed).chain([utf16]) {
            assert_eq!(
                all(Lines::text(text(&*bytes), BlankLines::Records)).unwrap(),
                ["1:ä", "2:", "3:b"],
                "{bytes:?}"
            );
            assert_eq!(all(Lines::text(text(bytes), BlankLines::Skipped)).unwrap(), ["1:ä", "3:b"]);
        }
    }

    #[test]
    fn input_that_is_not_text_is_rejected_at_its_line_unless_it_is_raw() {
        let cut = gzip(b"a\nb\n");
        for (bytes, why) in [
            (&b"a\nM\xfcller\n"[..], "line 2: the byte 0xfc"),
            (b"a\0\n\0", "line 1: it has a zero byte"),
            (b"a\rb\r", "carriage return"),
            (&cut[..cut.len() - 4], "can't be read"),
        ] {
            let error = all(Lines::text(text(bytes), BlankLines::Records)).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
        let raw: Vec<_> = Lines::raw(Box::new(&b"\xef\xbb\xbf\0\r\n\n"[..])).map(|line| line.unwrap().1).collect();
        assert_eq!(raw, [&b"\xef\xbb\xbf\0\r"[..], b""]);
    }

    #[test]
    fn a_row_is_an_object_with_the_text_of_each_cell() {
        for saved in
            ["id,note\n007,\"a,\n\"\"b\"\"\"\n,\n1.10,", "\u{feff}id, note\r\n007,\"a,\r\n\"\"b\"\"\"\r\n\r\n1.10,\r\n"]
        {
            let expected = [r#"2:{"id":"007","note":"a,\n\"b\""}"#, r#"5:{"id":"1.10","note":""}"#];
            assert_eq!(all(Rows::new(text(saved), b',').unwrap()).unwrap(), expected, "{saved:?}");
        }
    }

    #[test]
    fn an_index_of_pandas_trailing_delimiters_and_a_second_header_are_accepted() {
        assert_eq!(all(Rows::new(text(",id\n0,7\n"), b',').unwrap()).unwrap(), [r#"2:{"index":"0","id":"7"}"#]);
        assert_eq!(all(Rows::new(text("a,b,\n1,,\n"), b',').unwrap()).unwrap(), [r#"2:{"a":"1","b":""}"#]);
        let joined = Rows::new(text("a,b\n\u{feff}a,b\na,2\n"), b',').unwrap();
        assert_eq!(all(joined).unwrap(), [r#"3:{"a":"a","b":"2"}"#]);
    }

    #[test]
    fn a_table_that_could_be_misread_is_rejected_with_the_cause() {
        for (saved, why) in [
            ("id;note\n1;a\n", "--delimiter ';'"),
            ("id\tnote\n1\ta\n", "--delimiter '\\t'"),
            ("Orders,\nid,note\n", "column 2 has no name"),
            ("id,id\n1,2\n", "two columns"),
            ("id,note\n1,a\n2,b,c\n", "line 3: the row has 3 cells"),
            ("id,note\n1,\"a\n2,b\n", "line 2: a quote"),
            ("id,note\n1,\"a\n2,b\n3,\"c\n", "line 4 has text after a closing quote"),
            ("id;price, net\n1;2,5\n", "--delimiter ';'"),
        ] {
            let error = Rows::new(text(saved), b',').and_then(all).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }
}
