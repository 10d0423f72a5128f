//! Admission checks for an authenticated client at CONNECT: bans, the device registry, will permissions and quotas.

use std::{borrow::Cow, sync::Arc};

use primer_mqtt::ReasonCode;

use super::connect_packet::ConnectRequest;
use crate::{
    access::{Denial, Grant, Identity, Issuer, Verification},
    bans,
    diagnostics::model::cut,
    quotas::QuotaPermit,
    session::{authorization, hub::Hub, reserve},
    transport::origin::ConnectionOrigin,
};

pub(super) const CONNECTION_LIMIT: &str = "connection limit reached";

/// Why a CONNECT was rejected.
pub(super) struct ConnectRejection {
    pub(super) reason: ReasonCode,
    /// Explanation for the client, the log and the incident.
    pub(super) why: Cow<'static, str>,
    /// Will topic, if it is the cause; otherwise empty.
    pub(super) topic: String,
}

impl ConnectRejection {
    pub(super) fn new(reason: ReasonCode, why: impl Into<Cow<'static, str>>) -> Self {
        Self { reason, why: why.into(), topic: String::new() }
    }

    fn will_not_authorized(topic: &str) -> Self {
        let why = format!("not authorized to publish to will topic {:?}", cut(topic));
        Self { topic: topic.to_owned(), ..Self::new(ReasonCode::NOT_AUTHORIZED, why) }
    }
}

impl From<Denial> for ConnectRejection {
    fn from((reason, why): Denial) -> Self {
        Self::new(reason, why)
    }
}

/// Returns the admitted client's identity, or an error if it may not open the requested session.
pub(super) fn judge(
    hub: &Hub,
    request: &mut ConnectRequest,
    origin: &ConnectionOrigin,
    verification: Verification,
    mut grant: Option<Grant>,
) -> Result<(Arc<Identity>, Option<QuotaPermit>), ConnectRejection> {
    if origin.listener.names_clients_by_user() && grant.as_ref().is_none_or(|grant| grant.issuer != Issuer::Registry) {
        let why = "username required because this listener uses it as the client ID";
        request.client_id = request.username.clone().ok_or((ReasonCode::NOT_AUTHORIZED, why))?;
    }
    let mut identity = identity(request, origin, verification);
    identity.record_in(&tracing::Span::current());
    if hub.access.authenticator.is_realm(origin.listener.name()) {
        grant.get_or_insert_with(|| Grant::new(Issuer::Groups)).realm = Some(origin.listener.name().to_owned());
    }
    let grant = grant.map(|grant| grant.bind(&identity.client_id, identity.proven())).transpose();
    identity.grant = grant
        .map_err(|_| (ReasonCode::NOT_AUTHORIZED, "client ID or username is too long for the access rules"))?
        .map(Arc::new);
    if !origin.listener.keeps(&identity) {
        return Err(ConnectRejection::new(
            ReasonCode::SERVER_UNAVAILABLE,
            "listener was reconfigured during the handshake",
        ));
    }
    if bans::is_banned(&hub.plane.node, &identity) {
        return Err(ConnectRejection::new(ReasonCode::BANNED, "client ID, username or IP address is banned"));
    }
    hub.access.devices.service().map_or(Ok(()), |service| service.admit(&mut identity))?;
    if !authorization::admit_will(hub, &identity, &mut request.will) {
        return Err(ConnectRejection::will_not_authorized(request.will.as_ref().map_or("", |will| will.topic())));
    }
    if origin.is_over_limit && !reserve::admit_connection(hub, &identity) {
        return Err(ConnectRejection::new(ReasonCode::SERVER_BUSY, CONNECTION_LIMIT));
    }
    let identity = Arc::new(identity);
    check_memory(hub, &identity)?;
    let permit = hub.access.quotas.admit(&hub.settings.options(), &identity);
    Ok((identity, permit.map_err(|why| (ReasonCode::QUOTA_EXCEEDED, why))?))
}

/// Rejects a new session if memory is exhausted, unless the client qualifies for the reserve.
fn check_memory(hub: &Hub, identity: &Arc<Identity>) -> Result<(), Denial> {
    let denial = if hub.plane.budget.is_spent() {
        (ReasonCode::SERVER_BUSY, "broker memory limit reached")
    } else if hub.tenants.is_greedy(&hub.plane.budget, identity) {
        (ReasonCode::QUOTA_EXCEEDED, "memory quota exceeded for this user or IP address")
    } else {
        reserve::release(hub, identity);
        return Ok(());
    };
    // Existing sessions are admitted, because their backlogs may be what uses the memory.
    let has_session = hub.registry.get(&identity.client_id).is_some();
    if has_session || reserve::admit(hub, identity) { Ok(()) } else { Err(denial) }
}

pub(crate) fn identity(request: &ConnectRequest, origin: &ConnectionOrigin, verification: Verification) -> Identity {
    Identity {
        client_id: Arc::clone(&request.client_id),
        username: request.username.clone(),
        peer: origin.peer,
        verification,
        is_local: origin.is_local,
        is_certified: origin.certified.is_some() && request.terms.authentication_method.is_none(),
        allow_anonymous: origin.listener.allow_anonymous(),
        is_operator: is_operator(request, origin),
        grant: None,
        credential: origin.credential.clone().and(request.credential.clone()),
    }
}

/// An operator who provides a username gets that user's permissions instead.
pub(crate) const fn is_operator(request: &ConnectRequest, origin: &ConnectionOrigin) -> bool {
    origin.is_operator && request.username.is_none()
}
