//! The handshake that turns an accepted byte stream into an open session: CONNECT, authentication and CONNACK.
//!
//! This is plain sequential code with a single timeout. The hot path starts afterward, in `connection`.

use std::{hash::BuildHasher, sync::Arc};

use primer::frontend::memory::Charge;
use primer_access::HashedCredentials;
use primer_mqtt::{
    ReasonCode, Version,
    auth::scram::METHOD,
    codec::{self, DecodeOptions, Decoded, EndpointRole, packet::Packet},
    session::{ConnAckOptions, refuse_connect, write_auth},
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{
    Acceptor,
    admission::{ConnectRejection, identity, is_operator, judge},
    connect_packet::{ConnectFailure, ConnectRequest, NO_IDENTIFIER, RejectionResponse, assigned_id, parse_connect},
    readiness,
};
use crate::{
    access::{Denial, Grant, Identity, Verification, without_secret},
    access_control::AccessControl,
    accounts::new_node,
    auth::{
        login_throttle::LoginAttempt,
        password::{AcceptedLogin, LoginRequest, is_device},
        scram::{ScramExchange, ScramReply},
    },
    cluster::{client_ids, connecting},
    connection::admitted::AdmittedClient,
    diagnostics::{
        incidents::{CONNECT_REFUSED, IncidentEvent},
        model::Kind,
    },
    lifecycle::opening::{self, OpenSessionError, SessionRequest},
    limits::{CONNECT_BYTES_MAX, LINGER, STRANGER_BYTES_FREE},
    loops::VIA,
    quotas::QuotaPermit,
    session::{
        SharedSession, authorization,
        hub::{Hub, Plane},
    },
    stats::BrokerStats,
    transport::{
        linger::drain,
        origin::{AsyncStream, ConnectionOrigin},
    },
};

/// Performs the whole handshake. `buffer` holds the first bytes. The caller applies the timeout.
pub(crate) async fn perform_handshake(
    acceptor: &Acceptor,
    stream: &mut dyn AsyncStream,
    origin: &ConnectionOrigin,
    mut buffer: Vec<u8>,
) -> Result<AdmittedClient, ConnectFailure> {
    let hub = &*acceptor.hub;
    let used = origin.arrival.record_arrivals_during(read_packet(acceptor, stream, &mut buffer, None)).await?;
    let mut request = match parse_connect(hub, &buffer) {
        Ok(request) => request,
        Err(answer) => return reject_first_packet(&hub.stats, stream, answer).await,
    };
    hub.stats.counters.totals.packets_received.add(1);
    buffer.drain(..used);
    if let Some(name) = &origin.certified {
        request.username = Some(Arc::clone(name));
    }
    if hub.plane.node.cluster().is_some()
        && !Box::pin(connecting::await_nodes(&hub.plane, &hub.replication, stream, &mut buffer)).await
    {
        return Err(ConnectFailure::Abandoned);
    }
    if !is_operator(&request, origin) && !new_node::has_accounts(&acceptor.hub).await {
        let rejection = ConnectRejection::new(ReasonCode::SERVER_UNAVAILABLE, new_node::REFUSAL);
        return refuse(hub, stream, &request, origin, rejection).await;
    }
    let asked_at = hub.access.changes();

    let mut last_data = None;
    let mut admission = (Verification::Proven, None);
    let turn = wait_for_login_slot(acceptor, &request, origin).await;
    if request.terms.authentication_method.is_none() {
        match admit(&hub.plane, &hub.access, &mut request, origin, turn).await {
            Ok(admitted) => admission = admitted,
            Err(denial) => return refuse(hub, stream, &request, origin, denial.into()).await,
        }
    } else if hub.access.authenticator.is_realm(origin.listener.name()) {
        let why = "this listener only supports password authentication";
        let rejection = ConnectRejection::new(ReasonCode::BAD_AUTHENTICATION_METHOD, why);
        return refuse(hub, stream, &request, origin, rejection).await;
    } else {
        match authenticate(acceptor, stream, &mut buffer, &request).await {
            Ok((username, data)) => {
                record_login_outcome(turn, Ok(()), ReasonCode::NOT_AUTHORIZED);
                request.credential = hub.access.authenticator.credential(origin.listener.name(), Some(&username), &[]);
                request.username = Some(username);
                last_data = Some(data);
            }
            Err(ConnectFailure::Refused(reason, why)) => {
                record_login_outcome(turn, Err(reason), ReasonCode::NOT_AUTHORIZED);
                return refuse(hub, stream, &request, origin, ConnectRejection::new(reason, why)).await;
            }
            Err(other) => return Err(other), // an aborted exchange reveals nothing about the password
        }
    }
    let (verification, grant) = admission;
    let (identity, permit) = match judge(hub, &mut request, origin, verification, grant) {
        Ok(admitted) => admitted,
        Err(rejection) => return refuse(hub, stream, &request, origin, rejection).await,
    };
    match open(&acceptor.hub, &identity, &request, origin, last_data.as_deref(), !buffer.is_empty()).await {
        Ok(session) => {
            // A sweep over all sessions, or a ban, may have missed this connection in the meantime.
            if hub.access.changes() != asked_at {
                authorization::access_changed(hub, &mut session.lock());
            }
            Ok(admitted(request, session, identity, permit, buffer))
        }
        Err(OpenSessionError::Refused(reason, why)) => {
            refuse(hub, stream, &request, origin, ConnectRejection::new(reason, why)).await
        }
        Err(OpenSessionError::Overtaken(will_action)) => {
            send_final_packet(stream, &will_action).await?;
            Err(ConnectFailure::Overtaken)
        }
    }
}

/// Responds to a first packet that is rejected before authentication.
async fn reject_first_packet(
    stats: &BrokerStats,
    stream: &mut dyn AsyncStream,
    answer: RejectionResponse,
) -> Result<AdmittedClient, ConnectFailure> {
    let RejectionResponse { bytes, refusal } = answer;
    let reason = if let ConnectFailure::Refused(reason, _) = refusal { reason } else { ReasonCode::PROTOCOL_ERROR };
    stats.counters.refused_connects.add(reason.name());
    send_final_packet(stream, &bytes).await?;
    Err(refusal)
}

fn admitted(
    request: ConnectRequest,
    session: Arc<SharedSession>,
    identity: Arc<Identity>,
    permit: Option<QuotaPermit>,
    rest: Vec<u8>,
) -> AdmittedClient {
    let ConnectRequest { terms, limits, reloads, offers_deflate, .. } = request;
    let offers_deflate = offers_deflate && rest.is_empty();
    let packet_bytes_max = limits.packet_bytes_max;
    AdmittedClient { session, identity, terms, packet_bytes_max, reloads, permit, rest, offers_deflate }
}

async fn open(
    hub: &Arc<Hub>,
    identity: &Arc<Identity>,
    request: &ConnectRequest,
    origin: &ConnectionOrigin,
    data: Option<&[u8]>,
    has_more: bool,
) -> Result<Arc<SharedSession>, OpenSessionError> {
    let greeting = ConnAckOptions {
        user_property: request.own_name.as_ref().map(|name| (VIA, name.as_str())),
        assigned_client_id: request.terms.assign_client_id.then_some(&*request.client_id),
        authentication_data: data,
    };
    let terms = &request.terms;
    let will = request.will.as_deref();
    let arrival = &*origin.arrival;
    if hub.plane.node.cluster().is_some() {
        if let Some(why) = readiness::refusal(hub, identity, terms.session_expiry_s) {
            return Err(OpenSessionError::Refused(ReasonCode::SERVER_UNAVAILABLE, why));
        }
        Box::pin(connecting::charge_link_usage(&hub.plane, &hub.tenants, identity, will)).await;
        if !client_ids::is_fresh(identity, terms)
            && Box::pin(client_ids::is_owned_by_other_user_remotely(&hub.plane, &hub.registry, identity)).await
        {
            return Err(opening::OWNED_BY_OTHER_USER);
        }
        Box::pin(connecting::fetch_session(hub, identity, terms)).await;
    }
    let limits = &request.limits;
    let prefetch = request.prefetch;
    let session =
        SessionRequest { hub, identity, terms, limits, will, greeting, prefetch, arrival, has_more }.open().await?;
    connecting::opened(hub, &session, identity, terms);
    opening::await_stored_will(hub, &session);
    Ok(session)
}

async fn refuse(
    hub: &Hub,
    stream: &mut dyn AsyncStream,
    request: &ConnectRequest,
    origin: &ConnectionOrigin,
    ConnectRejection { reason, why, topic }: ConnectRejection,
) -> Result<AdmittedClient, ConnectFailure> {
    let terms = &request.terms;
    let mut shown = identity(request, origin, Verification::Claimed);
    shown.client_id = without_secret(&shown.client_id).into();
    shown.username = shown.username.as_deref().map(|name| without_secret(name).into());
    let detail = format!("{reason}: {why}");
    hub.diagnostics
        .note(&IncidentEvent { topic: &topic, ..IncidentEvent::of(Kind::Refusal, &shown, CONNECT_REFUSED, &detail) });
    hub.access.devices.service().inspect(|service| service.handle_refusal(&request.client_id));
    hub.stats.counters.refused_connects.add(reason.name());
    let mut bytes = Vec::new();
    let reason_string = if terms.problem_information { &*why } else { "" };
    refuse_connect(terms.version, reason, reason_string, terms.packet_bytes_max, &mut bytes);
    send_final_packet(stream, &bytes).await?;
    Err(ConnectFailure::Refused(reason, why))
}

/// Writes the final packet and waits for the client to close, because a TCP reset could discard the packet. The caller
/// applies the timeout.
async fn send_final_packet(stream: &mut dyn AsyncStream, bytes: &[u8]) -> std::io::Result<()> {
    if bytes.is_empty() {
        return Ok(());
    }
    stream.write_all(bytes).await?;
    stream.shutdown().await?;
    tokio::time::timeout(LINGER, drain(stream)).await.unwrap_or(Ok(()))
}

/// Reads until the buffer starts with a complete packet, and returns its length. An invalid packet is treated as
/// complete; the caller detects the error when decoding it.
async fn read_packet(
    acceptor: &Acceptor,
    stream: &mut dyn AsyncStream,
    buffer: &mut Vec<u8>,
    version: Option<Version>,
) -> Result<usize, ConnectFailure> {
    let rules = DecodeOptions { role: EndpointRole::Server, version, max_packet_size: CONNECT_BYTES_MAX };
    let mut gathered = HandshakeBufferCharge { acceptor, charges: Default::default() };
    loop {
        if !buffer.is_empty() {
            match codec::decode(buffer, &rules) {
                Ok(Decoded::Packet { len, .. }) => return Ok(len),
                Ok(Decoded::Incomplete { .. }) => {}
                Err(_) => return Ok(buffer.len()),
            }
        }
        if stream.read_buf(buffer).await? == 0 {
            return Err(ConnectFailure::Closed);
        }
        if buffer.capacity() > STRANGER_BYTES_FREE {
            if acceptor.strangers.is_spent() {
                return Err(ConnectFailure::NoRoom);
            }
            gathered.charge(buffer.capacity());
        }
    }
}

/// Accounts for the memory used by a large packet from an unauthenticated client. Dropping it releases the charges,
/// even if the packet never fully arrives.
struct HandshakeBufferCharge<'a> {
    acceptor: &'a Acceptor,
    /// Charges against the node's budget, and against its share for unauthenticated clients.
    charges: [Charge; 2],
}

impl HandshakeBufferCharge<'_> {
    fn charge(&mut self, bytes: usize) {
        for (charge, budget) in self.charges.iter_mut().zip([&self.acceptor.hub.plane.budget, &self.acceptor.strangers])
        {
            charge.set(budget, bytes);
        }
    }
}

impl Drop for HandshakeBufferCharge<'_> {
    fn drop(&mut self) {
        self.charge(0);
    }
}

/// Waits until the address may attempt a password. Returns `None` if there is no password to check. The caller applies
/// the timeout.
async fn wait_for_login_slot<'h>(
    acceptor: &'h Acceptor,
    request: &ConnectRequest,
    origin: &ConnectionOrigin,
) -> Option<LoginAttempt<'h>> {
    let method = request.terms.authentication_method.as_deref();
    if method.is_some_and(|method| method != METHOD) {
        return None; // the method does not exist, so there is nothing to check
    }
    let has_method = method.is_some();
    let username = request.username.as_deref().filter(|_| !has_method && origin.certified.is_none());
    let hash = |bytes: &[u8]| acceptor.hub.hasher.hash_one(bytes);
    let guess = match username {
        Some(name) => {
            let password = request.password.as_deref().unwrap_or_default();
            if is_device(&acceptor.hub.access, name, password) {
                return None;
            }
            HashedCredentials { user: hash(name.as_bytes()), password: hash(password) }
        }
        // The exchange contains the username but never the password, so the address identifies known clients instead.
        None if has_method => HashedCredentials {
            user: hash(scram_username(request.data.as_deref().unwrap_or_default())),
            password: acceptor.hub.hasher.hash_one(origin.throttle_address()),
        },
        None => return None,
    };
    Some(acceptor.login_throttle.wait(&acceptor.hub.plane.clock, origin.throttle_address(), guess).await)
}

/// Returns the undecoded username from the first message of an exchange (RFC 5802, section 7).
fn scram_username(message: &[u8]) -> &[u8] {
    message.split(|byte| *byte == b',').find_map(|part| part.strip_prefix(b"n=")).unwrap_or_default()
}

/// Records whether the password was correct. Rejections for other reasons are not recorded.
fn record_login_outcome(turn: Option<LoginAttempt<'_>>, outcome: Result<(), ReasonCode>, wrong: ReasonCode) {
    match (turn, outcome) {
        (Some(turn), Ok(())) => turn.record_success(),
        (Some(turn), Err(reason)) if reason == wrong => turn.record_failure(),
        _ => {}
    }
}

/// Checks the username and password, and records the outcome for the login throttle.
pub(super) async fn admit(
    plane: &Plane,
    access: &AccessControl,
    request: &mut ConnectRequest,
    origin: &ConnectionOrigin,
    turn: Option<LoginAttempt<'_>>,
) -> Result<(Verification, Option<Grant>), Denial> {
    let username = request.username.clone();
    // An auth provider must check the client ID that the session will actually use.
    let by_user = username.clone().filter(|_| origin.listener.names_clients_by_user());
    let client_id = by_user.unwrap_or_else(|| Arc::clone(&request.client_id));
    if origin.certified.is_none() {
        let password = request.password.as_deref().unwrap_or_default();
        request.credential = access.authenticator.credential(origin.listener.name(), username.as_deref(), password);
    }
    let login = LoginRequest { client_id, username, password: request.password.take(), origin: origin.clone() };
    let admitted = login.check(plane, access, turn.as_ref()).await;
    let is_provisioning =
        admitted.as_ref().is_ok_and(|login| login.grant.as_ref().is_some_and(Grant::is_provisioning_grant));
    let outcome = admitted.as_ref().map(drop).map_err(|denial| denial.0);
    record_login_outcome(turn.filter(|_| !is_provisioning), outcome, ReasonCode::BAD_USER_NAME_OR_PASSWORD);
    let AcceptedLogin { client_id, username, verification, grant } = admitted?;
    request.username = username;
    if is_provisioning {
        request.client_id = assigned_id().map_err(|reason| (reason, NO_IDENTIFIER))?;
        request.terms.end_with_connection();
        request.will = None;
    } else if let Some(client_id) = client_id {
        request.client_id = client_id;
    }
    Ok((verification, grant))
}

/// Exchanges AUTH packets between CONNECT and CONNACK.
async fn authenticate(
    acceptor: &Acceptor,
    stream: &mut dyn AsyncStream,
    buffer: &mut Vec<u8>,
    request: &ConnectRequest,
) -> Result<(Arc<str>, Vec<u8>), ConnectFailure> {
    let hub = &*acceptor.hub;
    let refused = |reason| ConnectFailure::Refused(reason, "enhanced authentication failed".into());
    let method = request.terms.authentication_method.as_deref().unwrap_or_default();
    let mut exchange = ScramExchange::begin(&hub.access, method).map_err(refused)?;
    let mut data = request.data.clone().unwrap_or_default();
    loop {
        match exchange.step(&hub.access, &data).map_err(refused)? {
            ScramReply::Done(username, data) => return Ok((username, data)),
            ScramReply::Continue(answer) => {
                let mut bytes = Vec::new();
                write_auth(ReasonCode::CONTINUE_AUTHENTICATION, method, Some(&answer), Version::V5, &mut bytes);
                stream.write_all(&bytes).await?;
                stream.flush().await?;
            }
        }
        let used = read_packet(acceptor, stream, buffer, Some(Version::V5)).await?;
        let rules = DecodeOptions {
            role: EndpointRole::Server,
            version: Some(Version::V5),
            max_packet_size: CONNECT_BYTES_MAX,
        };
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
        hub.stats.counters.totals.packets_received.add(1);
        buffer.drain(..used);
    }
}
