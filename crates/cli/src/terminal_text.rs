//! Keeps the bytes of records from controlling a terminal.

use std::io::{self, IsTerminal as _, Write};

/// Returns `out`, which leads to standard output. If that is a terminal, control characters are shown and not obeyed.
/// A file or a pipe gets all bytes as they are.
pub fn guard_stdout<'a>(out: impl Write + 'a) -> Box<dyn Write + 'a> {
    if io::stdout().is_terminal() { Box::new(TerminalText(out)) } else { Box::new(out) }
}

/// Writes control characters as JSON does, except for line feeds and tabs, and other bytes than UTF-8 as in `\xff`.
struct TerminalText<W>(W);

impl<W: Write> Write for TerminalText<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for chunk in bytes.utf8_chunks() {
            let mut rest = chunk.valid();
            while let Some((at, control)) =
                rest.char_indices().find(|(_, c)| c.is_control() && !matches!(c, '\n' | '\t'))
            {
                write!(self.0, "{}\\u{:04x}", &rest[..at], u32::from(control))?;
                rest = &rest[at + control.len_utf8()..];
            }
            write!(self.0, "{rest}{}", chunk.invalid().escape_ascii())?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escape_sequences_are_shown() {
        let mut out = TerminalText(Vec::new());
        out.write_all(b"\x1b]0;title\x07\r\xc2\x9b2J\x9b\t\xc3\xbc\n").unwrap();
        assert_eq!(str::from_utf8(&out.0), Ok("\\u001b]0;title\\u0007\\u000d\\u009b2J\\x9b\tü\n"));
    }
}
