//! Lingering close, which ensures that the client receives the last packet.

use tokio::io::{AsyncRead, AsyncReadExt};

use crate::limits::LINGER_BYTES_MAX;

/// Reads and discards bytes until the client closes the connection. Closing with unread bytes would send a TCP reset,
/// which can discard the last packet before the client reads it.
pub(crate) async fn drain<S: AsyncRead + Unpin + ?Sized>(stream: &mut S) -> std::io::Result<()> {
    let mut sink = vec![0; 4096]; // an array would be in the future of each handshake
    let mut left = LINGER_BYTES_MAX;
    while left > 0 {
        match stream.read(&mut sink).await? {
            0 => break,
            n => left = left.saturating_sub(n),
        }
    }
    Ok(())
}
