//! Commands that people copy into a shell.

/// Quotes a word for a shell, if the word needs it. Users choose the names of groups and transactional ids freely.
///
/// Control characters become escapes, as in `$'a\x1b'`, because a terminal would carry them out. Bash and zsh know
/// these.
pub fn quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-.,:=/@+%".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    if word.contains(char::is_control) {
        return format!("$'{}'", word.chars().map(escape).collect::<String>());
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Writes a character as it is between `$'` and `'`.
fn escape(c: char) -> String {
    match c {
        '\'' | '\\' => format!("\\{c}"),
        c if c.is_control() => c.encode_utf8(&mut [0; 4]).bytes().map(|byte| format!("\\x{byte:02x}")).collect(),
        c => c.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_can_not_run_another_command() {
        assert_eq!(["billing", "", "$(x)", "b'; x"].map(quote), ["billing", "''", "'$(x)'", r"'b'\''; x'"]);
        assert_eq!(quote("a\x1b'\\\n\u{9b}ü"), r"$'a\x1b\'\\\x0a\xc2\x9bü'");
    }
}
