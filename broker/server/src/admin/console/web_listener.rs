//! Parts of the broker's front that a web server shares: socket, TLS, limits on guesses, and MQTT for pages.

use std::{hash::BuildHasher, io, net::SocketAddr, sync::Arc};

use primer_access::Guess;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpListener,
};

use super::{Actor, CLIENT_ID, Console};
use crate::{
    access::{Attempt, Credential, Identity, QoS, Verification},
    accounts,
    auth::login_throttle::LoginAttempt,
    bans,
    lifecycle::events,
    listener::{Acceptor, accept},
    options::{Bind, ListenerOptions, TlsOptions, WebSocketOptions},
    session::reserve::OPERATOR_FILES,
    transport::{
        Tls, TlsError, WebSocket,
        origin::{Listener, Origin},
    },
};

const NAME: &str = "http";

/// Client identifier that no ban names. That of the API stands for all its users.
const NO_CLIENT: &str = "";

/// Listener of a web server.
#[derive(Debug)]
pub struct WebListener {
    acceptor: Arc<Acceptor>,
    listener: Arc<Listener>,
    address: SocketAddr,
}

impl WebListener {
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
        Ok(Self { acceptor: Arc::clone(&console.acceptor), listener: Arc::new(Listener::new(options)?), address })
    }

    /// Binds the address. `::` includes IPv4.
    ///
    /// # Errors
    /// The port is taken, or the machine lacks the address.
    pub fn bind(&self) -> io::Result<TcpListener> {
        crate::listener::bind::bind_tcp(self.address)
    }

    /// Frees a spare file descriptor for an HTTP connection. Returns false if none is available.
    #[must_use]
    pub fn close_spare_file(&self) -> bool {
        self.acceptor.hub.reserve.close_spare_file(OPERATOR_FILES)
    }

    /// Returns the TLS configuration.
    #[must_use]
    pub fn tls(&self) -> Option<&Tls> {
        self.listener.tls()
    }

    /// Reloads changed certificates, and warns of their expiry. Never returns.
    pub async fn watch_certificates(&self) {
        accept::watch_certificates(Arc::clone(&self.acceptor.hub), || vec![Arc::clone(&self.listener)]).await;
    }

    /// Serves MQTT on a stream after a WebSocket handshake. A page never counts as a local program.
    pub fn serve_page<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(&self, stream: S, peer: SocketAddr) {
        let origin = Origin { is_local: false, ..Origin::new(&self.acceptor.order, peer, Arc::clone(&self.listener)) };
        accept::admit(&self.acceptor, WebSocket::new(stream), origin);
    }

    /// Returns the credential of a user of the broker, if the password is right. Waits after wrong passwords; the caller
    /// limits the time.
    pub async fn check_password(&self, actor: &Actor, password: &str) -> Option<Credential> {
        let hub = Arc::clone(&self.acceptor.hub);
        let credential = self.password_credential(&actor.name);
        let identity =
            Identity { client_id: NO_CLIENT.into(), allow_anonymous: Some(false), credential, ..actor.as_user() };
        let authenticator = Arc::clone(&self.acceptor.hub.access.authenticator);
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
            authenticator.authenticate(&attempt) == Ok(Verification::Proven)
        };
        let turn = self.turn(actor, password).await;
        let permit = turn.core().await;
        let is_right = primer::internal::system::spawn_blocking(move || {
            let _permit = permit;
            check()
        })
        .await
        .unwrap_or(false);
        self.end_turn(turn, actor, is_right);
        let secret = identity.credential.secret().cloned();
        is_right.then(|| Credential::with_secret(secret, move || hub.access.revocation(&identity).is_none()))
    }

    /// Returns a credential that is valid until the user's current password is changed or removed.
    #[must_use]
    pub fn password_credential(&self, user: &str) -> Credential {
        self.acceptor.hub.access.authenticator.credential(NAME, Some(user), &[])
    }

    /// Delays the answer to a checked secret by the broker's limits on guesses. The caller limits the time.
    pub async fn throttle(&self, actor: &Actor, secret: &str, is_right: bool) {
        self.end_turn(self.turn(actor, secret).await, actor, is_right);
    }

    /// Returns false if the name or the address is banned, or if the node does not know the bans and accounts yet.
    #[must_use]
    pub fn admits(&self, actor: &Actor) -> bool {
        let hub = &self.acceptor.hub;
        let identity = Identity { client_id: NO_CLIENT.into(), ..actor.as_user() };
        !accounts::new_node::is_waiting(&hub.plane, &hub.access) && !bans::is_banned(&hub.plane.node, &identity)
    }

    /// Returns true if a user of the broker may give the commands of a handler over MQTT.
    #[must_use]
    pub fn may_command(&self, actor: &Actor, handler: &str) -> bool {
        self.acceptor.hub.access.decider.may_publish(
            &actor.as_user(),
            &format!("$CONTROL/{handler}/v1"),
            QoS::AtLeastOnce,
            false,
        )
    }

    async fn turn(&self, actor: &Actor, secret: &str) -> LoginAttempt<'_> {
        let hub = &self.acceptor.hub;
        let [user, password] = [&*actor.name, secret].map(|text| hub.hasher.hash_one(text.as_bytes()));
        self.acceptor.login_throttle.wait(&hub.plane.clock, actor.peer.ip(), Guess { user, password }).await
    }

    fn end_turn(&self, turn: LoginAttempt<'_>, actor: &Actor, is_right: bool) {
        if is_right {
            return turn.was_right();
        }
        turn.was_wrong();
        events::turned_away(
            &self.acceptor.hub.stats,
            actor.peer,
            true,
            &"invalid username or password for HTTP login".into(),
        );
    }
}
