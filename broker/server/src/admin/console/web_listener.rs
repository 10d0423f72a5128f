//! The parts of the broker's listener stack that a web server shares: the socket, TLS, login throttling, and MQTT for
//! web pages.

use std::{hash::BuildHasher, io, net::SocketAddr, sync::Arc};

use primer_access::HashedCredentials;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpListener,
};

use super::{Actor, CLIENT_ID, Console};
use crate::{
    access::{AuthRequest, Credential, Identity, QoS, Verification},
    accounts,
    auth::login_throttle::LoginAttempt,
    bans,
    lifecycle::events,
    listener::{Acceptor, accept},
    options::{Bind, ListenerOptions, TlsOptions, WebSocketOptions},
    session::reserve_state::OPERATOR_FILES,
    transport::{
        ListenerTls, TlsError, WebSocket,
        origin::{ConnectionOrigin, ListenerContext},
    },
};

const NAME: &str = "http";

/// A client ID that no ban can match. The API's own client ID is shared by all its users.
const NO_CLIENT: &str = "";

/// A web server's listener.
#[derive(Debug)]
pub struct WebListener {
    acceptor: Arc<Acceptor>,
    listener: Arc<ListenerContext>,
    address: SocketAddr,
}

impl WebListener {
    /// Creates a listener and loads its TLS files.
    ///
    /// # Errors
    /// Returns an error if a file cannot be loaded.
    pub fn new(console: &Console, address: SocketAddr, tls: Option<TlsOptions>) -> Result<Self, TlsError> {
        let options = ListenerOptions {
            tls,
            websocket: Some(WebSocketOptions::default()),
            ..ListenerOptions::on(NAME, Bind::Tcp(address))
        };
        Ok(Self {
            acceptor: Arc::clone(&console.acceptor),
            listener: Arc::new(ListenerContext::new(options)?),
            address,
        })
    }

    /// Binds the address. `::` includes IPv4.
    ///
    /// # Errors
    /// Returns an error if the port is in use or the address doesn't belong to this machine.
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
    pub fn tls(&self) -> Option<&ListenerTls> {
        self.listener.tls()
    }

    /// Reloads certificates when they change, and warns when they are about to expire. Never returns.
    pub async fn watch_certificates(&self) {
        accept::watch_certificates(Arc::clone(&self.acceptor.hub), || vec![Arc::clone(&self.listener)]).await;
    }

    /// Serves MQTT on a stream after a WebSocket handshake. A web page never counts as a local program.
    pub fn serve_websocket<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(&self, stream: S, peer: SocketAddr) {
        let origin = ConnectionOrigin {
            is_local: false,
            ..ConnectionOrigin::new(&self.acceptor.order, peer, Arc::clone(&self.listener))
        };
        accept::admit(&self.acceptor, WebSocket::new(stream), origin);
    }

    /// Returns a broker user's credential if the password is correct. Waits after failed attempts; the caller must
    /// apply a timeout.
    pub async fn check_password(&self, actor: &Actor, password: &str) -> Option<Credential> {
        let hub = Arc::clone(&self.acceptor.hub);
        let credential = self.password_credential(&actor.name);
        let identity =
            Identity { client_id: NO_CLIENT.into(), allow_anonymous: Some(false), credential, ..actor.as_user() };
        let authenticator = Arc::clone(&self.acceptor.hub.access.authenticator);
        let Actor { name, peer } = actor.clone();
        let given = password.to_owned();
        let check = move || {
            let attempt = AuthRequest {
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
        let is_valid = primer::frontend::system::spawn_blocking(move || {
            let _permit = permit;
            check()
        })
        .await
        .unwrap_or(false);
        self.finish_login_attempt(turn, actor, is_valid);
        let secret = identity.credential.secret().cloned();
        is_valid.then(|| Credential::with_secret(secret, move || hub.access.revocation(&identity).is_none()))
    }

    /// Returns a credential that is valid until the user's current password is changed or removed.
    #[must_use]
    pub fn password_credential(&self, user: &str) -> Credential {
        self.acceptor.hub.access.authenticator.credential(NAME, Some(user), &[])
    }

    /// Applies the broker's login throttling to a secret that has already been checked. The caller must apply a
    /// timeout.
    pub async fn throttle(&self, actor: &Actor, secret: &str, is_valid: bool) {
        self.finish_login_attempt(self.turn(actor, secret).await, actor, is_valid);
    }

    /// Returns false if the name or address is banned, or if the node has not yet received the bans and accounts.
    #[must_use]
    pub fn admits(&self, actor: &Actor) -> bool {
        let hub = &self.acceptor.hub;
        let identity = Identity { client_id: NO_CLIENT.into(), ..actor.as_user() };
        !accounts::new_node::is_waiting(&hub.plane, &hub.access) && !bans::is_banned(&hub.plane.node, &identity)
    }

    /// Returns true if a broker user may send a handler's commands over MQTT.
    #[must_use]
    pub fn may_issue_commands(&self, actor: &Actor, handler: &str) -> bool {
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
        self.acceptor.login_throttle.wait(&hub.plane.clock, actor.peer.ip(), HashedCredentials { user, password }).await
    }

    fn finish_login_attempt(&self, turn: LoginAttempt<'_>, actor: &Actor, is_valid: bool) {
        if is_valid {
            return turn.record_success();
        }
        turn.record_failure();
        events::log_rejected_connection(
            &self.acceptor.hub.stats,
            actor.peer,
            true,
            &"invalid username or password for HTTP login".into(),
        );
    }
}
