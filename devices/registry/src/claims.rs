//! Device self-registration using claims.

use std::{net::IpAddr, ops::Bound, sync::Arc};

use parking_lot::Mutex;
use primer::frontend::storage::KeyedTable;
use primer_broker::devices::DeviceHost;
use primer_devices::{
    claim::{Claim, ClaimError, ClaimRequest},
    registration::{ProvisioningStage, Registration, SecretHash},
};
use primer_diagnostic::Diagnostic;

use crate::{
    certificates::CertificateAuthority,
    presences::PresenceTracker,
    registry::{RegisteredDevices, random, renew},
    write_requests::SaveQueue,
};

/// Tag that holds the SHA-256 hash of the public key in a device's certificate request.
const KEY_TAG: &str = "claim_key_sha256";
/// Tag that holds the address from which a device requested approval.
const ADDRESS_TAG: &str = "claim_address";

/// Claims by key.
#[derive(Debug)]
pub(crate) struct ClaimStore {
    host: DeviceHost,
    saver: Arc<SaveQueue>,
    pub(crate) table: KeyedTable,
    pub(crate) authority: Option<CertificateAuthority>,
    /// Serializes requests, so that no claim exceeds its device limit.
    turn: Mutex<()>,
}

impl ClaimStore {
    pub(crate) fn new(host: &DeviceHost, saver: &Arc<SaveQueue>, authority: Option<CertificateAuthority>) -> Self {
        let table = host.node().backend().keyed_table("devices/claims");
        let save_queue = Arc::clone(saver);
        table.share(move |_, _, _| save_queue.save_now());
        Self { host: host.clone(), saver: Arc::clone(saver), table, authority, turn: Mutex::default() }
    }

    pub(crate) fn get(&self, key: &str) -> Option<Claim> {
        self.table.get(key, |row| serde_json::from_slice(row).ok())
    }

    /// Returns true if any claim is unexpired.
    pub(crate) fn has_unexpired_claim(&self) -> bool {
        let unix_ms = self.host.node().backend().clock().common_unix_ms();
        let is_open = |row: &[u8]| serde_json::from_slice(row).is_ok_and(|claim: Claim| unix_ms < claim.until_unix_ms);
        !self.table.scan(Bound::Unbounded, |_, row| !is_open(row))
    }

    /// Registers a device in response to a request from `peer`. Returns its name and its token or certificate.
    pub(crate) fn redeem(
        &self,
        registry: &RegisteredDevices,
        presences: &PresenceTracker,
        peer: IpAddr,
        payload: &[u8],
    ) -> Result<(String, String), ClaimError> {
        let request = ClaimRequest::parse(payload)?;
        let key = &request.provision_device_key;
        let claim = self.get(key).filter(|claim| claim.has_secret(&request.provision_device_secret));
        let claim = claim.ok_or(ClaimError::NotFound)?;
        let name = match request.device_name.clone().filter(|name| !name.is_empty()) {
            Some(name) => name,
            None if claim.is_manual => {
                return Err(ClaimError::Failed("`deviceName` is required for claims with manual approval".into()));
            }
            None => claim.names.replace('*', &hexadecimal(&random().map_err(ClaimError::Failed)?[..8])),
        };
        let unix_ms = self.host.node().backend().clock().common_unix_ms();
        let _turn = self.turn.lock();
        let known = registry.get(&name);
        let stage = claim.judge(unix_ms, key, registry.claimed(key), &name, known.as_ref())?;
        let is_in_use = || self.host.knows_user(&name) || registry.knows_user(&name) || presences.get(&name).is_some();
        if known.is_none() && is_in_use() {
            return Err(ClaimError::Taken);
        }
        let signed = request.csr.as_deref().map(|csr| self.sign(csr, &name, unix_ms)).transpose()?;
        let (certificate, key_hash) = signed.unzip();
        // An issued certificate cannot be withdrawn, so the name stays bound to the first key.
        if known.as_ref().and_then(|known| known.tags.get(KEY_TAG)).is_some_and(|own| Some(own) != key_hash.as_ref()) {
            return Err(ClaimError::Taken);
        }
        if stage == ProvisioningStage::Pending && known.is_some() {
            return Err(ClaimError::Pending);
        }
        registry.check_capacity().map_err(ClaimError::Failed)?;
        let created_s = unix_ms / 1_000;
        let fresh = Registration { created_s, groups: claim.groups, claim: Some(key.clone()), ..Default::default() };
        let mut new = Registration { stage, secret: None, ..known.clone().unwrap_or(fresh) };
        new.tags.extend(key_hash.map(|hash| (KEY_TAG.to_owned(), hash)));
        new.tags.extend((stage == ProvisioningStage::Pending).then(|| (ADDRESS_TAG.to_owned(), peer.to_string())));
        let secret = renew(&mut new, stage != ProvisioningStage::Pending && certificate.is_none())
            .map_err(ClaimError::Failed)?;
        if secret.is_none() {
            new.user.get_or_insert_with(|| name.clone()); // protects the identifier
        }
        registry.update(&name, |present| if present == known { Ok(Some(new)) } else { Err(ClaimError::Taken) })?;
        if stage == ProvisioningStage::Pending {
            self.saver.save_now();
            return Err(ClaimError::Pending);
        }
        Ok((name, secret.or(certificate).unwrap_or_default()))
    }

    /// Returns a signed certificate and the hash of its public key.
    fn sign(&self, request: &str, name: &str, unix_ms: u64) -> Result<(String, String), ClaimError> {
        let Some(authority) = &self.authority else {
            let error = Diagnostic::new("certificate signing is not enabled on this broker");
            return Err(ClaimError::Failed(error.with_hint("set `devices.ca_certfile`")));
        };
        let (certificate, key) =
            authority.sign(request, name, unix_ms).map_err(|why| ClaimError::Failed(why.into()))?;
        Ok((certificate, hexadecimal(&SecretHash::of(&key).0)))
    }
}

pub(crate) fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
