//! One-way stream compression, from a bridge to another Primer broker.
//!
//! ```text
//! bridge   CONNECT, with the user property primer-compress = deflate
//! remote   the byte 0x00, which begins no packet of MQTT; then CONNACK and all further packets as usual
//! bridge   all further packets as one DEFLATE stream (RFC 1951), with a sync flush wherever it stops writing
//! ```
//! A remote that doesn't recognize the property, or is short of memory, sends CONNACK directly, and nothing is
//! compressed. The other direction is never compressed: a compressor needs 300 KB, and a remote may serve thousands of
//! bridges.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// CONNECT user property that offers compression.
pub const OFFER: (&str, &str) = ("primer-compress", "deflate");

/// Byte that a remote sends to accept the offer.
pub const ACCEPTANCE: u8 = 0;

/// Approximate memory use of an [`InflateStream`] stream in bytes: the 32 KiB window, Huffman tables and input buffer.
pub const INFLATING_BYTES: usize = 48 << 10;

/// Number of bytes compressed at a time, so that a writer sees progress on a slow link.
const PIECE_BYTES: usize = 16 << 10;
/// Maximum number of compressed bytes per byte of content. A ping that is flushed on its own needs about five.
const EXPANSION_MAX: usize = 16;

const READ_BYTES: usize = 4 << 10;

/// Compression level. Higher levels take twice as long to save a few percent.
const LEVEL: u32 = 2;

/// A stream that compresses everything written to it.
#[derive(Debug)]
pub struct DeflateStream<S> {
    stream: S,
    compressor: Compress,
    /// Compressed bytes waiting to be written to the stream.
    output: Vec<u8>,
    /// True if the compressor may have buffered data.
    needs_flush: bool,
}

impl<S: AsyncWrite + Unpin> DeflateStream<S> {
    /// Wraps `stream`, compressing all further writes.
    pub fn new(stream: S) -> Self {
        let compressor = Compress::new(Compression::new(LEVEL), false);
        Self { stream, compressor, output: Vec::new(), needs_flush: false }
    }

    fn compress(&mut self, mut input: &[u8], flush: FlushCompress) -> io::Result<()> {
        loop {
            self.output.reserve(PIECE_BYTES);
            let before = self.compressor.total_in();
            self.compressor.compress_vec(input, &mut self.output, flush)?;
            input = &input[(self.compressor.total_in() - before) as usize..];
            // If the compressor left spare capacity in the output, it has nothing more to emit.
            if input.is_empty() && self.output.len() < self.output.capacity() {
                return Ok(());
            }
        }
    }

    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.output.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.output))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => drop(self.output.drain(..count)),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for DeflateStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_drain(cx))?;
        let piece = &bytes[..bytes.len().min(PIECE_BYTES)];
        // Without a flush, the compressor would buffer several chunks, hiding progress from the writer.
        let has_more = piece.len() < bytes.len();
        self.compress(piece, if has_more { FlushCompress::Sync } else { FlushCompress::None })?;
        self.needs_flush = !has_more;
        Poll::Ready(Ok(piece.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.needs_flush) {
            self.compress(&[], FlushCompress::Sync)?;
        }
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_flush(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for DeflateStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

/// A stream that decompresses everything read from it. A read never produces more than fits in its buffer, regardless
/// of the compression ratio.
#[derive(Debug)]
pub struct InflateStream<S> {
    stream: S,
    decompressor: Decompress,
    /// Compressed bytes that have not been consumed yet.
    input: Vec<u8>,
    /// Compressed bytes in excess of what the recent output accounts for.
    excess: usize,
}

impl<S> InflateStream<S> {
    /// Wraps `stream`, decompressing all further reads.
    pub fn new(stream: S) -> Self {
        Self { stream, decompressor: Decompress::new(false), input: Vec::new(), excess: 0 }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for InflateStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, decompressor, input, excess } = &mut *self;
        // Readers treat a short read as a sign that no more data is available, so fill the buffer as far as possible.
        let filled_before = buffer.filled().len();
        while buffer.remaining() > 0 {
            let in_before = decompressor.total_in();
            let out_before = decompressor.total_out();
            let unfilled = buffer.initialize_unfilled_to(buffer.remaining().min(PIECE_BYTES));
            let status = decompressor.decompress(input, unfilled, FlushDecompress::None)?;
            let used = (decompressor.total_in() - in_before) as usize;
            let produced = (decompressor.total_out() - out_before) as usize;
            input.drain(..used);
            buffer.advance(produced);
            *excess = (*excess + used).saturating_sub(EXPANSION_MAX * produced);
            // Empty blocks cost CPU time, and packet limits never see them.
            if *excess > PIECE_BYTES {
                return Poll::Ready(Err(io::Error::other("compressed stream exceeds the overhead limit")));
            }
            if used + produced > 0 {
                continue;
            }
            if status == Status::StreamEnd {
                break;
            }
            let mut piece = [0; READ_BYTES];
            let mut piece = ReadBuf::new(&mut piece);
            match Pin::new(&mut *stream).poll_read(cx, &mut piece) {
                Poll::Ready(Ok(())) if !piece.filled().is_empty() => input.extend_from_slice(piece.filled()),
                _ if buffer.filled().len() > filled_before => break, // the next read meets the end or the error again
                other => return other,
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for InflateStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn stream_of_empty_blocks_is_rejected() {
        let empty_blocks = [0, 0, 0, 0xFF, 0xFF].repeat(10_000);
        assert!(InflateStream::new(&*empty_blocks).read(&mut [0; 9]).await.is_err());
    }

    #[tokio::test]
    async fn flush_delivers_all_bytes_through_small_pipe() {
        let (near, far) = duplex(7);
        let mut near = DeflateStream::new(near);
        let mut far = InflateStream::new(far);
        for len in [1, 100, PIECE_BYTES, PIECE_BYTES + 1, 200_000] {
            let sent: Vec<u8> = (0..len as u64).map(|at| (at.wrapping_mul(at * at) >> 9) as u8).collect();
            let mut arrived = vec![0; len];
            let writing = async { near.write_all(&sent).await.and(near.flush().await) };
            tokio::try_join!(writing, far.read_exact(&mut arrived)).unwrap();
            assert!(arrived == sent, "{len}");
        }
    }

    #[tokio::test]
    async fn invalid_deflate_data_is_rejected() {
        assert!(InflateStream::new(&[0xFF; 9][..]).read(&mut [0; 9]).await.is_err());
    }
}
