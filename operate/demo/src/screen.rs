//! Output and keyboard input. In a terminal, the ledger stays pinned below the status messages. Otherwise it is printed
//! periodically.

use std::{
    io::{self, IsTerminal, Read, Write},
    time::{Duration, Instant},
};

use rustix::termios::{self, LocalModes, OptionalActions, Termios};
use tokio::sync::mpsc;

/// How often the ledger is printed when there is no terminal.
const PRINT_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct DemoScreen {
    /// Original terminal settings, or `None` if there is no terminal.
    terminal: Option<Termios>,
    pub(crate) keys: mpsc::Receiver<u8>,
    /// Number of lines that the next output replaces.
    shown_lines: usize,
    printed_at: Instant,
}

impl DemoScreen {
    pub(crate) fn open() -> io::Result<Self> {
        // A background job would be suspended if it read from the terminal.
        let is_foreground = termios::tcgetpgrp(io::stdin()).is_ok_and(|group| group == rustix::process::getpgrp());
        let terminal = termios::tcgetattr(io::stdin()).ok().filter(|_| is_foreground && io::stdout().is_terminal());
        let (sender, keys) = mpsc::channel(16);
        if let Some(mut settings) = terminal.clone() {
            settings.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
            termios::tcsetattr(io::stdin(), OptionalActions::Flush, &settings)?;
            std::thread::spawn(move || read_keys(&sender));
        }
        Ok(Self { terminal, keys, shown_lines: 0, printed_at: Instant::now() })
    }

    pub(crate) const fn has_keys(&self) -> bool {
        self.terminal.is_some()
    }

    /// Prints lines that will not be overwritten.
    pub(crate) fn say(&mut self, text: &str) -> io::Result<()> {
        match std::mem::take(&mut self.shown_lines) {
            0 => writeln!(io::stdout(), "{text}"),
            // Move up to the first line of the ledger and erase from there (ECMA-48, CPL and ED).
            lines => writeln!(io::stdout(), "\x1b[{lines}F\x1b[J{text}"),
        }
    }

    /// Displays the ledger.
    pub(crate) fn show(&mut self, lines: &[String]) -> io::Result<()> {
        if self.has_keys() {
            // Disable wrapping temporarily (DECAWM), so that the line count is correct even in a narrow window.
            self.say(&format!("\n\x1b[?7l{}\x1b[?7h", lines.join("\n")))?;
            self.shown_lines = lines.len() + 1;
        } else if self.printed_at.elapsed() >= PRINT_INTERVAL {
            self.printed_at = Instant::now();
            self.say(&format!("\n{}\n", lines.join("\n")))?;
        }
        Ok(())
    }
}

impl Drop for DemoScreen {
    fn drop(&mut self) {
        if let Some(settings) = &self.terminal {
            // The terminal may be gone.
            let _ = termios::tcsetattr(io::stdin(), OptionalActions::Now, settings);
        }
    }
}

/// Forwards key presses from the terminal. Function keys and pasted text arrive as multiple bytes and are ignored.
fn read_keys(keys: &mpsc::Sender<u8>) {
    let mut bytes = [0; 256];
    while let Ok(len @ 1..) = io::stdin().read(&mut bytes) {
        if let [key] = bytes[..len].trim_ascii()
            && keys.blocking_send(*key).is_err()
        {
            return;
        }
    }
}
