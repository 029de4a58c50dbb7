//! Asks people for passwords and confirmations. Scripts give passwords by a file, the environment or
//! standard input.
//!
//! **Invariant**: no flag has a password as its value, because all users of a machine can see the command lines of its
//! processes.

use std::env::VarError;
use std::fs::File;
use std::io::{self, IsTerminal as _, Read};
use std::path::Path;

use console::Term;
use rustix::process::{Signal, kill_current_process_group};

use crate::failure::{Failure, Outcome};
use crate::hidden_line::read_hidden_line;

const VARIABLE: &str = "HIGHWATER_PASSWORD";

/// Returns the password with which `user` authenticates to run a command. If [`saved_password`] finds none, the user is
/// asked for it.
pub fn own_password(user: &str, file: Option<&Path>, variable: Option<&str>) -> Outcome<String> {
    match saved_password(file, variable)? {
        Some(password) => Ok(password),
        None if has_terminal() => ask(&format!("Password of {user}: ")),
        None => Err(Failure::usage(format!(
            "the password of user {user} is missing: set {}, or use --password-file",
            variable.unwrap_or(VARIABLE)
        ))),
    }
}

/// Returns the password in the file or, if none is named, in the environment variable. The variable is
/// `HIGHWATER_PASSWORD`, if no other one is named. Returns `None` if it is not set.
pub fn saved_password(file: Option<&Path>, variable: Option<&str>) -> Outcome<Option<String>> {
    if let Some(file) = file {
        return read_file(file).map(Some);
    }
    let variable = variable.unwrap_or(VARIABLE);
    match std::env::var(variable) {
        Ok(password) => Ok(Some(password)),
        Err(VarError::NotUnicode(_)) => Err(Failure::usage(format!("{variable} is not valid UTF-8"))),
        Err(VarError::NotPresent) => Ok(None),
    }
}

/// Returns a new password for `user`. It is in the first line of the file or, if none is named, of standard input. At a
/// terminal, it has to be typed twice.
pub fn new_password(user: &str, file: Option<&Path>) -> Outcome<String> {
    if let Some(file) = file {
        return read_file(file);
    }
    if !has_terminal() {
        return first_line(io::stdin(), "standard input");
    }
    let password = ask(&format!("New password of {user}: "))?;
    if ask("Confirm password: ")? == password {
        return Ok(password);
    }
    Err(Failure::usage("passwords do not match; nothing was changed"))
}

/// Asks whether to go on. Fails if the answer is not yes, or if nobody can be asked.
pub fn confirm(warning: &str) -> Outcome {
    if !has_terminal() {
        return Err(Failure::usage(format!("{warning} Confirm with --yes")));
    }
    let terminal = Term::stderr();
    terminal.write_str(&format!("{warning} Continue? [y/N] "))?;
    let response = terminal.read_line()?;
    match response.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::failed("not confirmed; nothing was changed")),
    }
}

/// Returns whether somebody can be asked: both the question and the answer go through a terminal.
fn has_terminal() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Asks for a password, and does not show what is typed.
fn ask(question: &str) -> Outcome<String> {
    let terminal = Term::stderr();
    terminal.write_str(question)?;
    let typed = read_hidden_line(io::stdin());
    terminal.write_line("")?;
    let password = match typed {
        Err(error) if error.kind() == io::ErrorKind::Interrupted => {
            // Ctrl-C at a terminal also ends the script that runs this command. If the signal can't be sent, or does
            // not end this process, the command fails.
            let _ = kill_current_process_group(Signal::INT);
            return Err(Failure::failed("interrupted"));
        }
        typed => typed?,
    };
    match String::from_utf8(password) {
        Ok(password) if !password.is_empty() => Ok(password),
        Ok(_) => Err(Failure::usage("no password was entered")),
        Err(_) => Err(Failure::usage("the password is not valid UTF-8")),
    }
}

fn read_file(file: &Path) -> Outcome<String> {
    let name = file.display().to_string();
    let opened =
        File::open(file).map_err(|error| Failure::usage(format!("can't read the password in {name}: {error}")));
    first_line(opened?, &name)
}

/// Returns the first line, without its end. Spaces belong to a password.
fn first_line(source: impl Read + Send, name: &str) -> Outcome<String> {
    let read = highwater_text_file::first_line(source);
    let password = read.map_err(|error| Failure::usage(format!("can't read the password in {name}: {error}")))?;
    if password.is_empty() {
        return Err(Failure::usage(format!("the first line of {name} must be the password, and it is empty")));
    }
    Ok(password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_the_first_line_with_its_spaces() {
        let read = |text: &str| first_line(text.as_bytes(), "it").ok();
        for text in [" a b ", " a b \n", " a b \r\nmore\n", "\u{feff} a b \r\n"] {
            assert_eq!(read(text).as_deref(), Some(" a b "), "{text:?}");
        }
        assert_eq!(read(""), None);
        assert_eq!(read("\nsecret\n"), None);
    }
}
