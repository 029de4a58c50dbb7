//! Parses the words of a search, and compares the values of fields with them.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeSet;

use memchr::memmem::Finder;
use serde_json::value::RawValue;

use super::folded::{escaped_strings, fold_case, fold_char, has_escape_of};
use crate::json_fields::as_string;

/// The operators of a comparison. One that begins like another comes before it.
const OPERATORS: [(&str, Operator); 7] = [
    ("!=", Operator::NotEqual),
    (">=", Operator::AtLeast),
    ("<=", Operator::AtMost),
    ("==", Operator::Equal),
    ("=", Operator::Equal),
    (">", Operator::Greater),
    ("<", Operator::Less),
];
/// The characters of operators, also of those that other tools have.
const OPERATOR_CHARS: [char; 5] = ['=', '!', '<', '>', '~'];

/// A word of a search.
#[derive(Debug, Clone)]
pub struct Term {
    /// A record matches if its key, its value or a header contains this text, in any letter case.
    pub text: String,
    folded: Finder<'static>,
    /// The characters of `folded`.
    letters: BTreeSet<char>,
    /// A record also matches if this holds for a field or a header.
    pub comparison: Option<Comparison>,
}

/// A value of JSON that has no others in it.
pub enum Scalar<'a> {
    String(Cow<'a, str>),
    /// A number, `true`, `false` or `null`, as it is written.
    Literal(&'a str),
}

impl<'a> Scalar<'a> {
    /// Returns `None` for an array or an object.
    pub fn of(json: &'a RawValue) -> Option<Self> {
        (!json.get().starts_with(['[', '{'])).then(|| as_string(json).map_or(Self::Literal(json.get()), Self::String))
    }

    pub fn text(&self) -> &str {
        match self {
            Self::String(text) => text,
            Self::Literal(text) => text,
        }
    }

    pub fn to_json(&self) -> String {
        match self {
            Self::String(text) => serde_json::to_string(text).expect("a string serializes"),
            Self::Literal(text) => (*text).to_owned(),
        }
    }
}

#[derive(Debug, Clone)]
pub struct Comparison {
    /// The end of a field's path, as in `order.total`, or the name of a header.
    pub field: String,
    /// Finds the last name of `field`, with its closing quote.
    name: Finder<'static>,
    /// The characters of `field`, in lower case.
    letters: BTreeSet<char>,
    operator: Operator,
    operand: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operator {
    Equal,
    NotEqual,
    Greater,
    AtLeast,
    Less,
    AtMost,
}

/// Parses a search. Spaces separate its words, except inside of double quotes and around an operator.
pub fn parse_terms(search: &str) -> Vec<Term> {
    let is_operator = |word: &String| OPERATORS.iter().any(|(symbol, _)| symbol == word);
    let mut words = split_words(search).into_iter().peekable();
    let mut terms = Vec::new();
    while let Some(mut word) = words.next() {
        if let Some(operator) = words.next_if(is_operator) {
            word.extend([operator].into_iter().chain(words.next()));
        }
        let folded = Finder::new(&fold_case(word.as_bytes())).into_owned();
        let letters = word.chars().flat_map(fold_char).collect();
        terms.push(Term { folded, letters, comparison: Comparison::parse(&word), text: word });
    }
    terms
}

fn split_words(search: &str) -> Vec<String> {
    let mut is_quoted = false;
    let is_boundary = |c: char| {
        is_quoted ^= c == '"';
        c.is_whitespace() && !is_quoted
    };
    search.split(is_boundary).map(|word| word.replace('"', "")).filter(|word| !word.is_empty()).collect()
}

fn is_field_name(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || "_-.$@".contains(c))
}

impl Term {
    /// Returns whether a text has the word, in any letter case, also if JSON has escaped it.
    pub fn occurs_in(&self, text: &[u8]) -> bool {
        // A sign has no case, so a text that lacks it need not be copied.
        let sign = self.folded.needle().iter().rfind(|byte| byte.is_ascii_punctuation());
        (sign.is_none_or(|sign| memchr::memchr(*sign, text).is_some()) && self.is_in(&fold_case(text)))
            || (has_escape_of(text, &self.letters) && escaped_strings(text).any(|string| self.is_in(&string)))
    }

    pub fn is_in(&self, folded_text: &[u8]) -> bool {
        self.folded.find(folded_text).is_some()
    }

    /// Returns whether the word is plain text here, although it would be an expression in another tool.
    pub fn resembles_expression(&self) -> bool {
        let text = self.text.as_str();
        let has_colon = text.split_once(':').is_some_and(|(name, value)| {
            is_field_name(name) && name.starts_with(char::is_alphabetic) && !value.is_empty() && !value.starts_with('/')
        });
        let is_keyword = matches!(text, "AND" | "OR" | "NOT" | "&&" | "||");
        self.comparison.is_none() && (text.contains(['=', '<', '>', '~', '*']) || has_colon || is_keyword)
    }
}

impl Comparison {
    fn parse(word: &str) -> Option<Self> {
        let (name, rest) = word.split_at(word.find(OPERATOR_CHARS)?);
        let (operator, operand) =
            OPERATORS.iter().find_map(|(symbol, operator)| Some((*operator, rest.strip_prefix(symbol)?)))?;
        // `$.order.total` is JSONPath, and `.order.total` is jq.
        let field = name.strip_prefix("$.").or_else(|| name.strip_prefix('.')).unwrap_or(name);
        let has_operand = !operand.is_empty() || matches!(operator, Operator::Equal | Operator::NotEqual);
        let is_valid = is_field_name(field) && has_operand && !operand.starts_with(OPERATOR_CHARS);
        let name = Finder::new(&format!("{}\"", field.rsplit('.').next()?)).into_owned();
        let letters = field.chars().flat_map(fold_char).collect();
        is_valid.then(|| Self { field: field.to_owned(), name, letters, operator, operand: operand.to_owned() })
    }

    /// Returns whether the comparison is about the field with this path. It may begin at any depth.
    pub fn is_about(&self, path: &str) -> bool {
        path.strip_suffix(&self.field).is_some_and(|before| before.is_empty() || before.ends_with('.'))
    }

    /// Returns false if the comparison holds for no field of `json`. Parses only the values behind the field's name.
    pub fn may_hold_in(&self, json: &[u8]) -> bool {
        let holds_behind = |at: usize| {
            let Some(value) = json[at + self.name.needle().len()..].trim_ascii_start().strip_prefix(b":") else {
                return false;
            };
            let value = value.trim_ascii_start();
            let scalar = || Scalar::of(serde_json::Deserializer::from_slice(value).into_iter().next()?.ok()?);
            value.starts_with(b"[")
                || (!value.starts_with(b"{") && scalar().is_some_and(|found| self.holds_for(&found)))
        };
        // The name may be written with escapes.
        self.name.find_iter(json).any(holds_behind) || has_escape_of(json, &self.letters)
    }

    pub fn holds_for(&self, found: &Scalar<'_>) -> bool {
        let order = self.order_of(found);
        match self.operator {
            Operator::Equal => order == Some(Ordering::Equal),
            Operator::NotEqual => order != Some(Ordering::Equal),
            Operator::Greater => order.is_some_and(Ordering::is_gt),
            Operator::AtLeast => order.is_some_and(Ordering::is_ge),
            Operator::Less => order.is_some_and(Ordering::is_lt),
            Operator::AtMost => order.is_some_and(Ordering::is_le),
        }
    }

    /// Compares a field's value with the operand. Returns `None` if they differ, and have no order.
    fn order_of(&self, found: &Scalar<'_>) -> Option<Ordering> {
        let operand = self.operand.as_str();
        let is_equality = matches!(self.operator, Operator::Equal | Operator::NotEqual);
        match found {
            Scalar::String(text) if text == operand => Some(Ordering::Equal),
            // The id "007" is not 7, but the decimal "12.50" is 12.5.
            Scalar::String(text) if is_equality && !text.contains('.') => None,
            Scalar::String(text) if parse_float(operand).is_some() => compare_numbers(text, operand),
            // Times in ISO 8601 have the order of their texts.
            Scalar::String(text) => Some((**text).cmp(operand)),
            Scalar::Literal(text @ ("true" | "false" | "null")) => (*text == operand).then_some(Ordering::Equal),
            Scalar::Literal(number) => compare_numbers(number, operand),
        }
    }
}

fn parse_float(text: &str) -> Option<f64> {
    text.parse().ok().filter(|number: &f64| number.is_finite())
}

/// Compares integers exactly: as floating-point numbers, neighbouring ids above 2^53 would be equal.
fn compare_numbers(one: &str, other: &str) -> Option<Ordering> {
    match (one.parse::<i128>(), other.parse::<i128>()) {
        (Ok(one), Ok(other)) => Some(one.cmp(&other)),
        _ => parse_float(one)?.partial_cmp(&parse_float(other)?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_and_operators_join_words_and_a_missing_quote_does_no_harm() {
        let words = |search| parse_terms(search).into_iter().map(|term| term.text).collect::<Vec<_>>();
        assert_eq!(words(r#"a "b c" d"#), ["a", "b c", "d"]);
        assert_eq!(words(r#"a "b c"#), ["a", "b c"]);
        assert_eq!(words(r#"name="Al Li" total >= 5 x"#), ["name=Al Li", "total>=5", "x"]);
        assert!(words(" \"\" ").is_empty());
    }

    #[test]
    fn expressions_of_other_tools_are_recognized_as_plain_text() {
        let resembles = |word: &str| parse_terms(word)[0].resembles_expression();
        for word in ["total=>5", "total<>5", "name=~A", "total>", "lines[0].count=2", "total:12", "OR", "cust*"] {
            assert!(resembles(word), "{word}");
        }
        for word in ["total>5", "$.a.b!=x", "timeout", "12:30", "http://shop", "or", "help!"] {
            assert!(!resembles(word), "{word}");
        }
    }
}
