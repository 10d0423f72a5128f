//! Ties the registry's components together and handles calls from the broker.

use std::sync::Arc;

use parking_lot::Mutex;
use primer::frontend::{cluster::Confirmation, routing::RetainedPage};
use primer_access::device_secret::looks_like_secret;
use primer_broker::{
    access::{AuthRequest, Denial, Grant, Identity, ReasonCode, is_assigned},
    devices::{
        ClosedConnection, DeviceHost, DeviceLogin, DeviceService, PublishDecision, RetainedVisitor, TrafficTotals,
    },
};
use primer_core::{
    address::{DEVICE, PROVISION_REQUEST, PROVISION_RESPONSE, SHADOW},
    commit::Refused,
    shares::TenantId,
};
use primer_devices::{
    claim::{self, ClaimError},
    flapping::FlappingDetector,
    presence::DeviceConnection,
    registration::is_id,
    sparkplug,
};
use primer_diagnostic::{Diagnostic, with_inline_hint};

use crate::{
    certificates::CertificateAuthority, claims::ClaimStore, limits::PROVISION_S, options::RegistryOptions,
    presences::PresenceTracker, registry::RegisteredDevices, sparkplug::Sparkplug, twins::Twins,
    write_requests::SaveQueue,
};

/// Maximum length in bytes of a username in a presence row.
const USER_BYTES_MAX: usize = 128;

#[derive(Debug)]
pub(crate) struct RegistryService {
    pub(crate) host: DeviceHost,
    pub(crate) saver: Arc<SaveQueue>,
    pub(crate) registry: RegisteredDevices,
    pub(crate) presences: PresenceTracker,
    pub(crate) claims: ClaimStore,
    pub(crate) flapping: Mutex<FlappingDetector>,
    pub(crate) twins: Option<Twins>,
    pub(crate) sparkplug: Option<Sparkplug>,
}

impl RegistryService {
    pub(crate) fn new(host: DeviceHost, options: &RegistryOptions, authority: Option<CertificateAuthority>) -> Self {
        let saver = Arc::default();
        Self {
            registry: RegisteredDevices::new(&host, &saver),
            presences: PresenceTracker::new(&host, &saver, options),
            claims: ClaimStore::new(&host, &saver, authority),
            flapping: Mutex::default(),
            twins: options.twin_bytes_max.map(|bytes_max| Twins::new(&host, &saver, bytes_max)),
            sparkplug: options.is_sparkplug_aware.then(|| Sparkplug::new(&host, &saver)),
            host,
            saver,
        }
    }

    /// Returns the topic prefixes that the service handles.
    pub(crate) fn prefixes(&self) -> Vec<&'static str> {
        let sparkplug_prefixes =
            self.sparkplug.iter().flat_map(|_| [sparkplug::TOPIC_PREFIX, sparkplug::CERTIFICATE_PREFIX]);
        let twin_prefixes = self.twins.iter().map(|_| SHADOW);
        [DEVICE, PROVISION_REQUEST, PROVISION_RESPONSE]
            .into_iter()
            .chain(twin_prefixes)
            .chain(sparkplug_prefixes)
            .collect()
    }

    /// Handles a request for credentials, responding once the registration is durable.
    fn provision(&self, identity: &Identity, payload: &[u8]) -> PublishDecision {
        if let Err(why) = self.saver.admits(TenantId::NOBODY) {
            return PublishDecision::Refused(why);
        }
        let result = self.claims.redeem(&self.registry, &self.presences, identity.peer.ip(), payload);
        match &result {
            Ok((name, _)) => self.host.record_change(identity, &format!("claim {name}")),
            Err(error) => {
                let error = with_inline_hint(&error.clone().into());
                self.host.note_refusal(identity, &format_args!("device provisioning failed: {error}"));
            }
        }
        let host = self.host.clone();
        let client_id = Arc::clone(&identity.client_id);
        let confirmation = Confirmation::of(1);
        let confirmed = Arc::clone(&confirmation);
        let has_changed = result.is_ok();
        let answer = move |is_durable: bool| {
            let failure = || {
                let error = Diagnostic::new("failed to write the device registration to disk");
                Err(ClaimError::Failed(error.with_hint("try again later")))
            };
            let result = if is_durable { result } else { failure() };
            let response = claim::response(result.as_ref().map(|(name, credentials)| (&**name, &**credentials)));
            host.send_to(&client_id, PROVISION_RESPONSE, &response);
            confirmed.confirm(Ok(()));
            Vec::new()
        };
        // Unauthenticated clients must not be able to trigger commits.
        if has_changed {
            self.saver.then(payload.len(), answer);
        } else {
            drop(answer(true));
        }
        PublishDecision::Taken(confirmation)
    }

    /// Returns true if the registry tracks this client's presence.
    fn remembers(&self, client_id: &str) -> bool {
        let is_edge_node = self.sparkplug.is_some() && client_id.starts_with(sparkplug::TOPIC_PREFIX);
        is_id(client_id) && !is_assigned(client_id) && !is_edge_node
    }
}

fn link(identity: &Identity, level: u8) -> DeviceConnection {
    let user = identity.username.as_deref().map(|name| name[..name.floor_char_boundary(USER_BYTES_MAX)].to_owned());
    DeviceConnection {
        node: 0,
        address: Some((identity.peer.ip().to_canonical(), identity.peer.port()).into()),
        level,
        user,
    }
}

impl DeviceService for RegistryService {
    fn log_in(&self, attempt: &AuthRequest<'_>) -> Option<Result<DeviceLogin, Denial>> {
        let is_claim_login = attempt.username == Some(claim::USER) && attempt.password.is_none_or(<[u8]>::is_empty);
        if is_claim_login && self.claims.has_unexpired_claim() {
            let grant = Grant::to_provision(self.host.node().backend().clock().unix_ms() / 1_000 + PROVISION_S);
            return Some(Ok(DeviceLogin { names: None, grant }));
        }
        self.registry.log_in(attempt)
    }

    fn has_logins(&self) -> bool {
        !self.registry.table.is_empty() || !self.claims.table.is_empty()
    }

    fn is_secret(&self, text: &[u8]) -> bool {
        std::str::from_utf8(text).is_ok_and(looks_like_secret) && self.registry.owner(text).is_some()
    }

    fn admit(&self, identity: &mut Identity) -> Result<(), Denial> {
        self.registry.admit(identity)?;
        let DeviceConnection { address, user, .. } = link(identity, 0);
        // A client with a different user cannot take over the session, so it must not use up the device's allowed
        // takeovers.
        let holder = self.presences.holder(&identity.client_id).filter(|(_, holder)| *holder == user);
        let Some(((holder, _), address)) = holder.zip(address) else { return Ok(()) };
        match self.flapping.lock().allows(
            self.host.node().backend().clock().now_ms(),
            &identity.client_id,
            holder,
            address.ip(),
        ) {
            true => Ok(()),
            false => Err((ReasonCode::CONNECTION_RATE_EXCEEDED, "client ID is in use by another device")),
        }
    }

    fn may_stay(&self, identity: &Identity) -> bool {
        self.registry.may_stay(identity)
    }

    fn login_for_device(&self, id: &str) -> Option<DeviceLogin> {
        Some(crate::registry::login(id.into(), self.registry.get(id)?))
    }

    fn present_identity(&self, identity: &Identity) -> Option<Identity> {
        self.registry.present_identity(identity)
    }

    fn handle_connect(&self, identity: &Identity, protocol_level: u8, totals: TrafficTotals) {
        if self.registry.record_credential_use(identity) {
            self.saver.save_now();
        }
        if self.remembers(&identity.client_id) {
            self.presences.connect(&identity.client_id, link(identity, protocol_level), totals);
        }
    }

    fn handle_disconnect(&self, identity: &Identity, departure: ClosedConnection<'_>) {
        if let Some(aware) = &self.sparkplug {
            aware.handle_disconnect(&self.presences, identity, &departure);
        }
        if self.remembers(&identity.client_id) {
            self.presences.disconnect(&identity.client_id, departure);
        }
    }

    fn handle_refusal(&self, client_id: &str) {
        if self.presences.get(client_id).is_some() || self.registry.get(client_id).is_some() {
            self.presences.refuse(client_id);
        }
    }

    fn handle_publish(&self, by: Option<&Identity>, topic: &str, payload: &[u8]) -> PublishDecision {
        let provisioning = by.filter(|by| by.is_provisioning());
        match (provisioning, &self.twins, &self.sparkplug) {
            (Some(provisioning), ..) if topic == PROVISION_REQUEST => self.provision(provisioning, payload),
            (Some(_), ..) => PublishDecision::Refused(Refused::NotAuthorized),
            (_, Some(twins), _) if topic.starts_with(SHADOW) => {
                twins.handle_publish(by.map_or(TenantId::NOBODY, Identity::tenant), topic, payload)
            }
            (.., Some(aware)) if topic.starts_with(sparkplug::TOPIC_PREFIX) => {
                aware.handle_publish(&self.presences, by, by.map(|by| link(by, 0)).unwrap_or_default(), topic, payload)
            }
            // Without claims, these are ordinary topics that a bridge may forward to ThingsBoard.
            _ if topic.starts_with('/') && (topic != PROVISION_RESPONSE || self.claims.table.is_empty()) => {
                PublishDecision::Pass(None)
            }
            _ => PublishDecision::Refused(Refused::NotAuthorized),
        }
    }

    fn look_up(
        &self,
        filter: &str,
        after: Option<&str>,
        steps: &mut usize,
        take: &mut RetainedVisitor<'_>,
    ) -> RetainedPage {
        match &self.twins {
            _ if filter.starts_with(DEVICE) => self.presences.look_up(filter, after, steps, take),
            Some(twins) if filter.starts_with("$aws/") => twins.look_up(filter, after, steps, take),
            _ => RetainedPage::End,
        }
    }
}
