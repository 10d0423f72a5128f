//! The task that drives one connection to another node.

use std::{
    future::Future,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};

use primer_mesh::link::{
    endpoint::{FrameError, NodeFrame, PeerLinkState},
    mesh::ConnectionId,
    wire::Decoder,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{ClusterState, PeerStream, dispatch_signals};

/// Size of the read and write buffers, in bytes.
const BUFFER_BYTES: usize = 64 << 10;

/// Number of reads and writes before yielding to other tasks.
const TURNS: usize = 8;

/// A connection to another node. The future completes when the connection closes, and returns the reason.
pub(super) struct LinkTask {
    cluster: Arc<ClusterState>,
    id: ConnectionId,
    peer: PeerStream,
    decoder: Decoder,
    input: Box<[u8]>,
    /// Outgoing bytes, of which the first `written` have been sent.
    output: Vec<u8>,
    written: usize,
}

impl LinkTask {
    pub(super) fn new(cluster: Arc<ClusterState>, id: ConnectionId, peer: PeerStream) -> Self {
        let input = vec![0; BUFFER_BYTES].into();
        Self { cluster, id, peer, decoder: Decoder::default(), input, output: Vec::new(), written: 0 }
    }

    /// Writes the pending bytes. Returns `Pending` if there are none or the stream is full.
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

    /// Takes the link's next bytes, wakes the users who were waiting for that, and resumes waiting messages.
    fn take_output(&mut self, cx: &Context<'_>) -> io::Result<()> {
        let mut endpoint = self.cluster.endpoint.lock();
        let now_ms = self.cluster.clock.now_ms();
        let state = endpoint.poll_transmit(now_ms, self.id, &mut self.output, BUFFER_BYTES, cx.waker());
        if state == PeerLinkState::Closed {
            return Err(io::Error::other("connection is no longer needed"));
        }
        let mut wakers = Vec::new();
        dispatch_signals(&mut endpoint, &mut wakers);
        drop(endpoint);
        wakers.into_iter().for_each(Waker::wake);
        if state == PeerLinkState::MustResume {
            let _alone = self.cluster.delivering.write(); // a flush may have waited too
            self.cluster.act_now(|endpoint, now_ms| endpoint.mesh.resume(now_ms, self.id));
        }
        Ok(())
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffer = ReadBuf::new(&mut self.input);
        ready!(Pin::new(&mut self.peer.stream).poll_read(cx, &mut buffer))?;
        let len = buffer.filled().len();
        if len == 0 {
            return Poll::Ready(Err(io::Error::other("connection closed by peer")));
        }
        let mut frames = Vec::new();
        let bytes = self.input.get(..len).unwrap_or_default();
        self.decoder
            .read(self.cluster.clock.now_ms(), bytes, &mut frames)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        self.handle(len, frames)?;
        Poll::Ready(Ok(()))
    }

    fn handle(&self, len: usize, frames: Vec<NodeFrame>) -> io::Result<()> {
        if let Err(why) = FrameError::check(self.peer.node, &frames) {
            if why == FrameError::Removed {
                self.cluster.is_removed.set(true);
            }
            return Err(io::Error::other(why));
        }
        let changes_path = frames.iter().any(NodeFrame::changes_path);
        let _alone = changes_path.then(|| self.cluster.delivering.write());
        let _shared = (!changes_path).then(|| self.cluster.delivering.read());
        self.cluster.act_now(|endpoint, now_ms| endpoint.handle_frames(now_ms, self.id, len, frames));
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
