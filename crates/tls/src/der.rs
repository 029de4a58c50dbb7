//! Reads DER, the encoding of certificates (ITU-T X.690).

pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const BOOLEAN: u8 = 0x01;
pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const OBJECT_IDENTIFIER: u8 = 0x06;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const SET: u8 = 0x31;
pub(crate) const UTC_TIME: u8 = 0x17;
pub(crate) const GENERALIZED_TIME: u8 = 0x18;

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
        let all = self.0;
        let (&tag, rest) = all.split_first()?;
        // Tags above 30 take several bytes. Certificates have none.
        if tag & 0x1f == 0x1f {
            return None;
        }
        let (&first, rest) = rest.split_first()?;
        let (length, rest) = match first {
            0..=0x7f => (usize::from(first), rest),
            // The length is in the next 1 to 3 bytes.
            0x81..=0x83 => {
                let (bytes, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
                (bytes.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)), rest)
            }
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        Some(Element { tag, content, encoded: &all[..all.len() - rest.len()] })
    }

    /// Reads the next element, which must have this tag, and returns its content.
    pub fn expect(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.read().filter(|element| element.tag == tag).map(|element| element.content)
    }

    /// Reads the next element if it has this tag.
    pub fn read_if(&mut self, tag: u8) -> Option<Element<'a>> {
        if self.0.first() == Some(&tag) { self.read() } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_are_read_one_after_the_other_and_malformed_ones_are_rejected() {
        let long = [&[0x04, 0x81, 0x80][..], &[7; 128]].concat();
        let bytes = [&[0x02, 0x01, 0x05][..], &long].concat();
        let mut der = Der(&bytes);
        assert_eq!(der.expect(INTEGER), Some(&[5][..]));
        assert_eq!(der.read().map(|element| (element.tag, element.encoded)), Some((OCTET_STRING, &long[..])));
        assert!(der.is_empty());
        for malformed in [&[][..], &[2], &[2, 1], &[2, 0x80, 0], &[2, 0x84, 0, 0, 0, 0], &[0x1f, 1, 0], &[2, 0x82, 1]] {
            assert!(Der(malformed).read().is_none(), "{malformed:?}");
        }
    }
}
