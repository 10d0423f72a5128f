//! Access control: an [`Authenticator`] verifies who a client is, and an [`Authorizer`] determines which topics it may
//! use.
//!
//! [`AccessGuard`] implements both, using a password file and an ACL file. [`AnonymousAuthenticator`], [`StaticUsers`]
//! and [`OpenAuthorizer`] need no files.

mod authority;
mod credential;
mod guard;

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    sync::Arc,
};

use primer::Node;
use primer_access::device_secret::looks_like_secret;
use primer_core::{address::Address, shares::TenantId};
use tracing::{Span, field::Empty};

pub(crate) use self::guard::{Fingerprints, Realm};
pub use self::{
    authority::{AuthDecision, Authority, Denial, PendingDecision},
    credential::{Credential, SecretRef},
    guard::{AccessError, AccessFileCounts, AccessFiles, AccessGuard, AccessOptions},
};

/// Name of the replicated table that holds the users and ACL rules.
pub(crate) const ACCOUNTS_TABLE: &str = "access";
use crate::limits::cut;
pub use primer_access::{Grant, Issuer, ReadCoverage};
pub use primer_core::scope::Scope;
pub use primer_mqtt::{ReasonCode, auth::scram::Credentials, codec::packet::QoS};

/// Prefix of the client ID that a bridge publishes under.
pub(crate) const BRIDGE_PREFIX: &str = "$bridge/";

/// Creates the span for a connection whose client is not known yet. It uses the error level so that it is enabled at
/// every log level, and has no parent so that it replaces another connection's span instead of nesting in it.
pub(crate) fn connection_span(peer: SocketAddr) -> Span {
    tracing::error_span!(parent: None, "connection", %peer, client = Empty, user = Empty)
}

/// A client's identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// Client identifier.
    pub client_id: Arc<str>,
    /// User name, if any.
    pub username: Option<Arc<str>>,
    /// The client's network address.
    pub peer: SocketAddr,
    /// Whether the user name has been verified.
    pub verification: Verification,
    /// True if the client is a program on this machine. False for web pages in a local browser, and for clients behind
    /// a proxy that does not report their address.
    pub is_local: bool,
    /// True if the user name comes from a verified client certificate.
    pub is_certified: bool,
    /// The listener's setting for anonymous clients, if any.
    pub allow_anonymous: Option<bool>,
    /// True if the client runs as root or as the broker's own user, sent no user name, and uses a listener with
    /// [`trusts_operators`](crate::options::ListenerOptions::trusts_operators). Such a client may do everything that
    /// any client may do.
    pub is_operator: bool,
    /// Groups and permissions, if the client was admitted by an [`Authority`].
    pub grant: Option<Arc<Grant>>,
    /// The secret that the client logged in with.
    pub credential: Credential,
}

impl Identity {
    /// Returns the identity of a client on another machine. Its user name, if any, is treated as verified.
    #[must_use]
    pub fn remote(client_id: Arc<str>, username: Option<Arc<str>>, peer: SocketAddr) -> Self {
        Self {
            client_id,
            verification: if username.is_some() { Verification::Proven } else { Verification::Claimed },
            username,
            peer,
            is_local: false,
            is_certified: false,
            allow_anonymous: None,
            is_operator: false,
            grant: None,
            credential: Credential::default(),
        }
    }

    /// Creates the span for log lines about this client's connection.
    ///
    /// A live span takes several hundred bytes, so an established connection does not keep one. Create it only around
    /// code that logs, and never for each message.
    pub(crate) fn span(&self) -> Span {
        let span = connection_span(self.peer);
        self.record_in(&span);
        span
    }

    /// Records the client ID and the username in a [`connection_span`]. Call this at most once for each span.
    pub(crate) fn record_in(&self, span: &Span) {
        span.record("client", cut(without_secret(&self.client_id)));
        if let Some(username) = &self.username {
            span.record("user", cut(without_secret(username)));
        }
    }

    /// Returns the size in bytes of the names and the grant.
    pub(crate) fn bytes(&self) -> usize {
        self.names_len() + self.grant.as_deref().map_or(0, Grant::bytes)
    }

    /// Returns true for one of this broker's own bridges. A client can choose the same names, but unlike a bridge, it
    /// has a real address.
    pub(crate) fn is_bridge(&self) -> bool {
        let has_names = self.client_id.starts_with(BRIDGE_PREFIX) && self.proven() == self.client_id.get(1..);
        has_names && self.peer.ip().is_unspecified()
    }

    /// Returns true for a device without credentials, which may do nothing but request them.
    #[must_use]
    pub fn is_provisioning(&self) -> bool {
        self.grant.as_deref().is_some_and(Grant::is_provisioning_grant)
    }

    /// Returns true if the grant has expired by `unix_ms`, in milliseconds since the Unix epoch.
    pub(crate) fn is_expired(&self, unix_ms: u64) -> bool {
        self.grant.as_ref().is_some_and(|grant| grant.is_expired(unix_ms))
    }

    /// Returns true if neither identity has a grant, or if both grants confer the same permissions.
    pub(crate) fn has_same_grant(&self, other: &Self) -> bool {
        match (&self.grant, &other.grant) {
            (Some(own), Some(other)) => own.has_same_permissions(other),
            (own, other) => own.is_none() && other.is_none(),
        }
    }

    /// Returns the total length in bytes of the client-chosen names.
    pub(crate) fn names_len(&self) -> usize {
        self.client_id.len() + self.username.as_deref().map_or(0, str::len)
    }

    /// Returns the tenant that is charged for the client's use of shared capacity.
    #[must_use]
    pub fn tenant(&self) -> TenantId {
        TenantId::for_user(self.proven())
    }

    /// Returns the user name if it has been verified.
    #[must_use]
    pub fn proven(&self) -> Option<&str> {
        self.username.as_deref().filter(|_| self.verification == Verification::Proven)
    }
}

/// Whether a user name has been verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verification {
    /// Verified by a password or a certificate.
    Proven,
    /// Claimed by the client, but not verified.
    Claimed,
}

/// Prefix of the CLI's client IDs. A node that is turning devices away still admits such a client, subject to the same
/// users and rules.
pub const COMMAND_LINE_PREFIX: &str = "primer-cli-";

/// Returns true if the client ID was generated by the broker or the CLI.
#[must_use]
pub fn is_assigned(client_id: &str) -> bool {
    client_id.starts_with(COMMAND_LINE_PREFIX)
        || client_id.strip_prefix("auto-").is_some_and(|rest| rest.len() == 2 * crate::limits::ASSIGNED_ID_BYTES)
}

/// Returns true for loopback addresses, including IPv4-mapped ones such as ::ffff:127.0.0.1.
pub(crate) fn is_loopback(peer: SocketAddr) -> bool {
    peer.ip().to_canonical().is_loopback()
}

/// A login attempt: the contents of a CONNECT packet and where it came from.
#[derive(Debug, Clone, Copy)]
pub struct AuthRequest<'a> {
    /// Client identifier, assigned by the server if the client sent none.
    pub client_id: &'a str,
    /// User name from CONNECT or from the client certificate.
    pub username: Option<&'a str>,
    /// Password from CONNECT.
    pub password: Option<&'a [u8]>,
    /// The client's network address.
    pub peer: SocketAddr,
    /// Name of the listener.
    pub listener: &'a str,
    /// True if the user name comes from a verified client certificate, in which case no password is required.
    pub is_certified: bool,
    /// The listener's setting for anonymous clients, if any.
    pub allow_anonymous: Option<bool>,
    /// True if the client runs as root or as the broker's own user, on a listener that trusts operators.
    pub is_operator: bool,
}

/// Verifies the identity of clients.
pub trait Authenticator: Send + Sync + 'static {
    /// Admits a client and returns whether its user name is verified, or rejects it with a CONNACK reason code.
    ///
    /// # Errors
    /// Returns 0x86 for a wrong user name or password, and 0x87 for a client that is not allowed to connect.
    fn authenticate(&self, attempt: &AuthRequest<'_>) -> Result<Verification, ReasonCode>;

    /// Consults the [authorities](Authority) about a client. Return `None`, or yield `NotMine(None)`, to leave the
    /// decision to [`authenticate`](Self::authenticate). The [`Authorizer`] must enforce the grant, as [`AccessGuard`]
    /// does.
    fn consult<'a>(&'a self, _: &'a Node, _: &'a AuthRequest<'a>) -> Option<PendingDecision<'a>> {
        None
    }

    /// Returns the credential to attach to a login if it succeeds. This is called before the password is checked, so
    /// that a change during the check also ends the login.
    fn credential(&self, _listener: &str, _username: Option<&str>, _password: &[u8]) -> Credential {
        Credential::default()
    }

    /// Returns true if a listener has its own users and rules. Its clients then get a grant with the listener's name as
    /// the [`realm`](Grant::realm), which stays with their sessions and wills.
    fn is_realm(&self, _listener: &str) -> bool {
        false
    }

    /// Returns true if an admitted client may stay connected. Called for all connected clients after
    /// [`Broker::access_changed`](crate::Broker::access_changed); if false, the client is disconnected with 0x87.
    fn may_stay(&self, _: &Identity) -> bool {
        true
    }

    /// Returns true if `newcomer` may take over the session of `owner`, which has the same client identifier.
    /// Otherwise, `newcomer` is rejected (0x85).
    ///
    /// By default, a session belongs to its user for as long as that user exists. Other users can neither close its
    /// connection nor receive its messages. A session without a verified user name is open to any client. A client
    /// identifier that equals a user name belongs to that user, so that nobody can block it by connecting first.
    fn may_take_over(&self, owner: &Identity, newcomer: &Identity) -> bool {
        owns_session(owner, newcomer) || !self.may_stay(owner)
    }

    /// Returns true if a user with this name exists or has permissions. A device cannot claim such a name.
    fn knows_user(&self, _name: &str) -> bool {
        false
    }

    /// Returns the guard behind this authenticator. The broker only accepts user and ACL commands
    /// ([`accounts`](crate::accounts)) if there is one.
    fn guard(&self) -> Option<&AccessGuard> {
        None
    }

    /// Returns true if [`authenticate`](Self::authenticate) is CPU-intensive or may block. It then runs on a blocking
    /// thread, for a few clients at a time.
    fn is_slow(&self) -> bool;

    /// Returns a user's SCRAM-SHA-256 credentials, or `None` for an unknown user.
    fn credentials(&self, username: &str) -> Option<Credentials>;

    /// Returns true if clients may authenticate with SCRAM-SHA-256 (enhanced authentication).
    fn offers_scram(&self) -> bool;
}

/// The kind of access to a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopicAction {
    /// Subscribing or receiving.
    Read,
    /// Publishing.
    Write,
}

/// Decides which topics clients may use.
pub trait Authorizer: Send + Sync + 'static {
    /// Returns true if `identity` may publish to `topic`.
    fn may_publish(&self, identity: &Identity, topic: &str, qos: QoS, retain: bool) -> bool;

    /// Returns the extent to which `identity` may read the topics that match `filter`. [`ReadCoverage::None`] rejects
    /// the subscription; with [`ReadCoverage::Some`], the broker calls [`may_read`](Self::may_read) for each message.
    ///
    /// A shared subscription's filter is passed without its prefix. A queue is checked under its own name
    /// (`$queue/NAME`, `$dead/NAME`), and browsing a queue under `$browse/NAME`; both require [`ReadCoverage::All`].
    fn may_subscribe(&self, identity: &Identity, filter: &str) -> ReadCoverage;

    /// Returns true if `identity` may receive messages published to `topic`.
    fn may_read(&self, identity: &Identity, topic: &str) -> bool;

    /// Returns the topics under `filter` that `identity` may read, or a superset of them. Other cluster nodes then
    /// forward only those messages for the subscription. With `None`, they forward every message that matches the
    /// filter.
    fn scope(&self, _identity: &Identity, _filter: &str) -> Option<Scope> {
        None
    }

    /// Describes the rule behind a denial, for an operator. `topic` may be a filter. This may take a few milliseconds.
    fn explain(&self, _identity: &Identity, _topic: &str, _action: TopicAction) -> String {
        "denied by the embedding application's access rules".to_owned()
    }

    /// Returns false if every client without a grant may read every topic, which lets the broker skip the checks.
    fn restricts_reading(&self) -> bool {
        true
    }

    /// Returns false if `identity` may read every topic. A grant can restrict a client in an otherwise open broker.
    fn restricts(&self, identity: &Identity) -> bool {
        identity.grant.as_deref().is_some_and(Grant::restricts) || self.restricts_reading()
    }
}

/// The default policy for whether `newcomer` may use the session of `owner`; see [`Authenticator::may_take_over`].
fn owns_session(owner: &Identity, newcomer: &Identity) -> bool {
    let Some(user) = owner.proven() else { return true };
    newcomer.is_operator || newcomer.proven().is_some_and(|name| name == user || name == &*newcomer.client_id)
}

/// An authenticator that admits every client.
#[derive(Debug, Default)]
pub struct AnonymousAuthenticator;

impl Authenticator for AnonymousAuthenticator {
    fn authenticate(&self, _: &AuthRequest<'_>) -> Result<Verification, ReasonCode> {
        Ok(Verification::Claimed)
    }

    fn may_take_over(&self, _: &Identity, _: &Identity) -> bool {
        true // no client can prove a name here
    }

    fn is_slow(&self) -> bool {
        false
    }

    fn credentials(&self, _: &str) -> Option<Credentials> {
        None
    }

    fn offers_scram(&self) -> bool {
        false
    }
}

/// An authenticator with a fixed list of users. It stores only SCRAM credentials, not passwords.
#[derive(Debug, Default)]
pub struct StaticUsers {
    users: BTreeMap<Box<str>, Credentials>,
}

impl StaticUsers {
    /// Adds or replaces a user.
    pub fn insert(&mut self, username: &str, credentials: Credentials) {
        self.users.insert(username.into(), credentials);
    }
}

impl Authenticator for StaticUsers {
    fn authenticate(&self, attempt: &AuthRequest<'_>) -> Result<Verification, ReasonCode> {
        let known = attempt.username.and_then(|name| self.users.get(name));
        // Unknown names take as long as known ones, so that clients cannot find out which names exist.
        let credentials = known.or_else(|| self.users.values().next());
        let is_valid = credentials.is_some_and(|c| c.verify(attempt.password.unwrap_or_default()));
        if is_valid && known.is_some() && attempt.password.is_some() {
            return Ok(Verification::Proven);
        }
        Err(ReasonCode::BAD_USER_NAME_OR_PASSWORD)
    }

    fn knows_user(&self, name: &str) -> bool {
        self.users.contains_key(name)
    }

    fn is_slow(&self) -> bool {
        true
    }

    fn credentials(&self, username: &str) -> Option<Credentials> {
        self.users.get(username).cloned()
    }

    fn offers_scram(&self) -> bool {
        true
    }
}

/// An authorizer that allows every client to publish and subscribe to all topics, with two exceptions. Only the broker
/// may publish to `$SYS`, apart from the bridge state branch. Commands (`$CONTROL/...`) are only accepted from this
/// machine; otherwise, any client on the network could delete queues.
#[derive(Debug, Default)]
pub struct OpenAuthorizer;

impl Authorizer for OpenAuthorizer {
    fn explain(&self, _: &Identity, topic: &str, _: TopicAction) -> String {
        if is_sys(topic) {
            "only the broker can publish to $SYS topics"
        } else {
            "only local clients can send commands"
        }
        .to_owned()
    }

    fn may_publish(&self, identity: &Identity, topic: &str, _: QoS, _: bool) -> bool {
        if Address::of(topic) == Address::Control {
            return identity.is_local;
        }
        !is_sys(topic)
    }

    fn may_subscribe(&self, _: &Identity, _: &str) -> ReadCoverage {
        ReadCoverage::All
    }

    fn may_read(&self, _: &Identity, _: &str) -> bool {
        true
    }

    fn restricts_reading(&self) -> bool {
        false
    }
}

/// The branch of `$SYS` where mosquitto's bridges publish their connection state. By default, their will and a retained
/// message go to `$SYS/broker/connection/CLIENT/state`.
const BRIDGES: &str = "$SYS/broker/connection/";

/// Returns true for `$SYS` topics that describe a single node. The others are visible to subscribers on every cluster
/// node.
pub(crate) fn is_node_local_sys_topic(topic: &str) -> bool {
    is_sys(topic) && !topic.starts_with("$SYS/brokers/")
}

/// Returns true if only the broker may publish to the topic.
pub(crate) fn is_sys(topic: &str) -> bool {
    (topic.starts_with("$SYS/") || topic == "$SYS") && !is_bridge_state_topic(topic)
}

/// Returns true if this is a topic where bridges publish their connection state.
pub(crate) fn is_bridge_state_topic(topic: &str) -> bool {
    topic.strip_prefix(BRIDGES).is_some_and(|rest| !rest.is_empty())
}

/// Redacts a name for logging if it looks like a secret. Devices send their secrets as user names, and some as client
/// IDs too.
pub(crate) fn without_secret(name: &str) -> &str {
    let is_jwt = name.starts_with("eyJ") && name.split('.').count() == 3;
    if looks_like_secret(name) || is_jwt { "(secret)" } else { name }
}

/// Returns the address that represents one customer: an IPv4 address, or the /64 prefix of an IPv6 address.
pub(crate) fn customer_network(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into(),
        ip => ip,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_only_accepted_from_loopback() {
        let may = |peer: &str, topic: &str| {
            let peer: SocketAddr = peer.parse().unwrap();
            let verification = Verification::Claimed;
            let is_local = is_loopback(peer);
            let is_certified = false;
            let allow_anonymous = None;
            let client_id = "c".into();
            let username = None;
            let is_operator = false;
            let identity = Identity {
                client_id,
                username,
                peer,
                verification,
                is_local,
                is_certified,
                allow_anonymous,
                is_operator,
                grant: None,
                credential: Credential::default(),
            };
            OpenAuthorizer.may_publish(&identity, topic, QoS::AtLeastOnce, false)
        };
        for (peer, is_here) in [
            ("127.0.0.1:1", true),
            ("127.8.0.1:1", true),
            ("[::1]:1", true),
            ("[::ffff:127.0.0.1]:1", true),
            ("192.168.0.7:1", false),
            ("[::ffff:192.168.0.7]:1", false),
            ("[2001:db8::1]:1", false),
            ("0.0.0.0:1", false),
        ] {
            assert_eq!(may(peer, "$CONTROL/queue/v1"), is_here, "{peer}");
            assert_eq!(may(peer, "$CONTROL/anything/else"), is_here, "{peer}");
            assert!(may(peer, "a/b"), "{peer}");
            assert!(!may(peer, "$SYS/broker/uptime"), "{peer}");
        }
    }
}
