//! Handshake from an accepted byte stream to an open session: CONNECT, authentication, CONNACK.
//!
//! Plain sequential code with one time limit. The hot path begins afterwards, in `connection`.

use std::{hash::BuildHasher, sync::Arc};

use primer::face::Charge;
use primer_devices::Guess;
use primer_mqtt::{
    ReasonCode, Version, Violation,
    auth::scram::METHOD,
    codec::properties::{Properties, Property},
    codec::{self, Decoded, Role, Rules, packet::Packet},
    session::{Greeting, Terms, refuse_connect, write_auth},
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::{
    access::{Denial, Grant, Identity, Issuer, Standing},
    bans,
    cluster::sessions::connecting,
    connection::Admitted,
    front::{
        Front,
        admission::{Admission, Login, is_device, without_metrics, without_secret},
        authentication::{Exchange, Reply},
        linger::drain,
        listener::Origin,
        login_throttle::LoginAttempt,
        transport,
    },
    hub::Hub,
    inspect::{
        incidents::{CONNECT_REFUSED, Event},
        model::Kind,
    },
    limits::{ASSIGNED_ID_BYTES, CONNECT_BYTES_MAX, LINGER, STRANGER_BYTES_FREE},
    loops::{BrokerName, VIA, is_marked},
    quotas::Permit,
    session::{
        SharedSession,
        opening::{Entering, NotOpened},
        will::Will,
    },
};

const NO_IDENTIFIER: &str = "no client identifier can be made up";

/// Reason why a connection gets no session. The client has been informed as far as its protocol allows.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("the connection was lost: {0}")]
    Lost(#[from] std::io::Error),
    #[error("the client closed the connection before CONNECT was complete")]
    Closed,
    #[error("{0}")]
    Violation(Violation),
    #[error("{0}")]
    NotMqtt(&'static str),
    #[error("refused: {0}: {1}")]
    Refused(ReasonCode, &'static str),
    #[error("others who are not let in yet take all the memory that there is for large packets")]
    NoRoom,
    #[error("the client has given up while this node was starting or frozen")]
    Abandoned,
    #[error("a newer connection of the client has the session")]
    Overtaken,
}

/// Contents of a CONNECT packet, copied from the read buffer.
struct Request {
    terms: Terms,
    client_id: Arc<str>,
    username: Option<Arc<str>>,
    will: Option<Box<Will>>,
    /// Data of the enhanced authentication.
    data: Option<Vec<u8>>,
    password: Option<Vec<u8>>,
    /// Name of this broker, if the client is the bridge of another Primer.
    own_name: Option<BrokerName>,
    /// Number of unanswered messages that the client wants from each queue.
    prefetch: Option<u32>,
}

/// Carries out the whole handshake. `buffer` contains the first bytes. The caller limits the time.
pub(crate) async fn shake<S: AsyncRead + AsyncWrite + Unpin>(
    front: &Front,
    stream: &mut S,
    origin: &Origin,
    mut buffer: Vec<u8>,
) -> Result<Admitted, Refusal> {
    let hub = &*front.hub;
    let used = origin.arrival.note_in(read_packet(front, stream, &mut buffer, None)).await?;
    let mut request = match understand(hub, &buffer) {
        Ok(request) => request,
        Err(Answer { bytes, refusal }) => {
            hub.counters.refused_connects.add(
                if let Refusal::Refused(reason, _) = refusal { reason } else { ReasonCode::PROTOCOL_ERROR }.name(),
            );
            say_last(stream, &bytes).await?;
            return Err(refusal);
        }
    };
    hub.counters.packets_received.add(1);
    buffer.drain(..used);
    if let Some(name) = &origin.certified {
        request.username = Some(Arc::clone(name));
    }
    if hub.plane.node.cluster().is_some() && !Box::pin(connecting::await_nodes(hub, stream, &mut buffer)).await {
        return Err(Refusal::Abandoned);
    }
    let asked_at = hub.access_changes();
    let has_method = request.terms.authentication_method.is_some();
    let mut last_data = None;
    let mut admission = (Standing::Proven, None);
    let turn = wait_for_turn(front, &request, origin).await;
    if !has_method {
        match admit(hub, &mut request, origin, turn).await {
            Ok(admitted) => admission = admitted,
            Err((reason, why)) => return refuse(hub, stream, (&request, origin), reason, why).await,
        }
    } else {
        match authenticate(front, stream, &mut buffer, &request).await {
            Ok((username, data)) => {
                end_turn(turn, Ok(()), ReasonCode::NOT_AUTHORIZED);
                request.username = Some(username);
                last_data = Some(data);
            }
            Err(Refusal::Refused(reason, why)) => {
                end_turn(turn, Err(reason), ReasonCode::NOT_AUTHORIZED);
                return refuse(hub, stream, (&request, origin), reason, why).await;
            }
            Err(other) => return Err(other), // an aborted exchange reveals nothing about the password
        }
    }
    let (identity, permit) = match judge(hub, &mut request, origin, admission) {
        Ok((identity, permit)) => (Arc::new(identity), permit),
        Err((reason, why)) => return refuse(hub, stream, (&request, origin), reason, why).await,
    };
    let opened = open(&front.hub, &identity, &request, origin, last_data.as_deref(), !buffer.is_empty()).await;
    match opened {
        Ok(session) => {
            // An update of all sessions or a ban in the meantime may have missed this connection.
            if hub.access_changes() != asked_at {
                session.lock().access_changed(hub);
            }
            bans::enforce_on(hub, &session);
            Ok(Admitted { session, identity, terms: request.terms, permit, rest: buffer })
        }
        Err(NotOpened::Refused(reason, why)) => refuse(hub, stream, (&request, origin), reason, why).await,
        Err(NotOpened::Overtaken(farewell)) => {
            say_last(stream, &farewell).await?;
            Err(Refusal::Overtaken)
        }
    }
}

/// Returns the identity of an admitted client, or an error if the client may not have the session that it requests.
fn judge(
    hub: &Hub,
    request: &mut Request,
    origin: &Origin,
    (standing, grant): (Standing, Option<Grant>),
) -> Result<(Identity, Option<Permit>), Denial> {
    if origin.listener.names_clients_by_user() && grant.as_ref().is_none_or(|grant| grant.issuer != Issuer::Registry) {
        let username = request.username.as_ref().filter(|name| !name.is_empty());
        let why = "clients are named by their user names here, and there is none";
        request.client_id = username.map(Arc::clone).ok_or((ReasonCode::NOT_AUTHORIZED, why))?;
    }
    let mut identity = identity(request, origin, standing);
    let grant = grant.map(|grant| grant.bind(&identity.client_id, identity.proven())).transpose();
    identity.grant =
        grant.map_err(|_| (ReasonCode::NOT_AUTHORIZED, "the names are too long for the rules"))?.map(Arc::new);
    if bans::is_banned(&hub.plane.node, &identity) {
        return Err((ReasonCode::BANNED, "an operator has banned the client, the user or the address"));
    }
    hub.devices.service().map_or(Ok(()), |service| service.admit(&mut identity))?;
    if !Will::admit(hub, &identity, &mut request.will) {
        return Err((ReasonCode::NOT_AUTHORIZED, "the will's topic"));
    }
    if hub.registry.get(&identity.client_id).is_none() && hub.parties.is_greedy(&hub.plane.budget, &identity) {
        let why = "the sessions of this user, or of this address, have their share of the memory";
        return Err((ReasonCode::QUOTA_EXCEEDED, why));
    }
    let permit = hub.quotas.admit(&hub.options, &identity, hub.plane.clock.now_ms());
    Ok((identity, permit.map_err(|why| (ReasonCode::QUOTA_EXCEEDED, why))?))
}

fn identity(request: &Request, origin: &Origin, standing: Standing) -> Identity {
    Identity {
        client_id: Arc::clone(&request.client_id),
        username: request.username.clone(),
        peer: origin.peer,
        standing,
        is_local: origin.is_local,
        is_certified: origin.certified.is_some() && request.terms.authentication_method.is_none(),
        allow_anonymous: origin.listener.allow_anonymous(),
        is_operator: origin.is_operator && request.username.is_none(),
        grant: None,
    }
}

async fn open(
    hub: &Arc<Hub>,
    identity: &Arc<Identity>,
    request: &Request,
    origin: &Origin,
    data: Option<&[u8]>,
    has_more: bool,
) -> Result<Arc<SharedSession>, NotOpened> {
    let greeting = Greeting {
        user_property: request.own_name.as_ref().map(|name| (VIA, name.as_str())),
        assigned_client_id: request.terms.assign_client_id.then_some(&*request.client_id),
        authentication_data: data,
    };
    let (terms, will, arrival) = (&request.terms, request.will.as_deref(), &*origin.arrival);
    if hub.plane.node.cluster().is_some() {
        if terms.session_expiry_s > 0 && hub.replication.is_draining() {
            return Err(NotOpened::Refused(ReasonCode::SERVER_UNAVAILABLE, "this node is draining: use another node"));
        }
        Box::pin(connecting::fetch_session(hub, identity, terms)).await;
    }
    let session =
        Entering { hub, identity, terms, will, greeting, prefetch: request.prefetch, arrival, has_more }.open().await?;
    connecting::opened(hub, &session, identity, terms);
    Ok(session)
}

async fn refuse<S: AsyncRead + AsyncWrite + Unpin>(
    hub: &Hub,
    stream: &mut S,
    (request, origin): (&Request, &Origin),
    reason: ReasonCode,
    why: &'static str,
) -> Result<Admitted, Refusal> {
    let terms = &request.terms;
    let mut shown = identity(request, origin, Standing::Claimed);
    shown.client_id = without_secret(&shown.client_id).into();
    shown.username = shown.username.as_deref().map(|name| without_secret(name).into());
    hub.note(&Event::of(Kind::Refusal, &shown, CONNECT_REFUSED, &format!("{reason}: {why}")));
    hub.devices.service().inspect(|service| service.handle_refusal(&request.client_id));
    hub.counters.refused_connects.add(reason.name());
    let mut bytes = Vec::new();
    let why = if terms.problem_information { why } else { "" };
    refuse_connect(terms.version, reason, why, terms.packet_bytes_max, &mut bytes);
    say_last(stream, &bytes).await?;
    Err(Refusal::Refused(reason, why))
}

/// Writes the last packet and waits until the client has closed, because a TCP reset could discard the packet. The
/// caller limits the time.
async fn say_last<S: AsyncRead + AsyncWrite + Unpin>(stream: &mut S, bytes: &[u8]) -> std::io::Result<()> {
    if bytes.is_empty() {
        return Ok(());
    }
    stream.write_all(bytes).await?;
    stream.shutdown().await?;
    tokio::time::timeout(LINGER, drain(stream)).await.unwrap_or(Ok(()))
}

/// Reads until the buffer begins with a complete packet, and returns the packet's length. An invalid packet counts as
/// complete; the caller finds the fault when decoding.
async fn read_packet<S: AsyncRead + Unpin>(
    front: &Front,
    stream: &mut S,
    buffer: &mut Vec<u8>,
    version: Option<Version>,
) -> Result<usize, Refusal> {
    let rules = Rules { role: Role::Server, version, max_packet_size: CONNECT_BYTES_MAX };
    let mut gathered = Gathered { front, charges: Default::default() };
    loop {
        if !buffer.is_empty() {
            match codec::decode(buffer, &rules) {
                Ok(Decoded::Packet { len, .. }) => return Ok(len),
                Ok(Decoded::Incomplete { .. }) => {}
                Err(_) => return Ok(buffer.len()),
            }
        }
        if stream.read_buf(buffer).await? == 0 {
            return Err(Refusal::Closed);
        }
        if buffer.capacity() > STRANGER_BYTES_FREE {
            if front.strangers.is_spent() {
                return Err(Refusal::NoRoom);
            }
            gathered.charge(buffer.capacity());
        }
    }
}

/// Memory for a large packet from a client that is not authenticated yet. Dropping it releases the memory from the
/// budgets, even if the packet never arrives completely.
struct Gathered<'a> {
    front: &'a Front,
    /// Charges on the node's budget, and on the part of it for unauthenticated clients.
    charges: [Charge; 2],
}

impl Gathered<'_> {
    fn charge(&mut self, bytes: usize) {
        for (charge, budget) in self.charges.iter_mut().zip([&self.front.hub.plane.budget, &self.front.strangers]) {
            charge.set(budget, bytes);
        }
    }
}

impl Drop for Gathered<'_> {
    fn drop(&mut self) {
        self.charge(0);
    }
}

/// A refusal, with the bytes that report it to the client.
struct Answer {
    bytes: Vec<u8>,
    refusal: Refusal,
}

fn understand(hub: &Hub, buffer: &[u8]) -> Result<Request, Answer> {
    let rules = Rules { role: Role::Server, version: None, max_packet_size: CONNECT_BYTES_MAX };
    if let Some(hint) = transport::looks_like(buffer) {
        return Err(Answer { bytes: Vec::new(), refusal: Refusal::NotMqtt(hint) });
    }
    let connect = match codec::decode(buffer, &rules) {
        Ok(Decoded::Packet { packet: Packet::Connect(connect), .. }) => connect,
        Ok(_) => {
            let violation = Violation::protocol("MQTT-3.1.0-1", "the first packet is not CONNECT");
            return Err(Answer { bytes: Vec::new(), refusal: Refusal::Violation(violation) });
        }
        Err(violation) => {
            return Err(Answer { bytes: answer_to(&violation, buffer), refusal: Refusal::Violation(violation) });
        }
    };
    let refused = |reason, why| {
        let detail = &format!("{reason}: {why}");
        hub.note(&Event {
            kind: Kind::Refusal,
            client: without_secret(connect.client_id),
            identity: None,
            topic: "",
            reason: CONNECT_REFUSED,
            detail,
            count: 1,
        });
        let mut bytes = Vec::new();
        let told = connect.properties.request_problem_information().unwrap_or(true);
        let bytes_max = connect.properties.maximum_packet_size().unwrap_or(u32::MAX);
        refuse_connect(connect.version, reason, if told { why } else { "" }, bytes_max, &mut bytes);
        Answer { bytes, refusal: Refusal::Refused(reason, why) }
    };
    if hub.is_stopping() {
        return Err(refused(ReasonCode::SERVER_SHUTTING_DOWN, "the broker is stopping"));
    }
    // Existing sessions are admitted, because their queues may be what uses up the budget.
    if hub.plane.budget.is_spent() && hub.registry.get(connect.client_id).is_none() {
        return Err(refused(ReasonCode::SERVER_BUSY, "the broker's memory budget is spent"));
    }
    let terms = Terms::negotiate(&connect, &hub.options.protocol).map_err(|(reason, why)| refused(reason, why))?;
    let client_id = match connect.client_id {
        "" => assigned_id().map_err(|reason| refused(reason, NO_IDENTIFIER))?,
        given => given.into(),
    };
    let prefetch = prefetch_of(connect.properties).map_err(|why| refused(ReasonCode::IMPLEMENTATION_SPECIFIC, why))?;
    Ok(Request {
        prefetch,
        client_id,
        username: connect.username.and_then(|name| without_metrics(hub, name)).map(Into::into),
        will: connect.will.as_ref().map(|will| Box::new(Will::from_connect(will))),
        data: connect.properties.authentication_data().map(<[u8]>::to_vec),
        password: connect.password.map(<[u8]>::to_vec),
        own_name: is_marked(connect.properties).then(|| hub.broker_name(hub.plane.clock.now_ms())),
        terms,
    })
}

/// Reads the user property `primer-prefetch` of a CONNECT.
fn prefetch_of(properties: Properties<'_>) -> Result<Option<u32>, &'static str> {
    let given = properties.iter().find_map(|property| match property {
        Property::UserProperty("primer-prefetch", text) => Some(text.parse().ok().filter(|number| *number > 0)),
        _ => None,
    });
    given.map(|number| number.ok_or("primer-prefetch is to be a number from 1")).transpose()
}

/// Waits until the address may try a password; `None` if there is no password to check. The caller limits the time.
async fn wait_for_turn<'h>(front: &'h Front, request: &Request, origin: &Origin) -> Option<LoginAttempt<'h>> {
    let method = request.terms.authentication_method.as_deref();
    if method.is_some_and(|method| method != METHOD) {
        return None; // the method does not exist, so there is nothing to check
    }
    let has_method = method.is_some();
    let username = request.username.as_deref().filter(|_| !has_method && origin.certified.is_none());
    let hash = |bytes: &[u8]| front.hub.hasher.hash_one(bytes);
    let guess = match username {
        Some(name) => {
            let password = request.password.as_deref().unwrap_or_default();
            if is_device(&front.hub, name, password) {
                return None;
            }
            Guess { user: hash(name.as_bytes()), password: hash(password) }
        }
        // The exchange contains the user name, but never the password. The address identifies known clients instead.
        None if has_method => Guess {
            user: hash(name_of_exchange(request.data.as_deref().unwrap_or_default())),
            password: front.hub.hasher.hash_one(origin.guesses_as()),
        },
        None => return None,
    };
    Some(front.login_throttle.wait(&front.hub.plane.clock, origin.guesses_as(), guess).await)
}

/// Returns the user name in the first message of an exchange (RFC 5802, section 7), without decoding it.
fn name_of_exchange(message: &[u8]) -> &[u8] {
    message.split(|byte| *byte == b',').find_map(|part| part.strip_prefix(b"n=")).unwrap_or_default()
}

/// Records a correct or a wrong password. Refusals for other reasons are not recorded.
fn end_turn(turn: Option<LoginAttempt<'_>>, outcome: Result<(), ReasonCode>, wrong: ReasonCode) {
    match (turn, outcome) {
        (Some(turn), Ok(())) => turn.was_right(),
        (Some(turn), Err(reason)) if reason == wrong => turn.was_wrong(),
        _ => {}
    }
}

/// Checks the user name and the password, and records the outcome for the login throttle.
async fn admit(
    hub: &Hub,
    request: &mut Request,
    origin: &Origin,
    turn: Option<LoginAttempt<'_>>,
) -> Result<(Standing, Option<Grant>), Denial> {
    let username = request.username.clone();
    // An authority has to judge the client identifier that the session will have.
    let by_user = username.clone().filter(|_| origin.listener.names_clients_by_user());
    let client_id = by_user.unwrap_or_else(|| Arc::clone(&request.client_id));
    let login = Login { client_id, username, password: request.password.take(), origin: origin.clone() };
    let admitted = login.check(hub, turn.as_ref()).await;
    let is_stranger = admitted.as_ref().is_ok_and(|one| one.grant.as_ref().is_some_and(Grant::is_to_provision));
    let outcome = admitted.as_ref().map(drop).map_err(|denial| denial.0);
    end_turn(turn.filter(|_| !is_stranger), outcome, ReasonCode::BAD_USER_NAME_OR_PASSWORD);
    let Admission { client_id, username, standing, grant } = admitted?;
    request.username = username;
    if is_stranger {
        request.client_id = assigned_id().map_err(|reason| (reason, NO_IDENTIFIER))?;
        request.terms.end_with_connection();
        request.will = None;
    } else if let Some(client_id) = client_id {
        request.client_id = client_id;
    }
    Ok((standing, grant))
}

/// Returns the response to a CONNECT that cannot be decoded. Before MQTT 5.0 there is none [MQTT-3.1.4-1], except for
/// an unknown protocol version [MQTT-3.1.2-2].
fn answer_to(violation: &Violation, buffer: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    match codec::connect_level(buffer) {
        Some(level) if violation.reason == ReasonCode::UNSUPPORTED_PROTOCOL_VERSION => {
            let version = if level > 5 { Version::V5 } else { Version::V311 };
            refuse_connect(version, violation.reason, "", u32::MAX, &mut bytes);
        }
        Some(5) => refuse_connect(Version::V5, violation.reason, violation.detail, u32::MAX, &mut bytes),
        _ => {}
    }
    bytes
}

/// Returns a new client identifier that no other client has.
fn assigned_id() -> Result<Arc<str>, ReasonCode> {
    let mut random = [0_u8; ASSIGNED_ID_BYTES];
    // Without random bytes from the system, the identifier could be in use, and its session would be taken over.
    getrandom::fill(&mut random).map_err(|_| ReasonCode::SERVER_UNAVAILABLE)?;
    let mut id = String::from("auto-");
    for byte in random {
        id.push_str(&format!("{byte:02x}"));
    }
    Ok(id.into())
}

/// Exchanges AUTH packets between CONNECT and CONNACK.
async fn authenticate<S: AsyncRead + AsyncWrite + Unpin>(
    front: &Front,
    stream: &mut S,
    buffer: &mut Vec<u8>,
    request: &Request,
) -> Result<(Arc<str>, Vec<u8>), Refusal> {
    let hub = &*front.hub;
    let refused = |reason| Refusal::Refused(reason, "enhanced authentication");
    let method = request.terms.authentication_method.as_deref().unwrap_or_default();
    let mut exchange = Exchange::begin(hub, method).map_err(refused)?;
    let mut data = request.data.clone().unwrap_or_default();
    loop {
        match exchange.step(hub, &data).map_err(refused)? {
            Reply::Done(username, data) => return Ok((username, data)),
            Reply::Continue(answer) => {
                let mut bytes = Vec::new();
                write_auth(ReasonCode::CONTINUE_AUTHENTICATION, method, Some(&answer), Version::V5, &mut bytes);
                stream.write_all(&bytes).await?;
                stream.flush().await?;
            }
        }
        let used = read_packet(front, stream, buffer, Some(Version::V5)).await?;
        let rules = Rules { role: Role::Server, version: Some(Version::V5), max_packet_size: CONNECT_BYTES_MAX };
        data = match codec::decode(buffer, &rules) {
            Ok(Decoded::Packet { packet: Packet::Auth(auth), .. })
                if auth.reason == ReasonCode::CONTINUE_AUTHENTICATION =>
            {
                if auth.properties.authentication_method() != Some(method) {
                    return Err(refused(ReasonCode::BAD_AUTHENTICATION_METHOD));
                }
                auth.properties.authentication_data().unwrap_or_default().to_vec()
            }
            Ok(_) => return Err(refused(ReasonCode::PROTOCOL_ERROR)),
            Err(violation) => return Err(refused(violation.reason)),
        };
        hub.counters.packets_received.add(1);
        buffer.drain(..used);
    }
}
