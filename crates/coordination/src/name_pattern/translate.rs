//! Translates patterns from RE2/J's syntax to that of the `regex` crate. The two differ in which characters they take
//! literally.
//!
//! `\d`, `\s` and `\w` become classes of ASCII characters, as in RE2/J. Groups do not capture, because patterns are
//! only matched.

use super::PatternError;

/// The largest count that RE2/J allows in a repetition such as `a{2,3}`.
const REPETITIONS_MAX: u32 = 1000;

/// Names of the POSIX classes, which patterns use within brackets: `[[:alpha:]]`.
const POSIX_CLASSES: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct", "space", "upper", "word",
    "xdigit",
];

/// Returns the pattern in `regex`'s syntax, or the position of the first error.
pub(super) fn translate(pattern: &str) -> Result<String, PatternError> {
    let mut translator = Translator {
        input: pattern.chars().collect(),
        position: 0,
        output: String::with_capacity(pattern.len() * 2),
        previous: PreviousElement::Nothing,
        open_groups: Vec::new(),
    };
    while translator.position < translator.input.len() {
        translator.translate_next()?;
    }
    match translator.open_groups.pop() {
        Some(position) => Err(syntax_error(position, "this ( is not closed")),
        None => Ok(translator.output),
    }
}

fn syntax_error(position: usize, problem: impl Into<String>) -> PatternError {
    PatternError::Syntax { position, problem: problem.into() }
}

/// Kind of the element before the current position. It decides whether a repetition operator may follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PreviousElement {
    Nothing,
    Repeatable,
    Repetition,
}

struct Translator {
    input: Vec<char>,
    /// Index of the next character in `input`.
    position: usize,
    output: String,
    previous: PreviousElement,
    /// Start positions of the groups that are not closed yet.
    open_groups: Vec<usize>,
}

impl Translator {
    /// Returns the character `ahead` places after the next one.
    fn peek(&self, ahead: usize) -> Option<char> {
        self.input.get(self.position + ahead).copied()
    }

    fn starts_with(&self, text: &str) -> bool {
        text.chars().enumerate().all(|(n, c)| self.peek(n) == Some(c))
    }

    /// Consumes the characters up to `end`, and `end` itself. Returns the characters before `end`. If `end` does not
    /// follow, consumes nothing and returns `None`.
    fn take_until(&mut self, end: &str) -> Option<String> {
        let from = self.position;
        while self.position < self.input.len() {
            if self.starts_with(end) {
                let taken = self.input[from..self.position].iter().collect();
                self.position += end.chars().count();
                return Some(taken);
            }
            self.position += 1;
        }
        self.position = from;
        None
    }

    fn push_element(&mut self, text: &str) {
        self.output.push_str(text);
        self.previous = PreviousElement::Repeatable;
    }

    fn push_literal(&mut self, c: char) {
        self.push_element(&regex::escape(c.encode_utf8(&mut [0; 4])));
    }

    fn translate_next(&mut self) -> Result<(), PatternError> {
        let start = self.position;
        let c = self.input[start];
        self.position += 1;
        match c {
            '\\' => return self.translate_escape(start),
            '[' => return self.translate_bracket_class(start),
            '(' => return self.translate_group(start),
            ')' => match self.open_groups.pop() {
                Some(_) => self.push_element(")"),
                None => return Err(syntax_error(start, "this ) closes nothing")),
            },
            '|' => {
                self.output.push('|');
                self.previous = PreviousElement::Nothing;
            }
            '*' | '+' | '?' => return self.push_repetition(start, &c.to_string()),
            '{' => match self.parse_counts(start)? {
                Some(counts) => return self.push_repetition(start, &counts),
                None => self.push_literal(c),
            },
            '^' | '$' | '.' => self.push_element(&c.to_string()),
            _ => self.push_literal(c),
        }
        Ok(())
    }

    fn push_repetition(&mut self, start: usize, operator: &str) -> Result<(), PatternError> {
        match self.previous {
            PreviousElement::Nothing => {
                return Err(syntax_error(start, format!("there is nothing before {operator} to repeat")));
            }
            PreviousElement::Repetition => {
                return Err(syntax_error(start, format!("{operator} follows another repetition")));
            }
            PreviousElement::Repeatable => {}
        }
        self.output.push_str(operator);
        if self.peek(0) == Some('?') {
            self.position += 1;
            self.output.push('?');
        }
        self.previous = PreviousElement::Repetition;
        Ok(())
    }

    /// Parses the rest of a counted repetition: `{2}`, `{2,}` or `{2,3}`. Returns `None` if something else follows the
    /// `{`, which then is a literal.
    fn parse_counts(&mut self, start: usize) -> Result<Option<String>, PatternError> {
        let from = self.position;
        let Some(inside) = self.take_until("}") else { return Ok(None) };
        let (least, most) = inside.split_once(',').unwrap_or((&inside, &inside));
        let is_count = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        if !is_count(least) || !(most.is_empty() || is_count(most)) {
            self.position = from;
            return Ok(None);
        }
        let count = |text: &str| text.parse::<u32>().ok().filter(|count| *count <= REPETITIONS_MAX);
        let is_valid = match (count(least), count(most)) {
            (Some(least), Some(most)) => least <= most,
            (Some(_), None) => most.is_empty(),
            (None, _) => false,
        };
        if !is_valid {
            let problem = format!(
                "{{{inside}}} is not a valid repetition: counts are at most {REPETITIONS_MAX}, the smaller one first"
            );
            return Err(syntax_error(start, problem));
        }
        Ok(Some(format!("{{{inside}}}")))
    }

    fn translate_group(&mut self, start: usize) -> Result<(), PatternError> {
        self.previous = PreviousElement::Nothing;
        if self.peek(0) != Some('?') {
            self.open_groups.push(start);
            self.output.push_str("(?:");
            return Ok(());
        }
        self.position += 1;
        if ["<=", "<!", "=", "!"].iter().any(|look| self.starts_with(look)) {
            return Err(syntax_error(start, "look-ahead and look-behind are not supported"));
        }
        if self.starts_with("P<") || self.starts_with("<") {
            self.position += if self.starts_with("P") { 2 } else { 1 };
            let name = self.take_until(">").unwrap_or_default();
            if name.is_empty() || !name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_') {
                return Err(syntax_error(start, "this group has no valid name"));
            }
            self.open_groups.push(start);
            self.output.push_str("(?:");
            return Ok(());
        }
        self.translate_flags(start)
    }

    /// Translates flags: `(?i-s)` sets them for the rest of the group, `(?i-s:` opens a group that has them.
    fn translate_flags(&mut self, start: usize) -> Result<(), PatternError> {
        let from = self.position;
        while self.peek(0).is_some_and(|letter| "imsU-".contains(letter)) {
            self.position += 1;
        }
        let flags: String = self.input[from..self.position].iter().collect();
        let end = self.peek(0).filter(|end| matches!(end, ':' | ')'));
        let is_repeated = |flag: char| flags.matches(flag).count() > 1;
        let (Some(end), false, false) = (end, flags.ends_with('-'), flags.chars().any(is_repeated)) else {
            return Err(syntax_error(
                start,
                "this kind of group is not supported: use (?:, (?P<name>, or the flags i, m, s and U",
            ));
        };
        self.position += 1;
        match (end, flags.is_empty()) {
            (')', true) => return Err(syntax_error(start, "there are no flags in (?)")),
            (')', false) => {}
            _ => self.open_groups.push(start),
        }
        self.output.push_str(&format!("(?{flags}{end}"));
        Ok(())
    }

    fn translate_escape(&mut self, start: usize) -> Result<(), PatternError> {
        match self.peek(0) {
            Some('Q') => {
                self.position += 1;
                let rest = self.position;
                let quoted = self.take_until(r"\E").unwrap_or_else(|| {
                    self.position = self.input.len();
                    self.input[rest..].iter().collect()
                });
                quoted.chars().for_each(|c| self.push_literal(c));
            }
            Some(c @ ('A' | 'z' | 'b' | 'B')) => {
                self.position += 1;
                self.push_element(&format!(r"\{c}"));
            }
            _ => match self.parse_escaped_class(start)? {
                Some(class) => self.push_element(&class),
                None => {
                    let c = self.parse_escaped_char(start)?;
                    self.push_literal(c);
                }
            },
        }
        Ok(())
    }

    /// Parses a class after a backslash, inside or outside of brackets: `\d` and the like, `\pL`, `\p{Greek}`. Returns
    /// `None` if a single character follows instead.
    fn parse_escaped_class(&mut self, start: usize) -> Result<Option<String>, PatternError> {
        let class = match self.peek(0) {
            Some('d') => "[0-9]",
            Some('D') => "[^0-9]",
            Some('s') => r"[\t\n\f\r ]",
            Some('S') => r"[^\t\n\f\r ]",
            Some('w') => "[0-9A-Za-z_]",
            Some('W') => "[^0-9A-Za-z_]",
            Some(sign @ ('p' | 'P')) => {
                self.position += 1;
                return self.parse_unicode_class(start, sign == 'P').map(Some);
            }
            _ => return Ok(None),
        };
        self.position += 1;
        Ok(Some(class.to_owned()))
    }

    /// Parses the name of a Unicode class: `L`, `{Greek}`, or `{^Greek}` for all other characters.
    fn parse_unicode_class(&mut self, start: usize, mut is_negated: bool) -> Result<String, PatternError> {
        let first = self.peek(0);
        self.position += 1;
        let name = match first {
            Some('{') => self
                .take_until("}")
                .ok_or_else(|| syntax_error(start, "the name of this class is not closed with }"))?,
            Some(one) => one.to_string(),
            None => return Err(syntax_error(start, "this class has no name")),
        };
        let name = name.strip_prefix('^').map_or(&*name, |rest| {
            is_negated = !is_negated;
            rest
        });
        let class = format!(r"\{}{{{name}}}", if is_negated { 'P' } else { 'p' });
        let is_name = !name.is_empty() && name.chars().all(|letter| letter.is_ascii_alphabetic() || letter == '_');
        if is_name && regex::Regex::new(&class).is_ok() {
            Ok(class)
        } else {
            Err(syntax_error(start, format!("unknown character class {name:?}")))
        }
    }

    /// Parses the rest of an escaped character, after the backslash.
    fn parse_escaped_char(&mut self, start: usize) -> Result<char, PatternError> {
        let Some(c) = self.peek(0) else { return Err(syntax_error(start, r"there is nothing after this \")) };
        self.position += 1;
        let is_octal = |c: Option<char>| c.is_some_and(|c| c.is_digit(8));
        let found = match c {
            'a' => Some('\x07'),
            'f' => Some('\x0c'),
            'n' => Some('\n'),
            'r' => Some('\r'),
            't' => Some('\t'),
            'v' => Some('\x0b'),
            'x' => self.parse_hexadecimal(),
            // An octal character code. A single digit other than 0 would be a back reference, which is not supported.
            '0'..='7' if c == '0' || is_octal(self.peek(0)) => {
                let from = self.position - 1;
                while self.position < from + 3 && is_octal(self.peek(0)) {
                    self.position += 1;
                }
                let digits: String = self.input[from..self.position].iter().collect();
                u32::from_str_radix(&digits, 8).ok().and_then(char::from_u32)
            }
            _ => Some(c).filter(|c| c.is_ascii() && !c.is_ascii_alphanumeric()),
        };
        found.ok_or_else(|| syntax_error(start, format!(r"\{c} is not a valid escape")))
    }

    /// Parses the rest of a hexadecimal character code: `41` or `{10FFFF}`.
    fn parse_hexadecimal(&mut self) -> Option<char> {
        let digits: String = if self.peek(0) == Some('{') {
            self.position += 1;
            self.take_until("}")?
        } else {
            let digits = self.input.get(self.position..self.position + 2)?.iter().collect();
            self.position += 2;
            digits
        };
        let is_number = digits.chars().all(|letter| letter.is_ascii_hexdigit());
        u32::from_str_radix(&digits, 16).ok().filter(|_| is_number).and_then(char::from_u32)
    }

    /// Translates a class in brackets. RE2/J takes `[`, `&` and `-` within it literally, where `regex` would see a
    /// nested class, a set operation or a syntax error. So every character is escaped.
    fn translate_bracket_class(&mut self, start: usize) -> Result<(), PatternError> {
        let mut class = "[".to_owned();
        if self.peek(0) == Some('^') {
            self.position += 1;
            class.push('^');
        }
        let first = self.position;
        loop {
            let position = self.position;
            match self.peek(0) {
                None => return Err(syntax_error(start, "this [ is not closed")),
                Some(']') if position > first => break,
                Some('[') if self.peek(1) == Some(':') => {
                    if let Some(named) = self.parse_posix_class(position)? {
                        class.push_str(&named);
                        continue;
                    }
                }
                Some('\\') => {
                    self.position += 1;
                    if let Some(escaped) = self.parse_escaped_class(position)? {
                        class.push_str(&escaped);
                        continue;
                    }
                    self.position = position;
                }
                Some(_) => {}
            }
            class.push_str(&self.parse_range(start)?);
        }
        self.position += 1;
        class.push(']');
        self.push_element(&class);
        Ok(())
    }

    /// Parses a POSIX class such as `[:alpha:]`. Returns `None` if `:]` does not follow: then the `[` is a literal.
    fn parse_posix_class(&mut self, position: usize) -> Result<Option<String>, PatternError> {
        self.position += 2;
        let Some(name) = self.take_until(":]") else {
            self.position = position;
            return Ok(None);
        };
        if POSIX_CLASSES.contains(&name.strip_prefix('^').unwrap_or(&name)) {
            Ok(Some(format!("[:{name}:]")))
        } else {
            Err(syntax_error(position, format!("unknown class [:{name}:]")))
        }
    }

    /// Parses one character, or a range such as `a-z`. `class` is the position of the opening bracket, for error
    /// messages.
    fn parse_range(&mut self, class: usize) -> Result<String, PatternError> {
        let position = self.position;
        let low = self.parse_class_char(class)?;
        let escaped = |c: char| regex::escape(c.encode_utf8(&mut [0; 4]));
        if self.peek(0) != Some('-') || self.peek(1) == Some(']') {
            return Ok(escaped(low));
        }
        self.position += 1;
        let high = self.parse_class_char(class)?;
        if low <= high {
            Ok(format!("{}-{}", escaped(low), escaped(high)))
        } else {
            Err(syntax_error(position, format!("the range {low}-{high} is reversed")))
        }
    }

    fn parse_class_char(&mut self, class: usize) -> Result<char, PatternError> {
        let position = self.position;
        let Some(c) = self.peek(0) else { return Err(syntax_error(class, "this [ is not closed")) };
        self.position += 1;
        if c == '\\' { self.parse_escaped_char(position) } else { Ok(c) }
    }
}
