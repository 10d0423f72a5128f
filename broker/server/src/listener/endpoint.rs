//! The socket of a listener, with the task that accepts its connections. A reload can close the socket at once, or
//! keep the socket and replace the listener.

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
    bind::{self, Listening},
};
use crate::{
    diagnostics::model::ListenerRow,
    limits,
    transport::{
        origin::{Listener, Origin, Stream},
        socket::Socket,
    },
};

/// One opening of a socket. A closed endpoint is never opened again.
#[derive(Debug)]
pub(super) struct Endpoint {
    listener: Mutex<Arc<Listener>>,
    state: Mutex<SocketState>,
    closed: Notify,
}

#[derive(Debug)]
enum SocketState {
    /// The machine does not have the address yet. A bridge, a VPN or DHCP may add the address after the boot.
    Awaited,
    Open(Listening),
    /// Contains the former place, which the console shows while the broker stops.
    Closed(Option<String>),
}

/// An accepted stream.
enum Accepted {
    Tcp(TcpStream, SocketAddr),
    Unix { stream: UnixStream, is_of_an_operator: bool },
}

impl Endpoint {
    /// Starts to accept connections. Without a socket, the endpoint first waits for its address.
    pub(super) fn start(acceptor: &Arc<Acceptor>, listener: Arc<Listener>, socket: Option<Listening>) -> Arc<Self> {
        let state = Mutex::new(socket.map_or(SocketState::Awaited, SocketState::Open));
        let endpoint = Arc::new(Self { listener: Mutex::new(listener), state, closed: Notify::new() });
        primer::internal::system::spawn(Arc::clone(&endpoint).run(Arc::clone(acceptor)));
        endpoint
    }

    /// Returns the listener of new connections.
    pub(crate) fn listener(&self) -> Arc<Listener> {
        Arc::clone(&self.listener.lock())
    }

    pub(super) fn set_listener(&self, listener: Arc<Listener>) {
        *self.listener.lock() = listener;
    }

    /// Closes the socket, so that its address is free when the call returns. Connections stay.
    pub(super) fn close(&self) {
        let place = self.place();
        *self.state.lock() = SocketState::Closed(place);
        self.closed.notify_one();
    }

    /// Returns the bound address or path; `None` while the machine lacks the address.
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
            self.accept_all(&acceptor).await;
        };
        tokio::select! {
            biased; // a flood of connections must not put off the end
            () = self.closed.notified() => {}
            () = serving => {}
        }
    }

    /// Retries the address until the machine has it.
    async fn await_address(&self) {
        let mut told = io::ErrorKind::AddrNotAvailable;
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
                Err(error) if error.kind() == told => {}
                Err(error) => {
                    told = error.kind();
                    tracing::warn!(listener = name, address = %place, %error, "failed to bind listener; retrying");
                }
            }
        }
    }

    async fn accept_all(&self, acceptor: &Arc<Acceptor>) {
        let reserve = &acceptor.hub.reserve;
        let is_for_operators = || self.listener().options().trusts_operators;
        loop {
            let accepting = poll_fn(|cx| {
                // The spares come first, or a waiting device would take the descriptor that an operator has just freed.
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
                Err(error) if is_of_the_peer(&error) => {}
                Err(_) if is_for_operators() && reserve.close_spare_file(0) => {}
                Err(error) => {
                    // No file descriptors or memory left. Existing connections continue, and new ones wait.
                    tracing::warn!(listener = self.listener().name(), %error, "failed to accept connection");
                    sleep(limits::ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Stays pending for a closed socket, whose task ends by [`Self::closed`].
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<Accepted>> {
        let state = self.state.lock();
        let SocketState::Open(listening) = &*state else { return Poll::Pending };
        let accepted = match listening {
            Listening::Tcp(socket) => {
                let (stream, peer) = ready!(socket.poll_accept(cx))?;
                // IPv4 clients of a listener on `::` appear with their IPv4 address.
                Accepted::Tcp(stream, SocketAddr::new(peer.ip().to_canonical(), peer.port()))
            }
            Listening::Unix(socket, ..) => {
                let (stream, _) = ready!(socket.poll_accept(cx))?;
                Accepted::Unix { is_of_an_operator: listening.is_of_an_operator(&stream), stream }
            }
        };
        Poll::Ready(Ok(accepted))
    }
}

impl Accepted {
    fn enter(self, acceptor: &Arc<Acceptor>, listener: Arc<Listener>) {
        match self {
            Self::Tcp(stream, peer) => {
                if let Err(error) = stream.set_nodelay(true) {
                    tracing::debug!(%error, %peer, "failed to set TCP_NODELAY");
                }
                let origin = Origin::new(&acceptor.order, peer, listener);
                origin.arrival.note_when(|cx| stream.poll_read_ready(cx));
                enter(acceptor, Socket::new(stream), origin);
            }
            Self::Unix { stream, is_of_an_operator } => {
                let origin = Origin::of_unix(&acceptor.order, is_of_an_operator, listener);
                origin.arrival.note_when(|cx| stream.poll_read_ready(cx));
                // Boxed like TLS and WebSocket, with which it then shares the code of a connection.
                enter::<Box<dyn Stream>>(acceptor, Box::new(stream), origin);
            }
        }
    }
}

/// Returns true if the accepted connection itself caused the error. The next accept may succeed.
fn is_of_the_peer(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionReset | Interrupted)
}
