//! Admission of an authenticated client at CONNECT: bans, the device registry, the rights of its will, and quotas.

use std::sync::Arc;

use primer_mqtt::ReasonCode;

use super::connect_packet::Request;
use crate::{
    access::{Denial, Grant, Identity, Issuer, Verification},
    bans,
    quotas::Permit,
    session::{hub::Hub, will::Will},
    transport::origin::Origin,
};

/// Returns the identity of an admitted client, or an error if the client may not have the session that it requests.
pub(super) fn judge(
    hub: &Hub,
    request: &mut Request,
    origin: &Origin,
    verification: Verification,
    mut grant: Option<Grant>,
) -> Result<(Identity, Option<Permit>), Denial> {
    if origin.listener.names_clients_by_user() && grant.as_ref().is_none_or(|grant| grant.issuer != Issuer::Registry) {
        let why = "clients are named by their user names here, and there is none";
        request.client_id = request.username.clone().ok_or((ReasonCode::NOT_AUTHORIZED, why))?;
    }
    let mut identity = identity(request, origin, verification);
    if hub.access.authenticator.is_realm(origin.listener.name()) {
        grant.get_or_insert_with(|| Grant::new(Issuer::Groups)).realm = Some(origin.listener.name().to_owned());
    }
    let grant = grant.map(|grant| grant.bind(&identity.client_id, identity.proven())).transpose();
    identity.grant =
        grant.map_err(|_| (ReasonCode::NOT_AUTHORIZED, "the names are too long for the rules"))?.map(Arc::new);
    if !origin.listener.keeps(&identity) {
        return Err((ReasonCode::SERVER_UNAVAILABLE, "the listener has changed since the connection began"));
    }
    if bans::is_banned(&hub.plane.node, &identity) {
        return Err((ReasonCode::BANNED, "an operator has banned the client, the user or the address"));
    }
    hub.access.devices.service().map_or(Ok(()), |service| service.admit(&mut identity))?;
    if !Will::admit(hub, &identity, &mut request.will) {
        return Err((ReasonCode::NOT_AUTHORIZED, "no permission to publish to the will's topic"));
    }
    if hub.registry.get(&identity.client_id).is_none() && hub.tenants.is_greedy(&hub.plane.budget, &identity) {
        let why = "the sessions of this user, or of this address, have their share of the memory";
        return Err((ReasonCode::QUOTA_EXCEEDED, why));
    }
    let permit = hub.access.quotas.admit(&hub.settings.options(), &identity);
    Ok((identity, permit.map_err(|why| (ReasonCode::QUOTA_EXCEEDED, why))?))
}

pub(crate) fn identity(request: &Request, origin: &Origin, verification: Verification) -> Identity {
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

/// An operator who gives a user name has the rights of that user.
pub(crate) const fn is_operator(request: &Request, origin: &Origin) -> bool {
    origin.is_operator && request.username.is_none()
}
