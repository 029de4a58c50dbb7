//! Patterns for names of topics and transactional ids. Clients write them in the syntax of RE2/J, as they do for Kafka.
//! Matching takes time linear in the length of the name.

mod topic_pattern;
mod translate;

use regex::{Regex, RegexBuilder};

pub(crate) use topic_pattern::TopicPattern;
use translate::translate;

/// The most memory that one compiled pattern may take, in bytes.
const COMPILED_BYTES_MAX: usize = 1 << 20;
/// The longest pattern, in bytes. It is checked before any work is done for the pattern.
const LENGTH_MAX: usize = 64 << 10;
/// A [`TopicPattern`] is large if its text is longer than this, in bytes.
const SMALL_LENGTH_MAX: usize = 2 << 10;
/// The most classes beyond ASCII in a pattern that ignores case. Folding the case of one takes up to 4 ms.
const FOLDED_CLASSES_MAX: usize = 4;

/// A pattern that is matched against whole names.
#[derive(Debug, Clone)]
pub struct NamePattern {
    regex: Regex,
}

/// The reason why a pattern is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    #[error("{problem}, at character {position} (the first is 0)")]
    Syntax { position: usize, problem: String },
    #[error("the pattern is {length} bytes long; at most {LENGTH_MAX} are allowed")]
    TooLong { length: usize },
    #[error(
        "the pattern takes more than {COMPILED_BYTES_MAX} bytes of memory, or nests too deeply: \
         use fewer repetitions and groups"
    )]
    TooLarge,
    #[error(
        "the pattern is too complex to be matched quickly: use fewer repetitions, above all after `.*`, or subscribe \
         to topics by name"
    )]
    TooComplex,
    #[error(
        "the pattern is large, and the coordinator has reached its limit of large patterns, in total or for this user: \
         use fewer repetitions and at most {SMALL_LENGTH_MAX} bytes, or subscribe to topics by name"
    )]
    TooManyLarge,
    #[error(
        "a pattern that ignores case has at most {FOLDED_CLASSES_MAX} classes beyond ASCII: use classes such as [a-z]"
    )]
    TooManyFolded,
}

/// Rejects a pattern that would take long to parse, which no limit on its compiled size covers.
fn check_cost(pattern: &str) -> Result<(), PatternError> {
    if pattern.len() > LENGTH_MAX {
        return Err(PatternError::TooLong { length: pattern.len() });
    }
    let has_flag = |group: &str| group.chars().take_while(char::is_ascii_alphabetic).any(|flag| flag == 'i');
    let ignores_case = pattern.split("(?").skip(1).any(has_flag);
    let escapes = [r"\p", r"\P", r"\D", r"\S", r"\W", r"\x{", "[:^"].map(|start| pattern.matches(start).count());
    let wide_classes = escapes.iter().sum::<usize>() + pattern.chars().filter(|it| !it.is_ascii()).count();
    if ignores_case && wide_classes > FOLDED_CLASSES_MAX { Err(PatternError::TooManyFolded) } else { Ok(()) }
}

impl NamePattern {
    /// Compiles a pattern in RE2/J's syntax. Fails if the syntax is wrong, or if the compiled pattern would be too
    /// large.
    pub fn parse(pattern: &str) -> Result<Self, PatternError> {
        check_cost(pattern)?;
        let whole = format!(r"\A(?:{})\z", translate(pattern)?);
        let regex = RegexBuilder::new(&whole).size_limit(COMPILED_BYTES_MAX).build();
        regex.map(|regex| Self { regex }).map_err(|_| PatternError::TooLarge)
    }

    /// Returns whether the pattern matches the whole name, from its first character to its last.
    pub fn matches(&self, name: &str) -> bool {
        self.regex.is_match(name)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn matches(pattern: &str, name: &str) -> bool {
        let matches = NamePattern::parse(pattern).unwrap_or_else(|error| panic!("{pattern}: {error}")).matches(name);
        assert_eq!(TopicPattern::parse(pattern, || true).unwrap().matches(name), matches, "{pattern} as a DFA");
        matches
    }

    #[test]
    fn a_pattern_matches_whole_names_only() {
        assert!(matches("orders-.*|x", "orders-1") && matches("^orders-1$", "orders-1"));
        assert!(!matches("orders", "orders-1") && !matches("a|orders", "orders-1"));
    }

    /// Each case is a pattern, a name that it matches, and a name that it does not match.
    #[test]
    fn patterns_match_as_in_re2j() {
        let cases = [
            (r"\Qa.b\E.*", "a.b-1", "axb-1"),
            (r"\Qa.b", "a.b", "axb"),
            (r"\Qab\E+", "abb", "abab"),
            (r"\p{L}+\pN", "orders1", "1orders"),
            (r"\p{Lu}\P{Lu}", "Ab", "AB"),
            (r"\p{^L}\p{Latin}", "1a", "aa"),
            (r"[\w-.]+", "a-b.c_d", "a b"),
            (r"[\w--.]", "-", ","),
            (r"[^\d\-]+", "ab", "a-b"),
            (r"[a-c&&b]", "&", "d"),
            (r"[a[b]", "[", "]"),
            (r"[]a]", "]", "b"),
            (r"[[:alpha:]-]+", "a-b", "1"),
            (r"[\p{L}_]+", "a_b", "1"),
            ("a{b", "a{b", "a"),
            ("a{,2}", "a{,2}", "aa"),
            ("{a}", "{a}", "a"),
            ("a{1,2}", "aa", "aaa"),
            ("a{2,}?b", "aaab", "ab"),
            (r"\x61\x{62}\143\_\.", "abc_.", "abc_x"),
            (r"(?i)ORDERS", "orders", "order"),
            (r"(?i:A)b", "ab", "aB"),
            (r"(?P<name>a)(?<other>b)(c)", "abc", "ab"),
            (r"a b#c", "a b#c", "abc"),
            (r"\w{1,249}", "orders", "or-ders"),
            ("a||b", "", "ab"),
        ];
        for (pattern, matching, other) in cases {
            assert!(matches(pattern, matching), "{pattern} matches {matching}");
            assert!(!matches(pattern, other), "{pattern} does not match {other}");
        }
    }

    #[test]
    fn patterns_that_re2j_rejects_are_rejected_with_the_position_of_the_error() {
        let cases = [
            ("ab[c", 2),
            ("a(b", 1),
            ("a)b", 1),
            ("a)|(?:b", 1),
            ("*a", 0),
            ("a**", 2),
            ("a|+", 2),
            ("a{3,2}", 1),
            ("a{1001}", 1),
            (r"a\", 1),
            (r"ab\Z", 2),
            (r"(a)\1", 3),
            (r"a\x{110000}", 1),
            (r"a\p{Nobody}", 1),
            (r"a\p{L", 1),
            ("a(?=b)", 1),
            ("a(?<!b)", 1),
            ("a(?z)", 1),
            ("[a[:what:]]", 2),
            (r"[a-\d]", 3),
            ("x[b-a]", 2),
        ];
        for (pattern, expected) in cases {
            match NamePattern::parse(pattern) {
                Err(PatternError::Syntax { position, .. }) => assert_eq!(position, expected, "{pattern}"),
                other => panic!("{pattern}: {other:?}"),
            }
        }
        assert_eq!(NamePattern::parse("(?:a{1000}){1000}").unwrap_err(), PatternError::TooLarge);
        let folded = r"\p{Any}".repeat(5);
        assert!(NamePattern::parse(&folded).is_ok());
        assert_eq!(NamePattern::parse(&format!("(?si){folded}")).unwrap_err(), PatternError::TooManyFolded);
        let long = "a".repeat(LENGTH_MAX + 1);
        assert_eq!(NamePattern::parse(&long).unwrap_err(), PatternError::TooLong { length: LENGTH_MAX + 1 });
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2000, ..ProptestConfig::default() })]

        /// A translated pattern can be rejected by `regex` only because of its size, never because of its syntax.
        #[test]
        fn every_translated_pattern_compiles(parts in proptest::collection::vec(
            prop_oneof![
                r"[\[\](){}*+?|^$.\\&~#<>:=!PQEpdwsxzb0-3aLi, -]",
                Just("[:alpha:]".to_owned()),
                Just("(?i)".to_owned()),
                Just(r"\p{L}".to_owned()),
                Just("{2,3}".to_owned()),
            ],
            0..12,
        )) {
            let pattern = parts.concat();
            if let Ok(translated) = translate(&pattern) {
                // The syntax is checked before the size, so this limit only saves the time to compile the pattern.
                let compiled = RegexBuilder::new(&translated).size_limit(0).build();
                let is_valid = !matches!(compiled, Err(regex::Error::Syntax(_)));
                prop_assert!(is_valid, "{} became {}: {:?}", pattern, translated, compiled);
            }
        }
    }
}
