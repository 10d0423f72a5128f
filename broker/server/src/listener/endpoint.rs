//! A listener's socket and its accept task. A reload can either close the socket immediately, or keep it and replace
//! the listener.

use std::{
    future::poll_fn,
    io,
    net::SocketAddr,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    net::{TcpStream, UnixStream},
    sync::Notify,
    time::sleep,
};

use super::{
    Acceptor,
    accept::enter,
    bind::{self, ListeningSocket},
};
use crate::{
    diagnostics::model::ListenerRow,
    limits,
    transport::{
        origin::{AsyncStream, ConnectionOrigin, ListenerContext},
        socket::Socket,
    },
};

/// A single lifetime of a socket. A closed endpoint is never reopened.
#[derive(Debug)]
pub(super) struct BoundEndpoint {
    listener: Mutex<Arc<ListenerContext>>,
    state: Mutex<SocketState>,
    closed: Notify,
}

#[derive(Debug)]
enum SocketState {
    /// The machine doesn't have the address yet. A network bridge, VPN or DHCP may add it after boot.
    Awaited,
    Open(ListeningSocket),
    /// Holds the former address, which the console shows during shutdown.
    Closed(Option<String>),
}

enum AcceptedStream {
    Tcp(TcpStream, SocketAddr),
    Unix { stream: UnixStream, is_from_operator: bool },
}

impl BoundEndpoint {
    /// Starts accepting connections. If there is no socket, first waits for the address to become available.
    pub(super) fn start(
        acceptor: &Arc<Acceptor>,
        listener: Arc<ListenerContext>,
        socket: Option<ListeningSocket>,
    ) -> Arc<Self> {
        let state = Mutex::new(socket.map_or(SocketState::Awaited, SocketState::Open));
        let endpoint = Arc::new(Self { listener: Mutex::new(listener), state, closed: Notify::new() });
        primer::frontend::system::spawn(Arc::clone(&endpoint).run(Arc::clone(acceptor)));
        endpoint
    }

    /// Returns the listener that handles new connections.
    pub(crate) fn listener(&self) -> Arc<ListenerContext> {
        Arc::clone(&self.listener.lock())
    }

    pub(super) fn set_listener(&self, listener: Arc<ListenerContext>) {
        *self.listener.lock() = listener;
    }

    /// Closes the socket, so its address is free when this returns. Existing connections stay open.
    pub(super) fn close(&self) {
        let place = self.place();
        *self.state.lock() = SocketState::Closed(place);
        self.closed.notify_one();
    }

    /// Returns the bound address or path, or `None` while the address is unavailable.
    pub(crate) fn place(&self) -> Option<String> {
        match &*self.state.lock() {
            SocketState::Awaited => None,
            SocketState::Open(listening) => Some(listening.place()),
            SocketState::Closed(place) => place.clone(),
        }
    }

    /// Returns the address of an open TCP socket.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        if let SocketState::Open(listening) = &*self.state.lock() { listening.address() } else { None }
    }

    pub(crate) fn row(&self) -> ListenerRow {
        self.listener().row(self.place())
    }

    async fn run(self: Arc<Self>, acceptor: Arc<Acceptor>) {
        let serving = async {
            self.await_address().await;
            self.accept_loop(&acceptor).await;
        };
        tokio::select! {
            biased; // a flood of connections must not put off the end
            () = self.closed.notified() => {}
            () = serving => {}
        }
    }

    /// Retries binding until the address becomes available.
    async fn await_address(&self) {
        let mut last_logged = io::ErrorKind::AddrNotAvailable;
        while self.place().is_none() {
            sleep(limits::ADDRESS_RETRY).await;
            let listener = self.listener();
            let name = listener.name();
            let place = &listener.options().bind;
            let mut state = self.state.lock();
            if !matches!(*state, SocketState::Awaited) {
                return;
            }
            match bind::bind(place, None) {
                Ok(Some(listening)) => {
                    let place = listening.place();
                    tracing::info!(listener = name, address = %place, "address is now available; listener started");
                    *state = SocketState::Open(listening);
                }
                Ok(None) => {}
                Err(error) if error.kind() == last_logged => {}
                Err(error) => {
                    last_logged = error.kind();
                    tracing::warn!(listener = name, address = %place, %error, "failed to bind listener; retrying");
                }
            }
        }
    }

    async fn accept_loop(&self, acceptor: &Arc<Acceptor>) {
        let reserve = &acceptor.hub.reserve;
        let is_for_operators = || self.listener().options().trusts_operators;
        loop {
            let accepting = poll_fn(|cx| {
                // Refill the spares first, or a waiting device would take the descriptor that an operator just freed.
                if !is_for_operators() {
                    reserve.refill_spare_files();
                }
                self.poll_accept(cx)
            });
            match accepting.await {
                Ok(accepted) => {
                    let wait_ms = acceptor.accept_rate.lock().spend(1, acceptor.hub.plane.clock.now_ms());
                    accepted.enter(acceptor, self.listener());
                    if wait_ms > 0 {
                        sleep(Duration::from_millis(wait_ms)).await; // further connections wait in the kernel's queue
                    }
                }
                Err(error) if is_connection_error(&error) => {}
                Err(_) if is_for_operators() && reserve.close_spare_file(0) => {}
                Err(error) => {
                    // No file descriptors or memory left. Existing connections continue, and new ones wait.
                    tracing::warn!(listener = self.listener().name(), %error, "failed to accept connection");
                    sleep(limits::ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Stays pending for a closed socket. Its task is ended through [`Self::closed`].
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<AcceptedStream>> {
        let state = self.state.lock();
        let SocketState::Open(listening) = &*state else { return Poll::Pending };
        let accepted = match listening {
            ListeningSocket::Tcp(socket) => {
                let (stream, peer) = ready!(socket.poll_accept(cx))?;
                // IPv4 clients of a listener on `::` appear with their IPv4 address.
                AcceptedStream::Tcp(stream, SocketAddr::new(peer.ip().to_canonical(), peer.port()))
            }
            ListeningSocket::Unix(socket, ..) => {
                let (stream, _) = ready!(socket.poll_accept(cx))?;
                AcceptedStream::Unix { is_from_operator: listening.is_from_operator(&stream), stream }
            }
        };
        Poll::Ready(Ok(accepted))
    }
}

impl AcceptedStream {
    fn enter(self, acceptor: &Arc<Acceptor>, listener: Arc<ListenerContext>) {
        match self {
            Self::Tcp(stream, peer) => {
                if let Err(error) = stream.set_nodelay(true) {
                    tracing::debug!(%error, %peer, "failed to set TCP_NODELAY");
                }
                let origin = ConnectionOrigin::new(&acceptor.order, peer, listener);
                origin.arrival.record_when_readable(|cx| stream.poll_read_ready(cx));
                enter(acceptor, Socket::new(stream), origin);
            }
            Self::Unix { stream, is_from_operator } => {
                let origin = ConnectionOrigin::from_unix_socket(&acceptor.order, is_from_operator, listener);
                origin.arrival.record_when_readable(|cx| stream.poll_read_ready(cx));
                // Boxed like TLS and WebSocket streams, so they all share one instantiation of the connection code.
                enter::<Box<dyn AsyncStream>>(acceptor, Box::new(stream), origin);
            }
        }
    }
}

/// Returns true if the error is specific to the connection being accepted, so the next accept may succeed.
fn is_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionReset | Interrupted)
}
