//! Password input: entered twice without echo on a terminal, or otherwise read as a single line.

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
    let first = prompt_without_echo("Password: ")?;
    if first != prompt_without_echo("Repeat password: ")? {
        bail!("passwords do not match");
    }
    Ok(first)
}

/// Reads the first line and strips the line ending.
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

/// A guard that turns off terminal echo and line buffering, and restores the settings on drop. Signals are disabled
/// too, because an interrupt would kill the process and leave echo turned off.
struct NoEchoGuard(Termios);

impl NoEchoGuard {
    fn begin() -> anyhow::Result<Self> {
        let before = tcgetattr(io::stdin()).context("failed to read terminal settings")?;
        let mut now = before.clone();
        now.local_modes.remove(LocalModes::ECHO | LocalModes::ICANON | LocalModes::ISIG);
        tcsetattr(io::stdin(), OptionalActions::Flush, &now).context("failed to disable terminal echo")?;
        Ok(Self(before))
    }
}

impl Drop for NoEchoGuard {
    fn drop(&mut self) {
        // A destructor cannot report an error.
        let _ = tcsetattr(io::stdin(), OptionalActions::Flush, &self.0);
        eprintln!();
    }
}

fn prompt_without_echo(prompt: &str) -> anyhow::Result<Vec<u8>> {
    eprint!("{prompt}");
    io::stderr().flush().context("failed to write password prompt")?;
    let _unseen = NoEchoGuard::begin()?;
    read_typed_line(io::stdin().lock().bytes())
}

/// Assembles a line from keystrokes.
fn read_typed_line(keys: impl Iterator<Item = io::Result<u8>>) -> anyhow::Result<Vec<u8>> {
    let mut line = Vec::new();
    for key in keys {
        match key.context("failed to read password")? {
            b'\n' | b'\r' => return Ok(line),
            INTERRUPT | END => bail!("interrupted; nothing was changed"),
            KILL_LINE => line.clear(),
            BACKSPACE | DELETE => {
                // Remove a whole UTF-8 character: the continuation bytes and the leading byte.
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
        read_typed_line(keys.bytes().map(Ok)).map_err(|error| error.to_string())
    }

    #[test]
    fn terminal_control_keys_edit_or_abort_input() {
        assert_eq!(type_in("secret\nmore").unwrap(), b"secret");
        assert_eq!(type_in("sé\x7fecret\r").unwrap(), b"secret");
        assert_eq!(type_in("\x08\x7fa\x15secret\n").unwrap(), b"secret");
        assert_eq!(type_in("\n").unwrap(), b"");
        assert!(type_in("sec\x03ret\n").unwrap_err().contains("interrupted"));
        assert!(type_in("sec\x04").unwrap_err().contains("interrupted"));
        assert!(type_in("secret").unwrap_err().contains("terminal closed"));
    }

    #[test]
    fn piped_input_uses_first_line_as_password() {
        for (input, wanted) in
            [("secret\nmore\n", "secret"), ("secret", "secret"), ("secret\r\n", "secret"), (" a b \n", " a b ")]
        {
            assert_eq!(first_line(&mut input.as_bytes()).unwrap(), wanted.as_bytes(), "{input:?}");
        }
        assert_eq!(first_line(&mut &b"\xff\0\n"[..]).unwrap(), b"\xff\0", "any bytes");
        assert!(first_line(&mut &b""[..]).unwrap_err().to_string().contains("no password on standard input"));
    }
}
