//! Checks the lengths and counts in a request or a response before the message is decoded.
//!
//! The decoder of the `kafka-protocol` crate accepts as many array elements as a message has bytes left, and allocates
//! memory for all of them before it reads the first one. A decoded element takes far more than one byte (T47). So the
//! broker describes the fields of each request in a [`Layout`], and the client those of each response. A message is
//! only decoded if its bytes match.
//!
//! **Invariant**: a message that passed the check has all array elements and tagged fields that it states. A request
//! has at most [`ELEMENTS_MAX`] of them. No string is longer than [`TEXT_BYTES_MAX`].

/// The largest number of array elements and tagged fields in one request. A decoded element takes far more memory than
/// its bytes in the request.
pub const ELEMENTS_MAX: usize = 50_000;
/// The longest string. Flexible versions can encode longer ones, but Kafka rejects them too. An error message that
/// quotes a string takes up to twenty times its size.
pub const TEXT_BYTES_MAX: usize = i16::MAX as usize;

/// The type of a field.
#[derive(Debug, Clone, Copy)]
pub enum FieldType {
    /// A value of this many bytes.
    Fixed(usize),
    /// A string, nullable or not.
    Text,
    /// Bytes or records, nullable or not.
    Blob,
    /// An array of values that are not structures.
    List(&'static FieldType),
    /// An array of structures, nullable or not.
    Array(&'static [Field]),
    /// A structure.
    Struct(&'static [Field]),
    /// A structure that can be null. A byte in front of it says whether it is there.
    Optional(&'static [Field]),
}

/// A field of a message, and the versions of the API that have it.
#[derive(Debug, Clone, Copy)]
pub struct Field {
    /// The type of the value.
    pub field_type: FieldType,
    first_version: i16,
    last_version: i16,
    /// `Some` for a tagged field.
    pub tag: Option<u32>,
}

impl Field {
    const fn new(field_type: FieldType) -> Self {
        Self { field_type, first_version: 0, last_version: i16::MAX, tag: None }
    }
    /// Only versions from this one on have the field.
    pub const fn since(self, first_version: i16) -> Self {
        Self { first_version, ..self }
    }
    /// Only versions up to and including this one have the field.
    pub const fn until(self, last_version: i16) -> Self {
        Self { last_version, ..self }
    }
    /// Makes this a tagged field. Tagged fields follow after all others of the structure.
    pub const fn tagged(self, tag: u32) -> Self {
        Self { tag: Some(tag), ..self }
    }
    /// Returns whether this version has the field.
    pub const fn is_in(&self, version: i16) -> bool {
        self.first_version <= version && version <= self.last_version
    }
}

/// A boolean or an 8-bit number.
pub const fn int8() -> Field {
    Field::new(FieldType::Fixed(1))
}
/// A 16-bit number.
pub const fn int16() -> Field {
    Field::new(FieldType::Fixed(2))
}
/// A 32-bit number.
pub const fn int32() -> Field {
    Field::new(FieldType::Fixed(4))
}
/// A 64-bit number.
pub const fn int64() -> Field {
    Field::new(FieldType::Fixed(8))
}
/// A UUID.
pub const fn uuid() -> Field {
    Field::new(FieldType::Fixed(16))
}
/// A string, nullable or not.
pub const fn text() -> Field {
    Field::new(FieldType::Text)
}
/// Bytes or records, nullable or not.
pub const fn blob() -> Field {
    Field::new(FieldType::Blob)
}
/// An array of structures.
pub const fn array(fields: &'static [Field]) -> Field {
    Field::new(FieldType::Array(fields))
}
/// An array of 32-bit numbers.
pub const fn int32s() -> Field {
    Field::new(FieldType::List(&FieldType::Fixed(4)))
}
/// An array of 8-bit numbers.
pub const fn int8s() -> Field {
    Field::new(FieldType::List(&FieldType::Fixed(1)))
}
/// An array of 64-bit numbers.
pub const fn int64s() -> Field {
    Field::new(FieldType::List(&FieldType::Fixed(8)))
}
/// An array of UUIDs.
pub const fn uuids() -> Field {
    Field::new(FieldType::List(&FieldType::Fixed(16)))
}
/// An array of strings.
pub const fn texts() -> Field {
    Field::new(FieldType::List(&FieldType::Text))
}
/// A structure.
pub const fn structure(fields: &'static [Field]) -> Field {
    Field::new(FieldType::Struct(fields))
}
/// A structure that can be null.
pub const fn optional(fields: &'static [Field]) -> Field {
    Field::new(FieldType::Optional(fields))
}

/// The fields of a message, in their order on the wire.
#[derive(Debug, Clone, Copy)]
pub struct Layout {
    /// The first flexible version: one with compact lengths and tagged fields (KIP-482), in the header and in the body.
    pub flexible: i16,
    /// The fields of the body.
    pub fields: &'static [Field],
}

/// Why a message is not decoded. The texts follow after the name of the API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LayoutError {
    /// The message has fewer bytes than its fields need.
    #[error("the message ends within a field")]
    Truncated,
    /// A length is negative, and does not mean null.
    #[error("a field states the length {0}")]
    Length(i64),
    /// The message has more array elements and tagged fields than this limit.
    #[error("the message has more than {0} array elements")]
    TooManyElements(usize),
    /// A string has this many bytes, which is more than [`TEXT_BYTES_MAX`].
    #[error("a string has {0} bytes, and at most {TEXT_BYTES_MAX} are allowed")]
    TextTooLong(usize),
    /// The type of a tagged field and its stated length disagree.
    #[allow(missing_docs, reason = "the text explains the fields")]
    #[error("tagged field {tag} has {found} bytes, but states a length of {stated}")]
    Tagged { tag: u32, stated: usize, found: usize },
}

impl Layout {
    /// The value of `flexible` for an API without flexible versions.
    pub const NEVER_FLEXIBLE: i16 = i16::MAX;

    /// Returns whether `version` has compact lengths and tagged fields.
    pub const fn is_flexible(&self, version: i16) -> bool {
        version >= self.flexible
    }

    /// Checks the body of a request. Returns the number of bytes that its fields take. Bytes behind them are ignored,
    /// as the decoder does.
    pub fn check(&self, version: i16, body: &[u8]) -> Result<usize, LayoutError> {
        self.check_with_limit(version, body, ELEMENTS_MAX)
    }

    /// Like [`Self::check`], for a message that may have `elements_max` array elements and tagged fields.
    pub fn check_with_limit(&self, version: i16, body: &[u8], elements_max: usize) -> Result<usize, LayoutError> {
        let is_flexible = self.is_flexible(version);
        let mut checker = LayoutChecker { bytes: body, position: 0, version, is_flexible, elements: 0, elements_max };
        checker.check_fields(self.fields)?;
        Ok(checker.position)
    }
}

/// Returns the number of bytes that the tagged fields at the beginning of `bytes` take.
pub fn tagged_fields_len(bytes: &[u8]) -> Result<usize, LayoutError> {
    let mut checker =
        LayoutChecker { bytes, position: 0, version: 0, is_flexible: true, elements: 0, elements_max: ELEMENTS_MAX };
    checker.check_tagged_fields(&[])?;
    Ok(checker.position)
}

struct LayoutChecker<'a> {
    bytes: &'a [u8],
    /// The index in `bytes` of the next field.
    position: usize,
    version: i16,
    is_flexible: bool,
    /// Number of array elements and tagged fields so far.
    elements: usize,
    elements_max: usize,
}

impl LayoutChecker<'_> {
    fn skip(&mut self, length: usize) -> Result<(), LayoutError> {
        if length > self.bytes.len() - self.position {
            return Err(LayoutError::Truncated);
        }
        self.position += length;
        Ok(())
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], LayoutError> {
        let found = self.bytes[self.position..].first_chunk::<N>().ok_or(LayoutError::Truncated)?;
        self.position += N;
        Ok(*found)
    }

    /// Reads an unsigned varint as the decoder does: of at most five bytes, even if the fifth one says that more
    /// follow.
    fn read_varint(&mut self) -> Result<u32, LayoutError> {
        let mut value = 0;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.take()?;
            value |= u32::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                break;
            }
        }
        Ok(value)
    }

    /// Reads the length of a string, bytes or an array. Returns `None` for null. In versions that are not flexible, the
    /// length has 32 bits if `is_wide`, and otherwise 16.
    fn read_length(&mut self, is_wide: bool) -> Result<Option<usize>, LayoutError> {
        let stated = match (self.is_flexible, is_wide) {
            (true, _) => i64::from(self.read_varint()?) - 1,
            (false, true) => i32::from_be_bytes(self.take()?).into(),
            (false, false) => i16::from_be_bytes(self.take()?).into(),
        };
        match stated {
            -1 => Ok(None),
            length => usize::try_from(length).map(Some).map_err(|_| LayoutError::Length(length)),
        }
    }

    /// Counts array elements or tagged fields that are about to be checked. Each of them has at least one byte, so
    /// there can't be more of them than bytes.
    fn count_elements(&mut self, count: usize) -> Result<(), LayoutError> {
        if count > self.bytes.len() - self.position {
            return Err(LayoutError::Truncated);
        }
        self.elements += count;
        if self.elements > self.elements_max { Err(LayoutError::TooManyElements(self.elements_max)) } else { Ok(()) }
    }

    fn check_fields(&mut self, fields: &[Field]) -> Result<(), LayoutError> {
        let version = self.version;
        for field in fields.iter().filter(|field| field.tag.is_none() && field.is_in(version)) {
            self.check_value(field.field_type)?;
        }
        if self.is_flexible { self.check_tagged_fields(fields) } else { Ok(()) }
    }

    /// Returns the size of a structure without its tagged fields, if that size is fixed.
    fn fixed_size(&self, fields: &[Field]) -> Option<usize> {
        let untagged = fields.iter().filter(|field| field.tag.is_none() && field.is_in(self.version));
        untagged.map(|field| if let FieldType::Fixed(size) = field.field_type { Some(size) } else { None }).sum()
    }

    fn check_tagged_fields(&mut self, fields: &[Field]) -> Result<(), LayoutError> {
        let count = self.read_varint()? as usize;
        self.count_elements(count)?;
        for _ in 0..count {
            let tag = self.read_varint()?;
            let stated = self.read_varint()? as usize;
            let start = self.position;
            let known = fields.iter().find(|field| field.tag == Some(tag) && field.is_in(self.version));
            match known {
                None => self.skip(stated)?,
                // The decoder reads a known field by its type and ignores the stated length. So the two have to agree.
                Some(field) => self.check_value(field.field_type)?,
            }
            let found = self.position - start;
            if found != stated {
                return Err(LayoutError::Tagged { tag, stated, found });
            }
        }
        Ok(())
    }

    fn check_value(&mut self, field_type: FieldType) -> Result<(), LayoutError> {
        match field_type {
            FieldType::Fixed(length) => self.skip(length),
            FieldType::Text => {
                let length = self.read_length(false)?.unwrap_or(0);
                self.skip(length)?;
                if length > TEXT_BYTES_MAX { Err(LayoutError::TextTooLong(length)) } else { Ok(()) }
            }
            FieldType::Blob => self.read_length(true)?.map_or(Ok(()), |length| self.skip(length)),
            FieldType::List(element) => {
                let count = self.read_length(true)?.unwrap_or(0);
                self.count_elements(count)?;
                (0..count).try_for_each(|_| self.check_value(*element))
            }
            FieldType::Array(fields) => {
                let count = self.read_length(true)?.unwrap_or(0);
                self.count_elements(count)?;
                let Some(size) = self.fixed_size(fields) else {
                    return (0..count).try_for_each(|_| self.check_fields(fields));
                };
                // A fetch may have thousands of such elements.
                (0..count).try_for_each(|_| {
                    self.skip(size)?;
                    if self.is_flexible { self.check_tagged_fields(fields) } else { Ok(()) }
                })
            }
            FieldType::Struct(fields) => self.check_fields(fields),
            FieldType::Optional(fields) => match self.take()? {
                [1] => self.check_fields(fields),
                _ => Ok(()),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAYOUT: Layout = Layout {
        flexible: 2,
        fields: &[
            int32().since(1),
            array(&[text(), int32s(), uuid().tagged(3).since(2)]),
            texts().until(1),
            optional(&[int8()]).since(1),
        ],
    };

    #[test]
    fn a_request_with_fewer_elements_than_it_states_is_rejected() {
        assert_eq!(LAYOUT.check(0, &[0x7f, 0xff, 0xff, 0xff]), Err(LayoutError::Truncated));
        assert_eq!(LAYOUT.check(0, &[0xff, 0xff, 0xff, 0xfe]), Err(LayoutError::Length(-2)));
        assert_eq!(LAYOUT.check(2, &[0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, 0x0f]), Err(LayoutError::Truncated));
        let mut many = vec![0, 1, 0, 0];
        many.resize(4 + (1 << 16) * 6, 0);
        assert_eq!(LAYOUT.check(0, &many), Err(LayoutError::TooManyElements(ELEMENTS_MAX)));
    }

    #[test]
    fn a_flexible_version_has_no_longer_strings_than_others() {
        const ONE_TEXT: Layout = Layout { flexible: 0, fields: &[text()] };
        // The varint is the length plus one.
        let check = |varint: [u8; 3], length| ONE_TEXT.check(0, &[&varint[..], &vec![b't'; length], &[0]].concat());
        assert_eq!(check([0x80, 0x80, 2], 32_767), Ok(32_771));
        assert_eq!(check([0x81, 0x80, 2], 32_768), Err(LayoutError::TextTooLong(32_768)));
    }

    #[test]
    fn each_version_is_checked_for_its_own_fields() {
        // Version 0 has two arrays. Both are null.
        assert_eq!(LAYOUT.check(0, &[0xff; 8]), Ok(8));
        let mut first = vec![0; 4];
        first.extend([0xff; 9]);
        assert_eq!(LAYOUT.check(1, &first), Ok(13));
        // Version 2: a number, an array of one element (an empty string, no numbers, no tagged fields), a null
        // structure and no tagged fields. The last byte is not part of the request.
        assert_eq!(LAYOUT.check(2, &[0, 0, 0, 9, 2, 1, 1, 0, 0xff, 0, 77]), Ok(10));
    }

    #[test]
    fn a_tagged_field_with_a_wrong_length_is_rejected() {
        let with_tag = |tag: u8, stated: u8| {
            let mut bytes = vec![0, 0, 0, 9, 2, 1, 1, 1, tag, stated];
            bytes.extend([7; 16]);
            bytes.extend([0xff, 0]);
            bytes
        };
        assert_eq!(LAYOUT.check(2, &with_tag(3, 16)), Ok(28));
        assert_eq!(LAYOUT.check(2, &with_tag(9, 16)), Ok(28));
        assert_eq!(LAYOUT.check(2, &with_tag(3, 15)), Err(LayoutError::Tagged { tag: 3, stated: 15, found: 16 }));
    }
}
