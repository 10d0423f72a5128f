//! Handshake from an accepted byte stream to an open session: CONNECT, authentication, CONNACK.
//!
//! Plain sequential code with one time limit. The hot path begins afterwards, in `connection`.

use std::{hash::BuildHasher, sync::Arc};

use primer::internal::frontend::Charge;
use primer_access::Guess;
use primer_mqtt::{
    ReasonCode, Version,
    auth::scram::METHOD,
    codec::{self, Decoded, Role, Rules, packet::Packet},
    session::{ConnAckOptions, refuse_connect, write_auth},
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{
    Acceptor,
    admission::{Rejection, identity, is_operator, judge},
    connect_packet::{Answer, NO_IDENTIFIER, Refusal, Request, assigned_id, understand},
    readiness,
};
use crate::{
    access::{Denial, Grant, Identity, Verification, without_secret},
    access_control::AccessControl,
    accounts::new_node,
    auth::{
        login_throttle::LoginAttempt,
        password::{Admission, Login, is_device},
        scram::{Exchange, Reply},
    },
    cluster::{client_ids, connecting},
    connection::admitted::Admitted,
    diagnostics::{
        incidents::{CONNECT_REFUSED, Event},
        model::Kind,
    },
    lifecycle::opening::{self, NotOpened, SessionRequest},
    limits::{CONNECT_BYTES_MAX, LINGER, STRANGER_BYTES_FREE},
    loops::VIA,
    quotas::Permit,
    session::{
        SharedSession, authorization,
        hub::{Hub, Plane},
    },
    stats::Stats,
    transport::{
        linger::drain,
        origin::{Origin, Stream},
    },
};

/// Carries out the whole handshake. `buffer` contains the first bytes. The caller limits the time.
pub(crate) async fn shake(
    acceptor: &Acceptor,
    stream: &mut dyn Stream,
    origin: &Origin,
    mut buffer: Vec<u8>,
) -> Result<Admitted, Refusal> {
    let hub = &*acceptor.hub;
    let used = origin.arrival.note_in(read_packet(acceptor, stream, &mut buffer, None)).await?;
    let mut request = match understand(hub, &buffer) {
        Ok(request) => request,
        Err(answer) => return refuse_packet(&hub.stats, stream, answer).await,
    };
    hub.stats.counters.totals.packets_received.add(1);
    buffer.drain(..used);
    if let Some(name) = &origin.certified {
        request.username = Some(Arc::clone(name));
    }
    if hub.plane.node.cluster().is_some()
        && !Box::pin(connecting::await_nodes(&hub.plane, &hub.replication, stream, &mut buffer)).await
    {
        return Err(Refusal::Abandoned);
    }
    if !is_operator(&request, origin) && !new_node::has_accounts(&acceptor.hub).await {
        let rejection = Rejection::new(ReasonCode::SERVER_UNAVAILABLE, new_node::REFUSAL);
        return refuse(hub, stream, &request, origin, rejection).await;
    }
    let asked_at = hub.access.changes();

    let mut last_data = None;
    let mut admission = (Verification::Proven, None);
    let turn = wait_for_turn(acceptor, &request, origin).await;
    if request.terms.authentication_method.is_none() {
        match admit(&hub.plane, &hub.access, &mut request, origin, turn).await {
            Ok(admitted) => admission = admitted,
            Err(denial) => return refuse(hub, stream, &request, origin, denial.into()).await,
        }
    } else if hub.access.authenticator.is_realm(origin.listener.name()) {
        let why = "this listener only supports password authentication";
        return refuse(hub, stream, &request, origin, Rejection::new(ReasonCode::BAD_AUTHENTICATION_METHOD, why)).await;
    } else {
        match authenticate(acceptor, stream, &mut buffer, &request).await {
            Ok((username, data)) => {
                end_turn(turn, Ok(()), ReasonCode::NOT_AUTHORIZED);
                request.credential = hub.access.authenticator.credential(origin.listener.name(), Some(&username), &[]);
                request.username = Some(username);
                last_data = Some(data);
            }
            Err(Refusal::Refused(reason, why)) => {
                end_turn(turn, Err(reason), ReasonCode::NOT_AUTHORIZED);
                return refuse(hub, stream, &request, origin, Rejection::new(reason, why)).await;
            }
            Err(other) => return Err(other), // an aborted exchange reveals nothing about the password
        }
    }
    let (verification, grant) = admission;
    let (identity, permit) = match judge(hub, &mut request, origin, verification, grant) {
        Ok(admitted) => admitted,
        Err(rejection) => return refuse(hub, stream, &request, origin, rejection).await,
    };
    let opened = open(&acceptor.hub, &identity, &request, origin, last_data.as_deref(), !buffer.is_empty()).await;
    match opened {
        Ok(session) => {
            // An update of all sessions or a ban in the meantime may have missed this connection.
            if hub.access.changes() != asked_at {
                authorization::access_changed(hub, &mut session.lock());
            }
            Ok(admitted(request, session, identity, permit, buffer))
        }
        Err(NotOpened::Refused(reason, why)) => {
            refuse(hub, stream, &request, origin, Rejection::new(reason, why)).await
        }
        Err(NotOpened::Overtaken(will_action)) => {
            say_last(stream, &will_action).await?;
            Err(Refusal::Overtaken)
        }
    }
}

/// Answers a first packet that is refused before any login.
async fn refuse_packet(stats: &Stats, stream: &mut dyn Stream, answer: Answer) -> Result<Admitted, Refusal> {
    let Answer { bytes, refusal } = answer;
    let reason = if let Refusal::Refused(reason, _) = refusal { reason } else { ReasonCode::PROTOCOL_ERROR };
    stats.counters.refused_connects.add(reason.name());
    say_last(stream, &bytes).await?;
    Err(refusal)
}

fn admitted(
    request: Request,
    session: Arc<SharedSession>,
    identity: Arc<Identity>,
    permit: Option<Permit>,
    rest: Vec<u8>,
) -> Admitted {
    let Request { terms, limits, reloads, offers_deflate, .. } = request;
    let offers_deflate = offers_deflate && rest.is_empty();
    let packet_bytes_max = limits.packet_bytes_max;
    Admitted { session, identity, terms, packet_bytes_max, reloads, permit, rest, offers_deflate }
}

async fn open(
    hub: &Arc<Hub>,
    identity: &Arc<Identity>,
    request: &Request,
    origin: &Origin,
    data: Option<&[u8]>,
    has_more: bool,
) -> Result<Arc<SharedSession>, NotOpened> {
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
            return Err(NotOpened::Refused(ReasonCode::SERVER_UNAVAILABLE, why));
        }
        Box::pin(connecting::use_links(&hub.plane, &hub.tenants, identity, will)).await;
        if !client_ids::is_fresh(identity, terms)
            && Box::pin(client_ids::is_anothers_elsewhere(&hub.plane, &hub.registry, identity)).await
        {
            return Err(opening::ANOTHERS);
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
    stream: &mut dyn Stream,
    request: &Request,
    origin: &Origin,
    Rejection { reason, why, topic }: Rejection,
) -> Result<Admitted, Refusal> {
    let terms = &request.terms;
    let mut shown = identity(request, origin, Verification::Claimed);
    shown.client_id = without_secret(&shown.client_id).into();
    shown.username = shown.username.as_deref().map(|name| without_secret(name).into());
    let detail = format!("{reason}: {why}");
    hub.diagnostics.note(&Event { topic: &topic, ..Event::of(Kind::Refusal, &shown, CONNECT_REFUSED, &detail) });
    hub.access.devices.service().inspect(|service| service.handle_refusal(&request.client_id));
    hub.stats.counters.refused_connects.add(reason.name());
    let mut bytes = Vec::new();
    let reason_string = if terms.problem_information { &*why } else { "" };
    refuse_connect(terms.version, reason, reason_string, terms.packet_bytes_max, &mut bytes);
    say_last(stream, &bytes).await?;
    Err(Refusal::Refused(reason, why))
}

/// Writes the last packet and waits until the client has closed, because a TCP reset could discard the packet. The
/// caller limits the time.
async fn say_last(stream: &mut dyn Stream, bytes: &[u8]) -> std::io::Result<()> {
    if bytes.is_empty() {
        return Ok(());
    }
    stream.write_all(bytes).await?;
    stream.shutdown().await?;
    tokio::time::timeout(LINGER, drain(stream)).await.unwrap_or(Ok(()))
}

/// Reads until the buffer begins with a complete packet, and returns the packet's length. An invalid packet counts as
/// complete; the caller finds the fault when decoding.
async fn read_packet(
    acceptor: &Acceptor,
    stream: &mut dyn Stream,
    buffer: &mut Vec<u8>,
    version: Option<Version>,
) -> Result<usize, Refusal> {
    let rules = Rules { role: Role::Server, version, max_packet_size: CONNECT_BYTES_MAX };
    let mut gathered = Gathered { acceptor, charges: Default::default() };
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
            if acceptor.strangers.is_spent() {
                return Err(Refusal::NoRoom);
            }
            gathered.charge(buffer.capacity());
        }
    }
}

/// Memory for a large packet from a client that is not authenticated yet. Dropping it releases the memory from the
/// budgets, even if the packet never arrives completely.
struct Gathered<'a> {
    acceptor: &'a Acceptor,
    /// Charges on the node's budget, and on the part of it for unauthenticated clients.
    charges: [Charge; 2],
}

impl Gathered<'_> {
    fn charge(&mut self, bytes: usize) {
        for (charge, budget) in self.charges.iter_mut().zip([&self.acceptor.hub.plane.budget, &self.acceptor.strangers])
        {
            charge.set(budget, bytes);
        }
    }
}

impl Drop for Gathered<'_> {
    fn drop(&mut self) {
        self.charge(0);
    }
}

/// Waits until the address may try a password; `None` if there is no password to check. The caller limits the time.
async fn wait_for_turn<'h>(acceptor: &'h Acceptor, request: &Request, origin: &Origin) -> Option<LoginAttempt<'h>> {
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
            Guess { user: hash(name.as_bytes()), password: hash(password) }
        }
        // The exchange contains the user name, but never the password. The address identifies known clients instead.
        None if has_method => Guess {
            user: hash(name_of_exchange(request.data.as_deref().unwrap_or_default())),
            password: acceptor.hub.hasher.hash_one(origin.guesses_as()),
        },
        None => return None,
    };
    Some(acceptor.login_throttle.wait(&acceptor.hub.plane.clock, origin.guesses_as(), guess).await)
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
pub(super) async fn admit(
    plane: &Plane,
    access: &AccessControl,
    request: &mut Request,
    origin: &Origin,
    turn: Option<LoginAttempt<'_>>,
) -> Result<(Verification, Option<Grant>), Denial> {
    let username = request.username.clone();
    // An authority has to judge the client identifier that the session will have.
    let by_user = username.clone().filter(|_| origin.listener.names_clients_by_user());
    let client_id = by_user.unwrap_or_else(|| Arc::clone(&request.client_id));
    if origin.certified.is_none() {
        let password = request.password.as_deref().unwrap_or_default();
        request.credential = access.authenticator.credential(origin.listener.name(), username.as_deref(), password);
    }
    let login = Login { client_id, username, password: request.password.take(), origin: origin.clone() };
    let admitted = login.check(plane, access, turn.as_ref()).await;
    let is_stranger = admitted.as_ref().is_ok_and(|one| one.grant.as_ref().is_some_and(Grant::is_to_provision));
    let outcome = admitted.as_ref().map(drop).map_err(|denial| denial.0);
    end_turn(turn.filter(|_| !is_stranger), outcome, ReasonCode::BAD_USER_NAME_OR_PASSWORD);
    let Admission { client_id, username, verification, grant } = admitted?;
    request.username = username;
    if is_stranger {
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
    stream: &mut dyn Stream,
    buffer: &mut Vec<u8>,
    request: &Request,
) -> Result<(Arc<str>, Vec<u8>), Refusal> {
    let hub = &*acceptor.hub;
    let refused = |reason| Refusal::Refused(reason, "enhanced authentication failed".into());
    let method = request.terms.authentication_method.as_deref().unwrap_or_default();
    let mut exchange = Exchange::begin(&hub.access, method).map_err(refused)?;
    let mut data = request.data.clone().unwrap_or_default();
    loop {
        match exchange.step(&hub.access, &data).map_err(refused)? {
            Reply::Done(username, data) => return Ok((username, data)),
            Reply::Continue(answer) => {
                let mut bytes = Vec::new();
                write_auth(ReasonCode::CONTINUE_AUTHENTICATION, method, Some(&answer), Version::V5, &mut bytes);
                stream.write_all(&bytes).await?;
                stream.flush().await?;
            }
        }
        let used = read_packet(acceptor, stream, buffer, Some(Version::V5)).await?;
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
        hub.stats.counters.totals.packets_received.add(1);
        buffer.drain(..used);
    }
}
