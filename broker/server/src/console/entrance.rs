//! Parts of the broker's front that a web server shares: socket, TLS, limits on guesses, and MQTT for pages.

use std::{hash::BuildHasher, io, net::SocketAddr, sync::Arc};

use primer_access::Guess;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpListener,
};

use super::{Actor, CLIENT_ID, Console};
use crate::{
    access::{Attempt, Identity, Standing},
    bans,
    front::{
        Front,
        listener::{self, Listener, Origin},
        login_throttle::LoginAttempt,
    },
    options::{Bind, ListenerOptions, TlsOptions, WebSocketOptions},
    sys::events,
    transport::{Tls, TlsError, WebSocket},
};

const NAME: &str = "http";

/// Listener of a web server.
#[derive(Debug)]
pub struct WebEntrance {
    front: Arc<Front>,
    listener: Arc<Listener>,
    address: SocketAddr,
}

impl WebEntrance {
    /// Reads the files for TLS.
    ///
    /// # Errors
    /// A file cannot be used.
    pub fn new(console: &Console, address: SocketAddr, tls: Option<TlsOptions>) -> Result<Self, TlsError> {
        let options = ListenerOptions {
            tls,
            websocket: Some(WebSocketOptions::default()),
            ..ListenerOptions::on(NAME, Bind::Tcp(address))
        };
        Ok(Self { front: Arc::clone(&console.front), listener: Arc::new(Listener::new(options)?), address })
    }

    /// Binds the address. `::` includes IPv4.
    ///
    /// # Errors
    /// The port is taken, or the machine lacks the address.
    pub fn bind(&self) -> io::Result<TcpListener> {
        listener::bind_tcp(self.address)
    }

    /// Returns the TLS configuration.
    #[must_use]
    pub fn tls(&self) -> Option<&Tls> {
        self.listener.tls()
    }

    /// Reloads changed certificates, and warns of their expiry. Never returns.
    pub async fn watch_certificates(&self) {
        listener::watch_certificates(Arc::clone(&self.front.hub), || vec![Arc::clone(&self.listener)]).await;
    }

    /// Serves MQTT on a stream after a WebSocket handshake. A page never counts as a local program.
    pub fn serve_page<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(&self, stream: S, peer: SocketAddr) {
        let origin = Origin { is_local: false, ..Origin::new(&self.front.order, peer, Arc::clone(&self.listener)) };
        listener::admit(&self.front, WebSocket::new(stream), origin);
    }

    /// Returns true if a user of the broker has the password, and is not banned. Waits after wrong passwords; the
    /// caller limits the time.
    pub async fn check_password(&self, actor: &Actor, password: &str) -> bool {
        let authenticator = Arc::clone(&self.front.hub.authenticator);
        let Actor { name, peer } = actor.clone();
        let given = password.to_owned();
        let check = move || {
            let attempt = Attempt {
                client_id: CLIENT_ID,
                username: Some(&name),
                password: Some(given.as_bytes()),
                peer,
                listener: NAME,
                is_certified: false,
                allow_anonymous: Some(false),
                is_operator: false,
            };
            authenticator.authenticate(&attempt) == Ok(Standing::Proven)
        };
        let turn = self.turn(actor, password).await;
        let permit = turn.core().await;
        let is_right = primer::system::spawn_blocking(move || {
            let _permit = permit;
            check()
        })
        .await
        .unwrap_or(false);
        self.end_turn(turn, actor, is_right);
        is_right && self.knows_user(actor)
    }

    /// Delays the answer to a checked secret by the broker's limits on guesses. The caller limits the time.
    pub async fn throttle(&self, actor: &Actor, secret: &str, is_right: bool) {
        self.end_turn(self.turn(actor, secret).await, actor, is_right);
    }

    /// Returns true if a user still exists, and neither the user nor the address is banned.
    #[must_use]
    pub fn knows_user(&self, actor: &Actor) -> bool {
        let hub = &self.front.hub;
        // The client identifier of the API stands for all its users, so no ban applies to it.
        let client_id = "".into();
        let identity = Identity { client_id, is_operator: false, allow_anonymous: Some(false), ..actor.identity() };
        hub.authenticator.may_stay(&identity) && !bans::is_banned(&hub.plane.node, &identity)
    }

    /// Returns a text that changes with the user's password in a file or in the accounts; `None` for other users.
    #[must_use]
    pub fn password_version(&self, name: &str) -> Option<String> {
        self.front.hub.authenticator.guard()?.password_version(name)
    }

    async fn turn(&self, actor: &Actor, secret: &str) -> LoginAttempt<'_> {
        let hub = &self.front.hub;
        let [user, password] = [&*actor.name, secret].map(|text| hub.hasher.hash_one(text.as_bytes()));
        self.front.login_throttle.wait(&hub.plane.clock, actor.peer.ip(), Guess { user, password }).await
    }

    fn end_turn(&self, turn: LoginAttempt<'_>, actor: &Actor, is_right: bool) {
        if is_right {
            return turn.was_right();
        }
        turn.was_wrong();
        events::turned_away(&self.front.hub, actor.peer, true, &"wrong name or password over HTTP");
    }
}
