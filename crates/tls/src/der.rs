//! Gives the exact bytes of DER elements (ITU-T X.690). Signatures, principals and comparisons of names need those, and
//! the structures of `x509-parser` do not keep all of them.

use x509_parser::asn1_rs::{Any, FromDer as _};
use x509_parser::nom::Offset as _;

pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const OBJECT_IDENTIFIER: u8 = 0x06;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const SET: u8 = 0x31;

/// An element: its tag, and its content.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Element<'a> {
    pub tag: u8,
    pub content: &'a [u8],
    /// The whole element, with tag and length.
    pub encoded: &'a [u8],
}

/// The elements that have not been read yet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Der<'a>(pub &'a [u8]);

impl<'a> Der<'a> {
    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Reads the next element. `None`: there is none, or it is malformed.
    pub fn read(&mut self) -> Option<Element<'a>> {
        let (rest, element) = Any::from_der(self.0).ok()?;
        let encoded = &self.0[..self.0.len() - rest.len()];
        self.0 = rest;
        Some(Element { tag: *encoded.first()?, content: element.data, encoded })
    }

    /// Reads the next element, which must have this tag, and returns its content.
    pub fn expect(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.read().filter(|element| element.tag == tag).map(|element| element.content)
    }
}

/// Returns the content of the sequence that begins where `part` begins. `part` must be a slice of `document`.
///
/// The end of `part` is ignored, because `x509-parser` silently ends a name before the first attribute that it can't
/// read. Two different names could then have the same principal.
pub(crate) fn sequence_at<'a>(document: &'a [u8], part: &[u8]) -> Option<&'a [u8]> {
    Der(document.get(document.offset(part)..)?).expect(SEQUENCE)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Encodes an element of less than 64 KiB.
    pub(crate) fn element(tag: u8, content: &[u8]) -> Vec<u8> {
        let length = match u16::try_from(content.len()).unwrap().to_be_bytes() {
            [0, low @ ..0x80] => vec![low],
            [0, low] => vec![0x81, low],
            [high, low] => vec![0x82, high, low],
        };
        [&[tag], &length[..], content].concat()
    }

    #[test]
    fn elements_are_read_one_after_the_other_and_malformed_ones_are_rejected() {
        let long = element(SET, &[7; 128]);
        let bytes = [&[BIT_STRING, 1, 5][..], &long].concat();
        let mut der = Der(&bytes);
        assert_eq!(der.expect(BIT_STRING), Some(&[5][..]));
        assert_eq!(der.read().map(|element| (element.tag, element.encoded)), Some((SET, &long[..])));
        assert!(der.is_empty());
        for malformed in [&[][..], &[2], &[2, 1], &[2, 0x80, 0], &[2, 0x84, 0, 0, 0, 1], &[0x1f, 1], &[2, 0x82, 1]] {
            assert!(Der(malformed).read().is_none(), "{malformed:?}");
        }
    }
}
