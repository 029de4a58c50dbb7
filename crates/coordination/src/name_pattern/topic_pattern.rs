//! The patterns of subscriptions. A coordinator matches them against all topics, so they are compiled to DFAs, which
//! take one step for each character of a name. A pattern whose DFA would be too large is matched with a small NFA, and
//! counts against the limit of large patterns. Without a small NFA, it is rejected.
//!
//! Example: `.*a[ab]{100}z` has to remember which of the last 100 characters were `a`, so it has no small DFA. Its NFA
//! takes up to 100 steps for each character. `.*a[ab]{1000}z` is rejected.

use regex::bytes::{Regex, RegexBuilder};
use regex_automata::dfa::{Automaton, StartKind, dense, sparse};
use regex_automata::nfa::thompson;
use regex_automata::{Anchored, Input};

use super::{COMPILED_BYTES_MAX, PatternError, SMALL_LENGTH_MAX, check_cost, translate};

/// The limits of compilation, in bytes. They also bound its time. `[a-z0-9]{1,249}` is not large yet.
const SMALL_NFA_BYTES_MAX: usize = 128 << 10;
const SMALL_STATES_BYTES: usize = 20 << 10;
const LARGE_STATES_BYTES: usize = 192 << 10;
/// A list of names needs a state for each character, so a longer pattern may have more states.
const STATE_BYTES_PER_CHARACTER: usize = 64;
/// The most alternatives that get a DFA each.
const ALTERNATIVES_MAX: usize = 32;
/// The size of an NFA that is used for matching. It has a few hundred states.
const MATCHED_NFA_BYTES_MAX: usize = 24 << 10;

type Dfa = sparse::DFA<Vec<u8>>;

/// A pattern that is matched against the whole names of topics.
#[derive(Debug, Clone)]
pub(crate) struct TopicPattern {
    /// The pattern matches if one of these does.
    alternatives: Vec<Dfa>,
    /// Replaces `alternatives` if the pattern has no small DFA.
    nfa: Option<Regex>,
    is_large: bool,
}

impl TopicPattern {
    /// Compiles a pattern in RE2/J's syntax. Rejects a large pattern unless `allows_large` returns true. That rejection
    /// takes no longer than compiling a small pattern.
    pub fn parse(pattern: &str, allows_large: impl FnOnce() -> bool) -> Result<Self, PatternError> {
        check_cost(pattern)?;
        let whole = translate(pattern)?;
        let states = |fixed: usize, text: &str| fixed + text.len() * STATE_BYTES_PER_CHARACTER;
        if pattern.len() <= SMALL_LENGTH_MAX
            && let Some(dfa) = compile(&whole, SMALL_NFA_BYTES_MAX, states(SMALL_STATES_BYTES, pattern))
        {
            return Ok(Self { alternatives: vec![dfa], nfa: None, is_large: false });
        }
        if !allows_large() {
            return Err(PatternError::TooManyLarge);
        }
        // One DFA for `.*a.*|.*b.*|.*c.*` doubles with each alternative. The text between two `|` is an alternative if
        // it is a pattern of its own, and no flag or quotation reaches into it.
        let separately = || -> Option<Vec<Dfa>> {
            let is_plain = !pattern.contains("(?") && !pattern.contains(r"\Q") && pattern.len() <= SMALL_LENGTH_MAX;
            let parts: Vec<&str> = pattern.split('|').collect();
            let one = |part| compile(&translate(part).ok()?, SMALL_NFA_BYTES_MAX, states(SMALL_STATES_BYTES, part));
            (is_plain && (2..=ALTERNATIVES_MAX).contains(&parts.len())).then(|| parts.into_iter().map(one).collect())?
        };
        let states_max = states(LARGE_STATES_BYTES, pattern).min(COMPILED_BYTES_MAX);
        let alternatives = separately().or_else(|| Some(vec![compile(&whole, COMPILED_BYTES_MAX, states_max)?]));
        if let Some(alternatives) = alternatives {
            return Ok(Self { alternatives, nfa: None, is_large: true });
        }
        let nfa =
            RegexBuilder::new(&format!(r"\A(?:{whole})\z")).unicode(false).size_limit(MATCHED_NFA_BYTES_MAX).build();
        Ok(Self { alternatives: Vec::new(), nfa: Some(nfa.map_err(|_| PatternError::TooComplex)?), is_large: true })
    }

    /// Returns whether the pattern may have taken many milliseconds to compile, and may take a MiB of memory.
    pub fn is_large(&self) -> bool {
        self.is_large
    }

    pub fn bytes(&self) -> usize {
        let dfas: usize = self.alternatives.iter().map(|dfa| size_of::<Dfa>() + dfa.memory_usage()).sum();
        dfas + self.nfa.as_ref().map_or(0, |_| MATCHED_NFA_BYTES_MAX)
    }

    pub fn matches(&self, name: &str) -> bool {
        let input = Input::new(name).anchored(Anchored::Yes);
        self.alternatives.iter().any(|dfa| matches!(dfa.try_search_fwd(&input), Ok(Some(_))))
            || self.nfa.as_ref().is_some_and(|nfa| nfa.is_match(name.as_bytes()))
    }
}

/// Compiles a translated pattern. Returns `None` if that takes more memory than allowed.
fn compile(translated: &str, nfa_bytes_max: usize, states_bytes_max: usize) -> Option<Dfa> {
    let config = dense::Config::new().start_kind(StartKind::Anchored).accelerate(false);
    // Names of topics are ASCII, so no states are needed for other characters.
    let config = (0x80..=0xFF).fold(config, |config, byte| config.quit(byte, true)).unicode_word_boundary(true);
    let dfa = dense::Builder::new()
        .configure(config.determinize_size_limit(Some(states_bytes_max)))
        .thompson(thompson::Config::new().nfa_size_limit(Some(nfa_bytes_max)))
        .build(&format!(r"\A(?:{translated})\z"));
    dfa.ok()?.to_sparse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_without_a_small_automaton_is_rejected() {
        for pattern in [".*a[ab]{1000}z", "x|.*a[ab]{1000}z", "(?:a{1000}){1000}"] {
            assert_eq!(TopicPattern::parse(pattern, || true).unwrap_err(), PatternError::TooComplex, "{pattern}");
        }
    }

    #[test]
    fn ordinary_patterns_are_valid() {
        let list = |count: usize| (0..count).map(|n| format!(r"app{n}\.orders\.created")).collect::<Vec<_>>().join("|");
        let words = (0..20).map(|n| format!(".*word{n}x.*")).collect::<Vec<_>>().join("|");
        let grouped = (0..8).map(|n| format!(r"(?:team\..*word{n}.*)")).collect::<Vec<_>>().join("|");
        let cases = [
            (r"(?i)^(prod|test)\..*\.Orders(-v\d+)?$", "prod.eu.orders-v2", false),
            (r".*(orders|payments|refunds).*", "eu.refunds.1", false),
            (
                r".*-[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}",
                "a-01234567-0123-0123-0123-0123456789ab",
                false,
            ),
            (r".*\borders\b.*", "eu.orders", false),
            (r"\p{L}+-\w{1,200}", "orders-1", false),
            (&list(60), "app59.orders.created", false),
            (&list(500), "app499.orders.created", true),
            (&words, "a-word19x-b", true),
            (&grouped, "team.a-word7-b", true),
            (r"team\..*\.events\..{1,50}", "team.a.events.b", true),
            (r"team\..*-[0-9a-f-]{36}", "team.a-01234567-0123-0123-0123-0123456789ab", true),
            (r"team\.[\w-]{1,32}-[\w-]{1,32}", "team.a-b", true),
        ];
        for (text, name, is_large) in cases {
            let pattern = TopicPattern::parse(text, || true).unwrap_or_else(|error| panic!("{text}: {error}"));
            assert!(pattern.matches(name) && !pattern.matches("other"), "{text}");
            assert_eq!(pattern.is_large(), is_large, "{text}");
        }
    }
}
