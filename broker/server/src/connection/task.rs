//! The task that runs a connection from its first byte until it closes.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite};
use tracing::Instrument;

use super::Connection;

/// The future that drives a connection.
///
/// An `async` block would be larger than the [`Connection`], and tokio rounds task sizes up to a multiple of 128 bytes.
/// The opening and closing phases are boxed so an open connection uses no memory for them. For the same reason, only
/// those two phases run in the connection's span.
pub(crate) enum ConnectionTask<S> {
    /// The handshake, which resolves to `None` if there is nothing to serve.
    Opening(Pin<Box<dyn Future<Output = Option<Connection<S>>> + Send>>),
    Open(Connection<S>),
    Closing(Pin<Box<dyn Future<Output = ()> + Send>>),
    Closed,
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Future for ConnectionTask<S> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let task = self.get_mut();
        loop {
            match task {
                Self::Opening(opening) => {
                    let opened = ready!(opening.as_mut().poll(cx));
                    *task = opened.map_or(Self::Closed, Self::Open);
                }
                Self::Open(connection) => {
                    let Err(ending) = connection.drive(cx) else { return Poll::Pending };
                    if let Self::Open(connection) = std::mem::replace(task, Self::Closed) {
                        let span = connection.identity.span();
                        *task = Self::Closing(Box::pin(connection.finish(ending).instrument(span)));
                    }
                }
                Self::Closing(closing) => return closing.as_mut().poll(cx),
                Self::Closed => return Poll::Ready(()),
            }
        }
    }
}
