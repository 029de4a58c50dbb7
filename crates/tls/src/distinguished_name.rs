//! Distinguished names as text, in the form of RFC 2253: `CN=orders,O=Example,C=DE`.
//!
//! The text is what Java's `X500Principal.getName()` returns, because Kafka derives a client's principal from it. So
//! Kafka's mapping rules and access control lists fit here, too.

use std::fmt::Write as _;

use crate::der::{Der, Element, OBJECT_IDENTIFIER, SEQUENCE, SET};

pub(crate) const UTF8_STRING: u8 = 12;
pub(crate) const PRINTABLE_STRING: u8 = 19;
const TELETEX_STRING: u8 = 20;
pub(crate) const IA5_STRING: u8 = 22;
const GENERAL_STRING: u8 = 27;
const BMP_STRING: u8 = 30;
/// The types whose values are written as text. All others are written as their encoding.
const STRINGS: [u8; 6] = [UTF8_STRING, PRINTABLE_STRING, TELETEX_STRING, IA5_STRING, GENERAL_STRING, BMP_STRING];

const COMMON_NAME: &[u64] = &[2, 5, 4, 3];
/// The attribute types that have a name in RFC 2253, section 2.3. All others are written as numbers.
const KEYWORDS: &[(&[u64], &str)] = &[
    (COMMON_NAME, "CN"),
    (&[2, 5, 4, 6], "C"),
    (&[2, 5, 4, 7], "L"),
    (&[2, 5, 4, 8], "ST"),
    (&[2, 5, 4, 9], "STREET"),
    (&[2, 5, 4, 10], "O"),
    (&[2, 5, 4, 11], "OU"),
    (&[0, 9, 2342, 19_200_300, 100, 1, 1], "UID"),
    (&[0, 9, 2342, 19_200_300, 100, 1, 25], "DC"),
];

/// An attribute of a name, such as `O=Example`.
#[derive(Debug)]
pub(crate) struct Attribute<'a> {
    /// The numbers of the type's object identifier.
    pub kind: Vec<u64>,
    pub value: Element<'a>,
}

/// Returns the attributes of a name, which is the content of a DER sequence. Each inner list is one level of the name,
/// and has one attribute in almost all names. `None`: the name is malformed.
pub(crate) fn parse(name: &[u8]) -> Option<Vec<Vec<Attribute<'_>>>> {
    let mut levels = Der(name);
    let mut parsed = Vec::new();
    while !levels.is_empty() {
        let mut level = Der(levels.expect(SET)?);
        let mut attributes = Vec::new();
        while !level.is_empty() {
            let mut attribute = Der(level.expect(SEQUENCE)?);
            let kind = object_identifier(attribute.expect(OBJECT_IDENTIFIER)?)?;
            attributes.push(Attribute { kind, value: attribute.read()? });
        }
        parsed.push(attributes);
    }
    Some(parsed)
}

/// Returns the text of a name, which is the content of a DER sequence. `None`: the name is malformed.
pub(crate) fn to_text(name: &[u8]) -> Option<String> {
    let levels = parse(name)?.into_iter().rev();
    let levels: Option<Vec<String>> = levels
        .map(|attributes| {
            let texts: Option<Vec<String>> = attributes.iter().map(attribute_to_text).collect();
            Some(texts?.join("+"))
        })
        .collect();
    Some(levels?.join(","))
}

/// Returns the value of the common name in a name, which is the content of a DER sequence. `None`: there is none, it is
/// empty, or it is not text.
///
/// A name with several common names has none either, because tools disagree about the order of a name. Either end of
/// `CN=alice,CN=Users` could be the one that all users share.
pub(crate) fn common_name(name: &[u8]) -> Option<String> {
    let mut common_names = parse(name)?.into_iter().flatten().filter(|attribute| attribute.kind == COMMON_NAME);
    let (Some(Attribute { value, .. }), None) = (common_names.next(), common_names.next()) else { return None };
    let text = match value.tag {
        BMP_STRING => {
            let (units, []) = value.content.as_chunks::<2>() else { return None };
            char::decode_utf16(units.iter().copied().map(u16::from_be_bytes)).collect::<Result<String, _>>().ok()?
        }
        tag if STRINGS.contains(&tag) => str::from_utf8(value.content).ok()?.to_owned(),
        _ => return None,
    };
    (!text.is_empty()).then_some(text)
}

fn attribute_to_text(attribute: &Attribute<'_>) -> Option<String> {
    let keyword = KEYWORDS.iter().find(|(kind, _)| *kind == attribute.kind).map(|(_, keyword)| *keyword);
    let value = attribute.value;
    // Like Java, this reads every kind of string as UTF-8. Java writes U+FFFD for what is not UTF-8. That would give
    // different names the same text, so such a value is written as its encoding.
    let text = STRINGS.contains(&value.tag).then(|| str::from_utf8(value.content).ok()).flatten();
    if let (Some(keyword), Some(text)) = (keyword, text) {
        return Some(format!("{keyword}={}", escape(text)));
    }
    let numbers = || attribute.kind.iter().map(u64::to_string).collect::<Vec<_>>().join(".");
    let mut text = keyword.map_or_else(numbers, str::to_owned);
    text.push_str("=#");
    for byte in value.encoded {
        write!(text, "{byte:02x}").ok()?;
    }
    Some(text)
}

/// Writes a backslash in front of the characters that have a meaning in a name, and of spaces at both ends.
fn escape(value: &str) -> String {
    // Java takes carriage returns for spaces here.
    const SPACES: [char; 2] = [' ', '\r'];
    let start = value.len() - value.trim_start_matches(SPACES).len();
    let end = value.trim_end_matches(SPACES).len();
    let mut text = String::with_capacity(value.len());
    for (at, character) in value.char_indices() {
        match character {
            '\0' => text.push_str("\\00"),
            ',' | '=' | '+' | '<' | '>' | '#' | ';' | '"' | '\\' => text.extend(['\\', character]),
            ' ' | '\r' if at < start || at >= end => text.extend(['\\', character]),
            _ => text.push(character),
        }
    }
    text
}

/// Decodes an object identifier (ITU-T X.690, section 8.19).
fn object_identifier(bytes: &[u8]) -> Option<Vec<u64>> {
    let mut numbers = Vec::new();
    let mut number: u64 = 0;
    for byte in bytes {
        number = number.checked_mul(128)? + u64::from(byte & 0x7f);
        if byte & 0x80 != 0 {
            continue;
        }
        if numbers.is_empty() {
            // The first two numbers share one place.
            let first = (number / 40).min(2);
            numbers.extend([first, number - first * 40]);
        } else {
            numbers.push(number);
        }
        number = 0;
    }
    (bytes.last()? & 0x80 == 0).then_some(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::der::tests::element;

    const CN: &[u8] = &[0x55, 4, 3];
    const C: &[u8] = &[0x55, 4, 6];
    const O: &[u8] = &[0x55, 4, 10];
    const OU: &[u8] = &[0x55, 4, 11];
    const UID: &[u8] = &[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 1];
    const DC: &[u8] = &[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 25];
    const EMAIL: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 1];
    const UNIVERSAL_STRING: u8 = 28;
    const BIT_STRING: u8 = 3;

    fn attribute(kind: &[u8], tag: u8, value: &[u8]) -> Vec<u8> {
        element(SEQUENCE, &[element(OBJECT_IDENTIFIER, kind), element(tag, value)].concat())
    }

    /// The type of an attribute, the type of its value, and the value.
    type Part<'a> = (&'a [u8], u8, &'a str);

    /// A name with one attribute in each level.
    fn name(attributes: &[Part<'_>]) -> Vec<u8> {
        let level = |(kind, tag, value): &Part<'_>| element(SET, &attribute(kind, *tag, value.as_bytes()));
        attributes.iter().flat_map(level).collect()
    }

    /// The expected texts are what `new X500Principal(der).getName()` returns in Java 17.
    #[test]
    fn names_are_written_as_java_writes_them() {
        let common_names = [
            ("a,b=c+d<e>f#g;h\"i\\j", "a\\,b\\=c\\+d\\<e\\>f\\#g\\;h\\\"i\\\\j"),
            ("  two  ", "\\ \\ two\\ \\ "),
            ("   ", "\\ \\ \\ "),
            ("a  b   c", "a  b   c"),
            ("", ""),
            ("Müller 中 😀", "Müller 中 😀"),
            ("a\nb\rc\td\0e\u{7f}", "a\nb\rc\td\\00e\u{7f}"),
            ("\ra\r", "\\\ra\\\r"),
            ("a/b:c?d'(e)*f@g!h_i~j", "a/b:c?d'(e)*f@g!h_i~j"),
        ];
        for (value, expected) in common_names {
            assert_eq!(to_text(&name(&[(CN, UTF8_STRING, value)])), Some(format!("CN={expected}")));
        }
        let names: [(&[Part<'_>], &str); 9] = [
            (&[], ""),
            (
                &[(C, PRINTABLE_STRING, "DE"), (O, UTF8_STRING, "Example"), (CN, UTF8_STRING, "orders")],
                "CN=orders,O=Example,C=DE",
            ),
            (&[(OU, UTF8_STRING, "a"), (OU, UTF8_STRING, "b")], "OU=b,OU=a"),
            (
                &[(DC, IA5_STRING, "example"), (DC, IA5_STRING, "org"), (UID, UTF8_STRING, "jim")],
                "UID=jim,DC=org,DC=example",
            ),
            (
                &[(EMAIL, IA5_STRING, "a@b.example"), (CN, UTF8_STRING, "a")],
                "CN=a,1.2.840.113549.1.9.1=#160b6140622e6578616d706c65",
            ),
            (&[(CN, GENERAL_STRING, "gen")], "CN=gen"),
            (&[(CN, BMP_STRING, "\0a")], "CN=\\00a"),
            (&[(CN, UNIVERSAL_STRING, "\0\0\0M")], "CN=#1c040000004d"),
            (&[(CN, BIT_STRING, "\0\u{5}")], "CN=#03020005"),
        ];
        for (attributes, expected) in names {
            assert_eq!(to_text(&name(attributes)).as_deref(), Some(expected));
        }
        let pair = [attribute(CN, UTF8_STRING, b"a"), attribute(UID, UTF8_STRING, b"b")].concat();
        let levels = [element(SET, &pair), name(&[(O, UTF8_STRING, "x")])].concat();
        assert_eq!(to_text(&levels).as_deref(), Some("O=x,CN=a+UID=b"));
    }

    #[test]
    fn names_that_are_not_utf8_stay_different_and_malformed_ones_have_no_text() {
        let latin = element(SET, &attribute(CN, TELETEX_STRING, b"M\xfcller"));
        assert_eq!(to_text(&latin).as_deref(), Some("CN=#14064dfc6c6c6572"));
        let good = name(&[(CN, UTF8_STRING, "a")]);
        for length in 1..good.len() {
            assert_eq!(to_text(&good[..length]), None);
        }
        assert_eq!(to_text(&element(SET, &attribute(&[0x55, 0x84], UTF8_STRING, b"a"))), None);
    }

    #[test]
    fn the_common_name_is_the_whole_value_at_any_position_if_there_is_only_one() {
        let acme = (O, UTF8_STRING, "Acme");
        let email = (EMAIL, IA5_STRING, "a@example.org");
        let cases: [(&[Part<'_>], Option<&str>); 9] = [
            (&[acme, (CN, UTF8_STRING, "Billing, EU")], Some("Billing, EU")),
            (&[(CN, PRINTABLE_STRING, "billing"), acme], Some("billing")),
            (&[acme, (CN, UTF8_STRING, "a+b\\"), email], Some("a+b\\")),
            (&[(CN, BMP_STRING, "\0a\0b")], Some("ab")),
            (&[(CN, BMP_STRING, "\0a\0")], None),
            (&[(O, UTF8_STRING, "x,CN=admin")], None),
            (&[(CN, UTF8_STRING, "Users"), (CN, UTF8_STRING, "alice")], None),
            (&[(CN, UTF8_STRING, "")], None),
            (&[(CN, BIT_STRING, "\0a")], None),
        ];
        for (attributes, expected) in cases {
            assert_eq!(common_name(&name(attributes)).as_deref(), expected, "{attributes:?}");
        }
    }
}
