//! Task of one connection to another node.

use std::{
    future::Future,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};

use primer_mesh::{
    endpoint::content::{Common, Forwarded},
    frame::Frame,
    mesh::{ConnectionId, Value},
    wire::Decoder,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{PeerStream, Shared};

/// Size of the buffers for reading and writing, in bytes.
const BUFFER_BYTES: usize = 64 << 10;

/// Reads and writes before other tasks get their turn.
const TURNS: usize = 8;

/// Connection to another node. The future ends with the connection, and returns the reason.
pub(super) struct LinkTask {
    cluster: Arc<Shared>,
    id: ConnectionId,
    peer: PeerStream,
    decoder: Decoder,
    input: Box<[u8]>,
    /// Bytes on their way, of which the first `written` are gone.
    output: Vec<u8>,
    written: usize,
}

impl LinkTask {
    pub(super) fn new(cluster: Arc<Shared>, id: ConnectionId, peer: PeerStream) -> Self {
        let input = vec![0; BUFFER_BYTES].into();
        Self { cluster, id, peer, decoder: Decoder::default(), input, output: Vec::new(), written: 0 }
    }

    /// Writes the waiting bytes. Returns `Pending` if there are none, or if the stream is full.
    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.output.len() {
            let rest = self.output.get(self.written..).unwrap_or_default();
            match ready!(Pin::new(&mut self.peer.stream).poll_write(cx, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.written += written,
            }
        }
        self.output.clear();
        self.written = 0;
        self.take_output(cx)?;
        if self.output.is_empty() {
            ready!(Pin::new(&mut self.peer.stream).poll_flush(cx))?;
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }

    /// Takes the next bytes of the link, and wakes the users who have waited for that. Resumes waiting messages.
    fn take_output(&mut self, cx: &Context<'_>) -> io::Result<()> {
        let mut guard = self.cluster.state.lock();
        let state = &mut *guard;
        let now_ms = self.cluster.clock.now_ms();
        let Some(link) = state.outflow.take(now_ms, self.id, &mut self.output, BUFFER_BYTES) else {
            return Err(io::Error::other("the connection is not used any more"));
        };
        if self.output.is_empty() {
            link.waker = Some(cx.waker().clone());
        }
        let must_resume = std::mem::take(&mut link.must_resume);
        let mut wakers = Vec::new();
        state.outflow.update(&state.mesh, &mut wakers);
        drop(guard);
        wakers.into_iter().for_each(Waker::wake);
        if must_resume {
            self.cluster.act_now(|state, now_ms| state.mesh.resume(now_ms, self.id));
        }
        Ok(())
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffer = ReadBuf::new(&mut self.input);
        ready!(Pin::new(&mut self.peer.stream).poll_read(cx, &mut buffer))?;
        let len = buffer.filled().len();
        if len == 0 {
            return Poll::Ready(Err(io::Error::other("the other node has closed the connection")));
        }
        let mut frames = Vec::new();
        let bytes = self.input.get(..len).unwrap_or_default();
        self.decoder
            .read(self.cluster.clock.now_ms(), bytes, &mut frames)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        self.handle(len, frames)?;
        Poll::Ready(Ok(()))
    }

    fn handle(&self, len: usize, frames: Vec<Frame<Value<Common>, Forwarded>>) -> io::Result<()> {
        let is_foreign =
            |frame: &Frame<_, _>| matches!(frame, Frame::Hello { origin, .. } if origin.node != self.peer.node);
        if frames.iter().any(is_foreign) {
            return Err(io::Error::other("the other node uses the identifier of a third one"));
        }
        if frames.iter().any(|frame| matches!(frame, Frame::Removed)) {
            self.cluster.is_removed.set(true);
            return Err(io::Error::other("this node was removed from the cluster"));
        }
        self.cluster.act_now(|state, now_ms| {
            state.mesh.handle_bytes(now_ms, self.id, len);
            for frame in frames {
                state.mesh.handle_frame(now_ms, self.id, frame);
            }
        });
        Ok(())
    }
}

impl Future for LinkTask {
    type Output = io::Error;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Error> {
        for _ in 0..TURNS {
            let written = self.poll_write(cx);
            if let Poll::Ready(Err(error)) = written {
                return Poll::Ready(error);
            }
            let read = self.poll_read(cx);
            if let Poll::Ready(Err(error)) = read {
                return Poll::Ready(error);
            }
            if written.is_pending() && read.is_pending() {
                return Poll::Pending;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}
