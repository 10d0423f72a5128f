//! Writes messages and `-d` debug lines to standard output.

use std::io::{self, IsTerminal, Write};

use jiff::Timestamp;
use primer_diagnostic::escape;
use primer_mqtt::client::ClientMessage;

use crate::{arguments::OutputArgs, failure::ClientError};

/// Prints a message. Returns false if the reader has closed the pipe.
///
/// # Errors
/// Returns an error if writing to standard output fails for any other reason, such as a full disk.
pub(crate) fn print(output: &OutputArgs, message: &ClientMessage) -> Result<bool, ClientError> {
    let mut out = Vec::with_capacity(message.payload.len() + 64);
    match &output.format {
        Some(format) => format.print(message, Timestamp::now(), &mut out),
        None if output.verbose => out.extend([message.topic.as_bytes(), &message.payload].join(&b' ')),
        None => out.extend_from_slice(&message.payload),
    }
    if !output.no_eol {
        out.push(b'\n');
    }
    match write(&out) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(ClientError::Output(error)),
        written => Ok(written.is_ok()),
    }
}

/// Prints `-d` debug lines. Write errors are ignored here, since they recur when the next message is printed.
pub(crate) fn print_lines(lines: &[String]) {
    for line in lines {
        let _ = write(format!("{line}\n").as_bytes());
    }
}

/// Escapes control characters for a terminal. Pipes and files get the exact bytes.
fn write(bytes: &[u8]) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    if stdout.is_terminal() {
        stdout.write_all(escape::multiline(bytes).as_bytes())?;
    } else {
        stdout.write_all(bytes)?;
    }
    stdout.flush()
}
