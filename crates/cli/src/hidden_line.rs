//! Reads a line from a terminal without showing it, such as a password.

use std::io;
use std::os::fd::AsFd;

use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, tcgetattr, tcsetattr};

/// The longest line that Linux returns, with its end.
const LINE_BYTES_MAX: usize = 4096;

/// Reads a line that is typed at `terminal`, and does not show it. Returns the line without its end. After Ctrl-C,
/// fails with [`io::ErrorKind::Interrupted`].
///
/// The terminal shows again what is typed once this returns. Usually, Ctrl-C ends a process immediately, and the
/// terminal would stay as it is. So Ctrl-C is an end of the line here, and the caller decides what follows.
pub fn read_hidden_line(terminal: impl AsFd) -> io::Result<Vec<u8>> {
    let original = tcgetattr(&terminal)?;
    let interrupt = original.special_codes[SpecialCodeIndex::VINTR];
    let mut hidden = original.clone();
    hidden.local_modes.remove(LocalModes::ECHO | LocalModes::ISIG);
    hidden.local_modes.insert(LocalModes::ICANON);
    hidden.special_codes[SpecialCodeIndex::VEOL] = interrupt;
    tcsetattr(&terminal, OptionalActions::Flush, &hidden)?;
    let mut line = vec![0; LINE_BYTES_MAX];
    // A terminal in canonical mode returns one line at a time.
    let read = rustix::io::retry_on_intr(|| rustix::io::read(&terminal, &mut line[..]));
    tcsetattr(&terminal, OptionalActions::Flush, &original)?;
    line.truncate(read?);
    match line.last() {
        Some(&end) if end == interrupt => Err(io::ErrorKind::Interrupted.into()),
        Some(b'\n') => {
            line.pop();
            Ok(line)
        }
        // Ctrl-D ends a line without a character of its own.
        _ => Ok(line),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Write as _;
    use std::os::fd::OwnedFd;
    use std::time::{Duration, Instant};

    use rustix::fs::{Mode, OFlags};
    use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

    use super::*;

    /// Creates a pseudoterminal. Returns the side of the keyboard, and the side of the program.
    fn open_terminal() -> (File, OwnedFd) {
        let keyboard = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
        grantpt(&keyboard).unwrap();
        unlockpt(&keyboard).unwrap();
        let name = ptsname(&keyboard, Vec::<u8>::new()).unwrap();
        let program = rustix::fs::open(name, OFlags::RDWR | OFlags::NOCTTY, Mode::empty()).unwrap();
        (File::from(keyboard), program)
    }

    fn shows_input(terminal: &OwnedFd) -> bool {
        tcgetattr(terminal).unwrap().local_modes.contains(LocalModes::ECHO | LocalModes::ISIG)
    }

    /// Types `keys` once the terminal does not show them any more. Returns what was read.
    fn type_hidden(keys: &[u8]) -> io::Result<Vec<u8>> {
        let (mut keyboard, program) = open_terminal();
        assert!(shows_input(&program));
        let line = std::thread::scope(|scope| {
            let reading = scope.spawn(|| read_hidden_line(&program));
            let deadline = Instant::now() + Duration::from_secs(30);
            while shows_input(&program) && Instant::now() < deadline {
                std::thread::yield_now();
            }
            keyboard.write_all(keys).unwrap();
            reading.join().unwrap()
        });
        assert!(shows_input(&program), "the terminal shows again what is typed");
        line
    }

    #[test]
    fn ctrl_c_ends_the_reading_of_a_password_and_the_terminal_shows_input_again() {
        assert_eq!(type_hidden(b"sec\x03").unwrap_err().kind(), io::ErrorKind::Interrupted);
        assert_eq!(type_hidden(b"\x03").unwrap_err().kind(), io::ErrorKind::Interrupted);
    }

    #[test]
    fn a_hidden_line_is_returned_without_its_end_and_with_its_corrections() {
        assert_eq!(type_hidden(b" secrets\x7f \n").unwrap(), b" secret ");
        assert_eq!(type_hidden(b"\n").unwrap(), b"");
    }
}
