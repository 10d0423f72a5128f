//! Payload sources: a string, a file, or standard input (whole or line by line).

use std::fs;
use std::io::{self, BufRead, Read};
use std::thread;

use tokio::sync::mpsc;

use crate::{
    arguments::MessageArgs,
    failure::ClientError,
    limits::{LINES_AHEAD, PAYLOAD_BYTES_MAX},
};

/// Reads the payload of a single message.
///
/// # Errors
/// Returns an error if the payload cannot be read or is too long, or if standard input is empty.
pub(crate) fn load(message: &MessageArgs) -> Result<Vec<u8>, ClientError> {
    if let Some(path) = &message.file {
        let wrong = |why: String| ClientError::File { path: path.clone(), why };
        let file = fs::File::open(path).map_err(|error| wrong(error.to_string()))?;
        return read(file).map_err(wrong);
    }
    if message.stdin {
        let bytes = read(io::stdin().lock()).map_err(ClientError::Stdin)?;
        return Some(bytes).filter(|bytes| !bytes.is_empty()).ok_or(ClientError::EmptyStdin);
    }
    Ok(message.payload.clone().or_else(|| message.message.clone()).unwrap_or_default().into_encoded_bytes())
}

fn read(from: impl Read) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let max = u64::try_from(PAYLOAD_BYTES_MAX).unwrap_or(u64::MAX);
    from.take(max + 1).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    if bytes.len() > PAYLOAD_BYTES_MAX {
        return Err("payload exceeds the maximum message size of 268,435,455 bytes".to_owned());
    }
    Ok(bytes)
}

/// Reads standard input line by line on a dedicated thread, since reads may block. The channel closes at EOF. A final
/// line without a newline is included.
pub(crate) fn lines() -> mpsc::Receiver<Result<Vec<u8>, String>> {
    let (sender, receiver) = mpsc::channel(LINES_AHEAD);
    thread::spawn(move || {
        let mut stdin = io::stdin().lock();
        loop {
            let mut line = Vec::new();
            let max = u64::try_from(PAYLOAD_BYTES_MAX).unwrap_or(u64::MAX);
            let result = match (&mut stdin).take(max).read_until(b'\n', &mut line) {
                Ok(0) => return,
                Ok(_) => {
                    if line.last() == Some(&b'\n') {
                        line.pop();
                    }
                    Ok(line)
                }
                Err(error) => Err(error.to_string()),
            };
            let is_last = result.is_err();
            if sender.blocking_send(result).is_err() || is_last {
                return;
            }
        }
    });
    receiver
}
