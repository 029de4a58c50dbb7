//! Rules that make a principal out of the distinguished name in a client's certificate.

use std::str::FromStr;

use regex::{Captures, Regex};

use crate::Principal;

/// The setting that names clients by their certificates. Kafka calls it `ssl.principal.mapping.rules`.
///
/// Rules are separated by commas. The first rule that fits names the client:
/// - `RULE:PATTERN/REPLACEMENT/` fits if the regular expression matches the whole distinguished name. `$1` stands for
///   its first group. An `L` or `U` at the end makes the name lower or upper case. A slash is written `\/`.
/// - `COMMON_NAME` fits if the subject has exactly one common name, without `=`, and takes its whole value. Kafka
///   has no such rule.
/// - `DEFAULT` fits always, and takes the whole distinguished name.
///
/// If no rule fits, the client has no principal and must be rejected.
///
/// ```
/// use highwater_security::{Principal, PrincipalRules};
///
/// let rules = PrincipalRules::parse("RULE:^CN=([^,]+),OU=Services.*$/$1/L, DEFAULT").unwrap();
/// assert_eq!(rules.apply("CN=Billing,OU=Services,O=Acme", None), Some(Principal::user("billing")));
/// assert_eq!(rules.apply("CN=Alice,OU=Staff", None), Some(Principal::user("CN=Alice,OU=Staff")));
/// ```
#[derive(Debug, Clone)]
pub struct PrincipalRules(Vec<Rule>);

#[derive(Debug, Clone)]
enum Rule {
    Default,
    CommonName,
    Replace(Replace),
}

#[derive(Debug, Clone)]
struct Replace {
    /// The pattern, which must match the whole name.
    whole: Regex,
    /// The same pattern without anchors, which finds the parts that are replaced.
    pattern: Regex,
    replacement: Vec<Part>,
    case: Case,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Part {
    Text(String),
    Group(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Case {
    Keep,
    Lower,
    Upper,
}

/// The reason why a list of rules was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PrincipalRulesError {
    #[error(
        "{0:?} is not a rule; a rule is COMMON_NAME, DEFAULT or RULE:PATTERN/REPLACEMENT/, which an L or U may follow"
    )]
    NotARule(String),
    #[error("the rule with the pattern {pattern:?} is followed by {rest:?}; separate rules by commas")]
    Rest { pattern: String, rest: String },
    #[error("the pattern {pattern:?} of a rule can't be used: {reason}")]
    Pattern { pattern: String, reason: String },
    #[error("the replacement {replacement:?} of a rule refers to {group}, which its pattern does not have")]
    Group { replacement: String, group: String },
}

impl PrincipalRules {
    pub fn parse(rules: &str) -> Result<Self, PrincipalRulesError> {
        let mut parsed = Vec::new();
        let mut rest = rules.trim_start();
        while !rest.is_empty() {
            let (rule, after) = parse_rule(rest)?;
            parsed.extend(rule);
            rest = after.trim_start();
        }
        Ok(Self(parsed))
    }

    /// Returns the principal of a client, given its distinguished name in the form of RFC 2253, such as
    /// `CN=alice,OU=Staff,O=Acme`, and the unescaped value of its only common name. A rule that would make an empty
    /// name gives no principal.
    pub fn apply(&self, distinguished_name: &str, common_name: Option<&str>) -> Option<Principal> {
        let name = self.0.iter().find_map(|rule| match rule {
            Rule::Default => Some(distinguished_name.to_owned()),
            // A name with `=` could pass for the whole subject of another certificate.
            Rule::CommonName => common_name.filter(|name| !name.contains('=')).map(str::to_owned),
            Rule::Replace(rule) => rule.apply(distinguished_name),
        })?;
        (!name.is_empty()).then(|| Principal::user(&name))
    }
}

/// The default of Kafka: the whole distinguished name.
impl Default for PrincipalRules {
    fn default() -> Self {
        Self(vec![Rule::Default])
    }
}

impl FromStr for PrincipalRules {
    type Err = PrincipalRulesError;
    fn from_str(rules: &str) -> Result<Self, PrincipalRulesError> {
        Self::parse(rules)
    }
}

/// Splits the first rule off. A comma ends a rule only outside of its pattern and replacement. Empty rules are ignored.
fn parse_rule(text: &str) -> Result<(Option<Rule>, &str), PrincipalRulesError> {
    if let Some((pattern, replacement, after)) = split_replace(text) {
        let (case, after) = match after.as_bytes().first() {
            Some(b'L') => (Case::Lower, &after[1..]),
            Some(b'U') => (Case::Upper, &after[1..]),
            _ => (Case::Keep, after),
        };
        let (rest, after) = split_comma(after);
        if !rest.is_empty() {
            return Err(PrincipalRulesError::Rest { pattern: pattern.to_owned(), rest: rest.to_owned() });
        }
        return Ok((Some(Rule::Replace(Replace::new(pattern, replacement, case)?)), after));
    }
    match split_comma(text) {
        ("", after) => Ok((None, after)),
        ("DEFAULT", after) => Ok((Some(Rule::Default), after)),
        ("COMMON_NAME", after) => Ok((Some(Rule::CommonName), after)),
        (rule, _) => Err(PrincipalRulesError::NotARule(rule.to_owned())),
    }
}

/// Splits `RULE:PATTERN/REPLACEMENT/REST` into its parts.
fn split_replace(text: &str) -> Option<(&str, &str, &str)> {
    let (pattern, rest) = split_slash(text.strip_prefix("RULE:")?)?;
    let (replacement, rest) = split_slash(rest)?;
    Some((pattern, replacement, rest))
}

/// Splits at the first slash that no backslash precedes.
fn split_slash(text: &str) -> Option<(&str, &str)> {
    let mut escaped = false;
    let slash = text.bytes().position(|byte| {
        let ends = byte == b'/' && !escaped;
        escaped = byte == b'\\' && !escaped;
        ends
    })?;
    Some((&text[..slash], &text[slash + 1..]))
}

fn split_comma(text: &str) -> (&str, &str) {
    let (before, after) = text.split_once(',').unwrap_or((text, ""));
    (before.trim(), after)
}

impl Replace {
    fn new(pattern: &str, replacement: &str, case: Case) -> Result<Self, PrincipalRulesError> {
        let compile = |text: &str| {
            Regex::new(text).map_err(|error| {
                // The last line of the error says why. The lines before it draw the pattern.
                let reason =
                    error.to_string().lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned();
                PrincipalRulesError::Pattern { pattern: pattern.to_owned(), reason }
            })
        };
        let java = ascii_classes(pattern);
        // The pattern is compiled alone first, so that one such as `a)|(?:b` can't leave the group around it.
        let alone = compile(&java)?;
        let whole = compile(&format!(r"\A(?:{java})\z"))?;
        let replacement = parse_replacement(replacement, &alone)?;
        Ok(Self { whole, pattern: alone, replacement, case })
    }

    /// Kafka replaces each match in the name, and not the name as a whole. So `RULE:.*/x/` makes `xx` of `CN=a`: the
    /// pattern matches `CN=a`, and then the empty text at its end.
    fn apply(&self, name: &str) -> Option<String> {
        if !self.whole.is_match(name) {
            return None;
        }
        let mut replaced = String::new();
        let mut from = 0;
        let mut copied = 0;
        while let Some(groups) = (from <= name.len()).then(|| self.pattern.captures_at(name, from)).flatten() {
            let found = groups.get_match();
            replaced.push_str(&name[copied..found.start()]);
            self.replacement.iter().for_each(|part| replaced.push_str(part.text(&groups)));
            copied = found.end();
            // After an empty match, the search goes on behind the next character.
            let next = name[copied..].chars().next().map_or(1, char::len_utf8);
            from = if found.is_empty() { copied + next } else { copied };
        }
        replaced.push_str(&name[copied..]);
        Some(match self.case {
            Case::Keep => replaced,
            Case::Lower => replaced.to_lowercase(),
            Case::Upper => replaced.to_uppercase(),
        })
    }
}

impl Part {
    fn text<'a>(&'a self, groups: &Captures<'a>) -> &'a str {
        match self {
            Self::Text(text) => text,
            Self::Group(group) => groups.get(*group).map_or("", |group| group.as_str()),
        }
    }
}

/// Narrows `\w`, `\d` and `\s` to ASCII, as they are in Java. Otherwise `RULE:^CN=(\w+)$/$1/` would fit names that it
/// does not fit in Kafka.
fn ascii_classes(pattern: &str) -> String {
    let mut ascii = String::with_capacity(pattern.len());
    let mut characters = pattern.chars();
    while let Some(character) = characters.next() {
        if character != '\\' {
            ascii.push(character);
            continue;
        }
        match characters.next() {
            Some('w') => ascii.push_str("[0-9A-Za-z_]"),
            Some('W') => ascii.push_str("[^0-9A-Za-z_]"),
            Some('d') => ascii.push_str("[0-9]"),
            Some('D') => ascii.push_str("[^0-9]"),
            Some('s') => ascii.push_str(r"[ \t\n\x0B\f\r]"),
            Some('S') => ascii.push_str(r"[^ \t\n\x0B\f\r]"),
            Some(other) => ascii.extend(['\\', other]),
            None => ascii.push('\\'),
        }
    }
    ascii
}

/// Parses a replacement as Java's `Matcher.replaceAll` does: `$1` and `${name}` are groups, and a backslash makes the
/// next character plain text. As in Kafka, `$4` is plain text if the pattern has only three groups.
fn parse_replacement(replacement: &str, pattern: &Regex) -> Result<Vec<Part>, PrincipalRulesError> {
    let groups = pattern.captures_len() - 1;
    let unknown =
        |group: &str| PrincipalRulesError::Group { replacement: replacement.to_owned(), group: group.to_owned() };
    let mut parts = Vec::new();
    let mut text = String::new();
    let mut rest = replacement;
    while let Some(character) = rest.chars().next() {
        rest = &rest[character.len_utf8()..];
        if character == '\\' {
            let next = rest.chars().next().ok_or_else(|| unknown("a backslash without a character"))?;
            text.push(next);
            rest = &rest[next.len_utf8()..];
            continue;
        }
        if character != '$' {
            text.push(character);
            continue;
        }
        let (group, after) = if let Some((name, after)) = rest.strip_prefix('{').and_then(|r| r.split_once('}')) {
            let group = pattern.capture_names().position(|known| known == Some(name));
            (group.ok_or_else(|| unknown(&format!("${{{name}}}")))?, after)
        } else {
            let (group, digits) = group_number(rest, groups).ok_or_else(|| unknown("a $ without a number"))?;
            (group, &rest[digits..])
        };
        if group <= groups {
            parts.push(Part::Text(std::mem::take(&mut text)));
            parts.push(Part::Group(group));
        } else if groups == 0 {
            return Err(unknown(&format!("${group}")));
        } else {
            text.push('$');
            continue;
        }
        rest = after;
    }
    parts.push(Part::Text(text));
    parts.retain(|part| *part != Part::Text(String::new()));
    Ok(parts)
}

/// Returns the number of a group and how many digits it has. A digit belongs to the number only if there is such a
/// group: with 3 groups, `$12` is group 1 and the text `2`.
fn group_number(text: &str, groups: usize) -> Option<(usize, usize)> {
    let mut digits = text.bytes().map_while(|byte| byte.is_ascii_digit().then(|| usize::from(byte - b'0')));
    let mut group = digits.next()?;
    let mut length = 1;
    for digit in digits {
        let longer = group * 10 + digit;
        if longer > groups {
            break;
        }
        (group, length) = (longer, length + 1);
    }
    Some((group, length))
}

/// `tests/principal_rules.txt` has the cases that are compared with Kafka.
#[cfg(test)]
mod tests {
    use super::*;

    fn names(rules: &str, distinguished_name: &str) -> Option<String> {
        PrincipalRules::parse(rules)
            .unwrap()
            .apply(distinguished_name, None)
            .map(|principal| principal.name().to_owned())
    }

    #[test]
    fn rules_are_split_at_commas_outside_of_patterns_and_empty_ones_are_ignored() {
        let count = |rules| PrincipalRules::parse(rules).unwrap().0.len();
        assert_eq!(count(""), 0);
        assert_eq!(count(" ,   , , ,,   "), 0);
        assert_eq!(count(",,RULE://,,,DEFAULT,,"), 2);
        assert_eq!(count("  RULE:([A-Z]*)/$1/U   ,RULE:([a-z]+)/$1/,   DEFAULT  "), 3);
        assert_eq!(count(r"RULE:,RULE:,/,RULE:,\//U, RULE:,/RULE:,/,RULE:,RULE:,/L,RULE:,/L"), 3);
        assert_eq!(count(r"RULE:a\\/b\/c/"), 1);
    }

    #[test]
    fn errors_name_the_part_that_is_wrong() {
        use PrincipalRulesError::*;
        let error = |rules| PrincipalRules::parse(rules).unwrap_err();
        for rule in ["default", "DEFAUL", "DEFAULT/L", "RULE:CN=(.*?)/$1", "rule:^CN=(.*?)$/$1/", "RULE:^CN=x$/L"] {
            assert_eq!(error(rule), NotARule(rule.to_owned()));
        }
        assert_eq!(error("RULE:a/b/L/U,DEFAULT"), Rest { pattern: "a".into(), rest: "/U".into() });
        assert_eq!(error("RULE:a/b/ DEFAULT"), Rest { pattern: "a".into(), rest: "DEFAULT".into() });
        assert_eq!(error("RULE:a/$1/"), Group { replacement: "$1".into(), group: "$1".into() });
        assert_eq!(error("RULE:(a)/${b}/"), Group { replacement: "${b}".into(), group: "${b}".into() });
        assert!(matches!(error("RULE:a)|(?:b/x/"), Pattern { .. }));
        let look_around = error("RULE:(?=a)a/b/").to_string();
        assert!(look_around.contains("look-around"), "{look_around}");
    }

    #[test]
    fn an_empty_name_is_no_principal() {
        assert_eq!(names("DEFAULT", ""), None);
        assert_eq!(names("RULE:^.*$//", "CN=a"), None);
    }

    #[test]
    fn the_rule_for_common_names_takes_the_whole_value_and_needs_one() {
        let rules = PrincipalRules::parse("COMMON_NAME,DEFAULT").unwrap();
        assert_eq!(rules.apply(r"O=Acme,CN=Billing\, EU", Some("Billing, EU")), Some(Principal::user("Billing, EU")));
        assert_eq!(rules.apply("O=Acme", None), Some(Principal::user("O=Acme")));
        assert_eq!(names("COMMON_NAME", "O=Acme"), None);
        let disguised = rules.apply(r"CN=CN=ops\,O=Acme", Some("CN=ops,O=Acme"));
        assert_ne!(disguised, rules.apply("CN=ops,O=Acme", None));
    }
}
