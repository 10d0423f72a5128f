//! Output and keys. In a terminal, the ledger stays below the news. Elsewhere it is printed from time to time.

use std::{
    io::{self, IsTerminal, Read, Write},
    time::{Duration, Instant},
};

use rustix::termios::{self, LocalModes, OptionalActions, Termios};
use tokio::sync::mpsc;

/// Time between two ledgers without a terminal.
const PRINT_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct Screen {
    /// Settings of the terminal from before; `None` without a terminal.
    terminal: Option<Termios>,
    pub(crate) keys: mpsc::Receiver<u8>,
    /// Number of lines that the next output replaces.
    shown_lines: usize,
    printed_at: Instant,
}

impl Screen {
    pub(crate) fn open() -> io::Result<Self> {
        // A job in the background would be stopped for reading keys.
        let is_in_front = termios::tcgetpgrp(io::stdin()).is_ok_and(|group| group == rustix::process::getpgrp());
        let terminal = termios::tcgetattr(io::stdin()).ok().filter(|_| is_in_front && io::stdout().is_terminal());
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

    /// Prints lines that stay.
    pub(crate) fn say(&mut self, text: &str) -> io::Result<()> {
        match std::mem::take(&mut self.shown_lines) {
            0 => writeln!(io::stdout(), "{text}"),
            // Up to the first line of the ledger, and erase from there (ECMA-48, CPL and ED).
            lines => writeln!(io::stdout(), "\x1b[{lines}F\x1b[J{text}"),
        }
    }

    /// Shows the lines of the ledger.
    pub(crate) fn show(&mut self, lines: &[String]) -> io::Result<()> {
        if self.has_keys() {
            // Wrapping is off meanwhile (DECAWM), so that the number of lines is known in a narrow window too.
            self.say(&format!("\n\x1b[?7l{}\x1b[?7h", lines.join("\n")))?;
            self.shown_lines = lines.len() + 1;
        } else if self.printed_at.elapsed() >= PRINT_INTERVAL {
            self.printed_at = Instant::now();
            self.say(&format!("\n{}\n", lines.join("\n")))?;
        }
        Ok(())
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        if let Some(settings) = &self.terminal {
            // The terminal may be gone.
            let _ = termios::tcsetattr(io::stdin(), OptionalActions::Now, settings);
        }
    }
}

/// Passes on the keys of the terminal. A function key or a paste comes as several bytes, and is ignored.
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
