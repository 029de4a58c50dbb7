//! Chooses the inflated requests of a call, in any protocol, and checks the memory that they take.
//!
//! Requests of the largest size take seconds in a debug build. So each one begins small, and grows only while its
//! memory, scaled to the largest size, would exceed the budget.

use highwater_settings::Limits;

use crate::node::NAME;

/// The sizes of a string that is inflated alone. The last one is about the largest that a gRPC message can have.
const STRING_SIZES: [usize; 4] = [256 << 10, 4_000_000, 16_000_000, 64 << 20];
/// The size of a string that is inflated together with a list. All versions of Kafka's protocol can encode it.
const LONG_NAME_BYTES: usize = 32_000;

/// A string, a list or another field of a request.
pub struct Field {
    /// The names from the request to the field, each followed by a dot.
    pub path: String,
    /// The lengths to which a list is inflated. They ascend to the most elements that are served. Empty for other
    /// fields.
    pub list_sizes: &'static [usize],
    pub is_string: bool,
}

impl Field {
    pub fn is_list(&self) -> bool {
        !self.list_sizes.is_empty()
    }
}

/// The elements of an inflated list.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Elements {
    /// The elements are as short as the protocol allows.
    Empty,
    /// All elements name the same existing topic, group or partition.
    #[default]
    Equal,
    /// The names and numbers of the elements differ.
    Distinct,
}

/// Describes a request. Its other lists have one element, and its other strings are [`NAME`].
#[derive(Debug, Clone, Copy, Default)]
pub struct Inflation<'a> {
    /// The path of a list, and its length.
    pub list: Option<(&'a str, usize)>,
    pub elements: Elements,
    /// The path of a string, and its length.
    pub string: Option<(&'a str, usize)>,
}

impl Inflation<'_> {
    /// Returns the length of the list at `path`, if it is inflated.
    pub fn length_of(&self, path: &str) -> Option<usize> {
        self.list.filter(|(list, _)| *list == path).map(|(_, length)| length)
    }

    /// Returns whether the field at `path` is inflated, or contains one that is.
    pub fn is_within(&self, path: &str) -> bool {
        self.list.iter().chain(&self.string).any(|(inflated, _)| inflated.starts_with(path))
    }

    /// Returns the string at `path`, in the element `index` of the inflated list.
    pub fn string_at(&self, path: &str, index: usize) -> Vec<u8> {
        match self.string {
            // An error message that quotes a control character needs five bytes for it.
            Some((string, length)) if string == path => vec![1; length],
            _ if index == 0 => NAME.into(),
            _ => format!("{NAME}{index}").into(),
        }
    }

    /// Appends the elements of the inflated list. `encode` appends the element with an index.
    pub fn append_elements(&self, length: usize, out: &mut Vec<u8>, encode: impl Fn(usize, &mut Vec<u8>)) {
        if self.elements == Elements::Distinct {
            return (0..length).for_each(|index| encode(index, out));
        }
        let mut element = Vec::new();
        encode(0, &mut element);
        out.extend(element.repeat(length));
    }
}

/// Inflates each list and each string of a call, and each list together with each string outside of it, which a
/// response may repeat for each element. `send` returns the memory that a request takes. Returns the requests that
/// exceed the budget.
pub fn find_excesses(fields: &[Field], mut send: impl FnMut(Inflation) -> usize) -> Vec<String> {
    let strings = || fields.iter().filter(|field| field.is_string).map(|field| field.path.as_str());
    let mut excesses = Vec::new();
    for string in strings() {
        let inflate = |size| Inflation { string: Some((string, size)), ..Inflation::default() };
        excesses.extend(grow(&STRING_SIZES, inflate, &mut send));
    }
    for Field { path: list, list_sizes, .. } in fields.iter().filter(|field| field.is_list()) {
        let alone = [Elements::Empty, Elements::Equal, Elements::Distinct].map(|elements| (elements, None));
        let outside = strings().filter(|string| !string.starts_with(list));
        let with_string = outside.map(|string| (Elements::Distinct, Some((string, LONG_NAME_BYTES))));
        for (elements, string) in alone.into_iter().chain(with_string) {
            let inflate = |size| Inflation { list: Some((list, size)), elements, string };
            excesses.extend(grow(list_sizes, inflate, &mut send));
        }
    }
    excesses
}

/// Sends a request in growing sizes. Describes it if it exceeds the budget.
fn grow<'a>(
    sizes: &[usize],
    inflate: impl Fn(usize) -> Inflation<'a>,
    send: &mut impl FnMut(Inflation) -> usize,
) -> Option<String> {
    let budget = Limits::default().produce_bytes_max;
    let largest = sizes[sizes.len() - 1];
    for &size in sizes {
        let peak = send(inflate(size));
        if peak > budget {
            return Some(format!("{} MiB for {:?}", peak >> 20, inflate(size)));
        }
        if peak * largest <= budget * size {
            break;
        }
    }
    None
}
