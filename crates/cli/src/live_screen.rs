//! Draws a view that fills the terminal and is updated all the time, such as that of `highwater top`.

use std::io::{self, Read as _, Write};
use std::os::fd::{AsFd, OwnedFd};

use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr};
use tokio::sync::mpsc;

/// Switches to the terminal's alternate screen, and hides the cursor.
const OPEN: &str = "\x1b[?1049h\x1b[?25l";
/// Shows the cursor, and switches back to the first screen, as it was before.
const CLOSE: &str = "\x1b[?25h\x1b[?1049l";
const TO_FIRST_LINE: &str = "\x1b[H";
/// Clears the rest of the line, and goes to the next one.
const NEXT_LINE: &str = "\x1b[K\n";
const CLEAR_REST_OF_SCREEN: &str = "\x1b[J";

/// The alternate screen of a terminal. Dropping it restores the terminal.
pub struct LiveScreen<W: Write> {
    output: W,
    /// The keyboard, with the modes that it had before. `None`: the input is not a terminal.
    keyboard: Option<(OwnedFd, Termios)>,
}

impl<W: Write> LiveScreen<W> {
    /// Opens the screen of the terminal `output`. From then on, a key that is typed at `input` is not shown, and can be
    /// read without a line end. Ctrl-C still sends a signal.
    pub fn open(input: impl AsFd, mut output: W) -> io::Result<Self> {
        let keyboard = match tcgetattr(&input) {
            Ok(original) => {
                let mut modes = original.clone();
                modes.local_modes.remove(LocalModes::ECHO | LocalModes::ICANON);
                modes.special_codes[SpecialCodeIndex::VMIN] = 1;
                modes.special_codes[SpecialCodeIndex::VTIME] = 0;
                let input = input.as_fd().try_clone_to_owned()?;
                tcsetattr(&input, OptionalActions::Now, &modes)?;
                Some((input, original))
            }
            // The input is a file or a pipe. The view works without keys.
            Err(_) => None,
        };
        let opened = output.write_all(OPEN.as_bytes()).and_then(|()| output.flush());
        let screen = Self { output, keyboard };
        opened.map(|()| screen)
    }

    /// Draws `lines` over those that were there. All of them go to the terminal in one write, so that nothing flickers.
    /// They must fit on the screen.
    pub fn draw(&mut self, lines: &[String]) -> io::Result<()> {
        let frame = format!("{TO_FIRST_LINE}{}{CLEAR_REST_OF_SCREEN}", lines.join(NEXT_LINE));
        self.output.write_all(frame.as_bytes())?;
        self.output.flush()
    }

    /// Returns the keys that are typed from now on. There are none if the input is not a terminal.
    pub fn keys(&self) -> mpsc::UnboundedReceiver<u8> {
        let (sender, keys) = mpsc::unbounded_channel();
        if self.keyboard.is_some() {
            // The thread waits for a key when the process ends, and ends with it.
            std::thread::spawn(move || {
                let mut key = [0_u8];
                while matches!(io::stdin().read(&mut key), Ok(1)) && sender.send(key[0]).is_ok() {}
            });
        }
        keys
    }
}

impl<W: Write> Drop for LiveScreen<W> {
    fn drop(&mut self) {
        // If the terminal is gone, there is nothing to restore.
        let _ = self.output.write_all(CLOSE.as_bytes()).and_then(|()| self.output.flush());
        if let Some((input, original)) = &self.keyboard {
            let _ = tcsetattr(input, OptionalActions::Flush, original);
        }
    }
}

#[cfg(test)]
mod tests {
    use rustix::fs::{Mode, OFlags};
    use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

    use super::*;

    #[test]
    fn the_terminal_is_as_before_once_the_view_ends() {
        let keyboard = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
        grantpt(&keyboard).unwrap();
        unlockpt(&keyboard).unwrap();
        let name = ptsname(&keyboard, Vec::<u8>::new()).unwrap();
        let terminal = rustix::fs::open(name, OFlags::RDWR | OFlags::NOCTTY, Mode::empty()).unwrap();
        // macOS sets PENDIN by itself when a terminal returns to canonical mode.
        let modes = || tcgetattr(&terminal).unwrap().local_modes - LocalModes::PENDIN;
        let before = modes();
        let mut output = Vec::new();
        let mut screen = LiveScreen::open(&terminal, &mut output).unwrap();
        assert!(!modes().intersects(LocalModes::ECHO | LocalModes::ICANON) && modes().contains(LocalModes::ISIG));
        screen.draw(&["a".to_owned(), "b".to_owned()]).unwrap();
        drop(screen);
        assert_eq!(modes(), before);
        let output = String::from_utf8(output).unwrap();
        assert!(output.starts_with(OPEN) && output.ends_with(CLOSE), "{output:?}");
        assert!(output.contains("\x1b[Ha\x1b[K\nb\x1b[J"), "{output:?}");
    }

    #[test]
    fn a_view_without_a_keyboard_has_no_keys() {
        let file = tempfile::tempfile().unwrap();
        let mut output = Vec::new();
        let screen = LiveScreen::open(&file, &mut output).unwrap();
        assert_eq!(screen.keys().blocking_recv(), None);
    }
}
