//! Password input: typed twice without echo at a terminal, otherwise a single line.

use std::io::{self, BufRead, IsTerminal, Read, Write};

use anyhow::{Context, bail};
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};

/// Bytes that a terminal sends for control keys.
const INTERRUPT: u8 = 0x03;
const END: u8 = 0x04;
const BACKSPACE: u8 = 0x08;
const DELETE: u8 = 0x7F;
const KILL_LINE: u8 = 0x15;

/// Reads a new password from the user.
pub(crate) fn password() -> anyhow::Result<Vec<u8>> {
    let stdin = io::stdin();
    if !stdin.is_terminal() {
        return first_line(&mut stdin.lock());
    }
    let first = unseen("Password: ")?;
    if first != unseen("Repeat password: ")? {
        bail!("passwords do not match");
    }
    Ok(first)
}

/// Returns the first line, without its line end.
fn first_line(input: &mut impl BufRead) -> anyhow::Result<Vec<u8>> {
    let mut line = Vec::new();
    input.read_until(b'\n', &mut line).context("failed to read standard input")?;
    if line.is_empty() {
        bail!("no password on standard input: expected one line");
    }
    if line.last() == Some(&b'\n') {
        line.pop();
    }
    if line.last() == Some(&b'\r') {
        line.pop();
    }
    Ok(line)
}

/// A terminal without echo that sends each key immediately. Dropping the value restores the settings. Signals are off
/// too: an interrupt would end the program and leave the terminal without echo.
struct Unseen(Termios);

impl Unseen {
    fn begin() -> anyhow::Result<Self> {
        let before = tcgetattr(io::stdin()).context("failed to read terminal settings")?;
        let mut now = before.clone();
        now.local_modes.remove(LocalModes::ECHO | LocalModes::ICANON | LocalModes::ISIG);
        tcsetattr(io::stdin(), OptionalActions::Flush, &now).context("failed to disable terminal echo")?;
        Ok(Self(before))
    }
}

impl Drop for Unseen {
    fn drop(&mut self) {
        // A destructor cannot report an error.
        let _ = tcsetattr(io::stdin(), OptionalActions::Flush, &self.0);
        eprintln!();
    }
}

fn unseen(prompt: &str) -> anyhow::Result<Vec<u8>> {
    eprint!("{prompt}");
    io::stderr().flush().context("failed to write password prompt")?;
    let _unseen = Unseen::begin()?;
    typed(io::stdin().lock().bytes())
}

/// Returns the typed line.
fn typed(keys: impl Iterator<Item = io::Result<u8>>) -> anyhow::Result<Vec<u8>> {
    let mut line = Vec::new();
    for key in keys {
        match key.context("failed to read password")? {
            b'\n' | b'\r' => return Ok(line),
            INTERRUPT | END => bail!("interrupted; nothing was changed"),
            KILL_LINE => line.clear(),
            BACKSPACE | DELETE => {
                // Removes a whole UTF-8 character: its continuation bytes and its first byte.
                while line.pop().is_some_and(|byte| byte & 0xC0 == 0x80) {}
            }
            byte => line.push(byte),
        }
    }
    bail!("terminal closed; nothing was changed")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn type_in(keys: &str) -> Result<Vec<u8>, String> {
        typed(keys.bytes().map(Ok)).map_err(|error| error.to_string())
    }

    #[test]
    fn keys_of_a_terminal_do_what_they_do_in_a_line() {
        assert_eq!(type_in("secret\nmore").unwrap(), b"secret");
        assert_eq!(type_in("sé\x7fecret\r").unwrap(), b"secret");
        assert_eq!(type_in("\x08\x7fa\x15secret\n").unwrap(), b"secret");
        assert_eq!(type_in("\n").unwrap(), b"");
        assert!(type_in("sec\x03ret\n").unwrap_err().contains("interrupted"));
        assert!(type_in("sec\x04").unwrap_err().contains("interrupted"));
        assert!(type_in("secret").unwrap_err().contains("terminal closed"));
    }

    #[test]
    fn of_other_input_the_first_line_is_the_password() {
        for (input, wanted) in
            [("secret\nmore\n", "secret"), ("secret", "secret"), ("secret\r\n", "secret"), (" a b \n", " a b ")]
        {
            assert_eq!(first_line(&mut input.as_bytes()).unwrap(), wanted.as_bytes(), "{input:?}");
        }
        assert_eq!(first_line(&mut &b"\xff\0\n"[..]).unwrap(), b"\xff\0", "any bytes");
        assert!(first_line(&mut &b""[..]).unwrap_err().to_string().contains("no password on standard input"));
    }
}
