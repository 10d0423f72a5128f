//! Registered devices and their authentication.

use std::sync::Arc;

use hashbrown::HashMap;
use parking_lot::Mutex;
use primer::frontend::storage::{KeyedTable, PackedMap};
use primer_access::device_secret::{format_secret, looks_like_secret};
use primer_broker::{
    access::{AuthRequest, Credential, Denial, Grant, Identity, Issuer, ReasonCode},
    devices::{DeviceHost, DeviceLogin},
};
use primer_devices::registration::{ProvisioningStage, Registration, SecretHash};
use primer_diagnostic::Diagnostic;

use crate::{limits::share, write_requests::SaveQueue};

const WRONG_SECRET: Denial = (ReasonCode::BAD_USER_NAME_OR_PASSWORD, "invalid device ID or secret");

/// Revision bits that stay fixed until the device is removed. They distinguish it from a later device with the same
/// identifier.
const INCARNATION_BITS: u32 = 0xffff_0000;

/// Indexes derived from the rows. Lock this after the table.
#[derive(Debug, Default)]
struct RegistryIndex {
    /// Device identifiers, keyed by secret hash prefix.
    by_secret: PackedMap,
    /// Number of devices awaiting approval.
    pending: usize,
    /// Device counts per claim.
    claimed: HashMap<String, u64>,
    /// Device counts per user, excluding devices whose user equals their identifier.
    users: HashMap<String, u64>,
    /// Devices whose logins were invalidated, each with a flag that is true if the device was removed. `None` during
    /// startup.
    changed: Option<Vec<(Box<str>, bool)>>,
}

impl RegistryIndex {
    fn change(&mut self, id: &str, before: Option<&Registration>, after: Option<&Registration>) {
        if let Some(before) = before {
            // Another device may have taken over the secret already.
            let own = before.secret.filter(|secret| self.by_secret.get(secret.prefix()) == Some(id.as_bytes()));
            own.map(|secret| self.by_secret.remove(secret.prefix()));
            self.pending -= usize::from(before.stage == ProvisioningStage::Pending);
            before.claim.iter().for_each(|key| *self.claimed.entry_ref(key).or_insert(1) -= 1);
            if let Some(user) = before.user.as_ref().filter(|user| *user != id)
                && let Some(count @ 2..) = self.users.remove(user)
            {
                self.users.insert(user.clone(), count - 1);
            }
        }
        if let Some(after) = after {
            after.secret.iter().for_each(|secret| self.by_secret.insert(secret.prefix(), id.as_bytes()));
            self.pending += usize::from(after.stage == ProvisioningStage::Pending);
            after.claim.iter().for_each(|key| *self.claimed.entry_ref(key).or_default() += 1);
            after.user.iter().filter(|user| *user != id).for_each(|user| *self.users.entry_ref(user).or_default() += 1);
        }
    }
}

/// Registered devices.
#[derive(Debug)]
pub(crate) struct RegisteredDevices {
    host: DeviceHost,
    pub(crate) table: KeyedTable,
    index: Arc<Mutex<RegistryIndex>>,
}

impl RegisteredDevices {
    pub(crate) fn new(host: &DeviceHost, saver: &Arc<SaveQueue>) -> Self {
        let table = host.node().backend().keyed_table("devices/registry");
        let index = Arc::<Mutex<RegistryIndex>>::default();
        let observed = Arc::clone(&index);
        let saver = Arc::clone(saver);
        table.share(move |id, before, after| {
            let before = before.map(Registration::decode);
            let after = after.map(Registration::decode);
            let mut index = observed.lock();
            index.change(id, before.as_ref(), after.as_ref());
            if before.map(|row| row.revision) != after.as_ref().map(|row| row.revision) {
                index.changed.iter_mut().for_each(|changed| changed.push((id.into(), after.is_none())));
            }
            saver.save_now();
        });
        index.lock().changed = Some(Vec::new());
        Self { host: host.clone(), table, index }
    }

    pub(crate) fn get(&self, id: &str) -> Option<Registration> {
        self.table.get(id, |row| Some(Registration::decode(row)))
    }

    /// Returns the number of devices registered with a claim.
    pub(crate) fn claimed(&self, key: &str) -> u64 {
        self.index.lock().claimed.get(key).copied().unwrap_or(0)
    }

    /// Returns the number of devices awaiting approval.
    pub(crate) fn pending(&self) -> usize {
        self.index.lock().pending
    }

    /// Returns the registration and identifier of the device that has this secret.
    pub(crate) fn owner(&self, secret: &[u8]) -> Option<(Registration, Arc<str>)> {
        let hash = SecretHash::of(secret);
        let id: Arc<str> = std::str::from_utf8(self.index.lock().by_secret.get(hash.prefix())?).ok()?.into();
        Some((self.get(&id).filter(|known| known.secret.is_some_and(|own| own.matches(&hash)))?, id))
    }

    /// Returns true if a device has this name as its user.
    pub(crate) fn knows_user(&self, name: &str) -> bool {
        self.index.lock().users.contains_key(name)
    }

    /// Checks that there is enough memory and disk space for another device.
    pub(crate) fn check_capacity(&self) -> Result<(), Diagnostic> {
        if self.table.bytes() >= share(&self.host.options(), 4) {
            return Err(Diagnostic::new("device registry is full (limited to 25% of the memory or disk limit)")
                .with_hint("increase `--memory-limit` or `--disk-limit`, whichever is lower"));
        }
        check_disk(&self.host)
    }

    /// Replaces a registration with the result of `change`, and disconnects the client if that invalidates its login.
    pub(crate) fn update<E>(
        &self,
        id: &str,
        change: impl FnOnce(Option<Registration>) -> Result<Option<Registration>, E>,
    ) -> Result<Option<Registration>, E> {
        let mut result = Ok(None);
        let mut revision = None;
        self.table.update(id, |row| {
            let before = row.map(Registration::decode);
            revision = before.as_ref().map(|before| before.revision);
            result = change(before.clone());
            let after = result.as_ref().ok().filter(|after| **after != before)?;
            self.index.lock().change(id, before.as_ref(), after.as_ref());
            Some(after.as_ref().map(Registration::encode))
        });
        if result.as_ref().is_ok_and(|after| after.as_ref().map(|after| after.revision) != revision) {
            self.host.recheck_client(id);
        }
        result
    }

    /// Disconnects clients whose logins were invalidated on other nodes.
    pub(crate) fn apply_cluster_changes(&self) {
        let changed = self.index.lock().changed.replace(Vec::new());
        for (id, is_removed) in changed.into_iter().flatten() {
            if is_removed {
                let host = self.host.clone();
                primer::frontend::system::spawn(async move {
                    host.end_session(&id).await; // first, because any other end would publish the will
                    host.recheck_client(&id);
                });
            } else {
                self.host.recheck_client(&id);
            }
        }
    }

    /// Authenticates a device by its secret, which is sent as either the password or the username.
    pub(crate) fn log_in(&self, attempt: &AuthRequest<'_>) -> Option<Result<DeviceLogin, Denial>> {
        let token = attempt.username.filter(|name| looks_like_secret(name));
        let secret = token.map(str::as_bytes).or(attempt.password).unwrap_or_default();
        if !std::str::from_utf8(secret).is_ok_and(looks_like_secret) {
            let is_device = self.get(attempt.client_id).is_some_and(|known| known.secret.is_some());
            return (is_device || looks_like_secret(attempt.client_id)).then_some(Err(WRONG_SECRET));
        }
        let Some((known, id)) = self.owner(secret) else {
            // A password from the password file may look like a device secret. Otherwise, don't fall through, because
            // no other authenticator should see a device's secret.
            let is_known_user = token.is_none() && attempt.username.is_some_and(|name| self.host.knows_user(name));
            return (!is_known_user).then_some(Err(WRONG_SECRET));
        };
        // A secret copied to a device with a different name must not disconnect its owner.
        if token.is_none() && attempt.client_id != &*id && attempt.username != Some(&id) {
            return Some(Err(WRONG_SECRET));
        }
        Some(Ok(login(id, known)))
    }

    /// Returns a credential that is valid until the device's secret is replaced or removed.
    fn credential(&self, id: &Arc<str>) -> Credential {
        let (table, id) = (self.table.clone(), Arc::clone(id));
        let current = move || table.get(&id, |row| Registration::decode(row).secret);
        let secret = current();
        Credential::new(move || current() == secret)
    }

    /// Binds a secret-based login to that secret. For a device that authenticated some other way, adds its groups.
    pub(crate) fn admit(&self, identity: &mut Identity) -> Result<(), Denial> {
        if identity.grant.as_ref().is_some_and(|grant| grant.issuer == Issuer::Registry && grant.revision.is_some()) {
            identity.credential = identity.credential.clone().and(self.credential(&identity.client_id));
        }
        let has_revision = identity.grant.as_ref().is_some_and(|grant| grant.revision.is_some());
        let Some(known) = self.get(&identity.client_id).filter(|_| !has_revision) else { return Ok(()) };
        if is_device(&known, identity) {
            let grant = Arc::make_mut(identity.grant.get_or_insert_with(|| Arc::new(Grant::new(Issuer::Groups))));
            grant.groups.extend(known.groups);
            grant.revision = Some(known.revision);
        } else if known.is_protected() {
            return Err((ReasonCode::NOT_AUTHORIZED, "client ID is reserved for a registered device"));
        }
        Ok(())
    }

    pub(crate) fn may_stay(&self, identity: &Identity) -> bool {
        match (self.get(&identity.client_id), identity.grant.as_ref().and_then(|grant| grant.revision)) {
            (known, Some(revision)) => known.is_some_and(|known| known.revision == revision),
            (Some(known), None) => !known.is_protected() && !is_device(&known, identity),
            (None, None) => true,
        }
    }

    /// Returns a device's identity with its current groups. Returns `None` if the device was removed since it logged
    /// in, has a different user, or gets its permissions from a token.
    pub(crate) fn present_identity(&self, identity: &Identity) -> Option<Identity> {
        let known = self.get(&identity.client_id).filter(|known| is_authenticated_as_device_user(known, identity))?;
        let grant =
            identity.grant.as_ref().filter(|grant| matches!(grant.issuer, Issuer::Registry | Issuer::Groups))?;
        if grant.revision? & INCARNATION_BITS != known.revision & INCARNATION_BITS {
            return None;
        }
        let mut grant = Grant::clone(grant);
        grant.groups = known.groups;
        grant.revision = Some(known.revision);
        Some(Identity { grant: Some(Arc::new(grant)), ..identity.clone() })
    }

    /// Records that a device has used its credentials. Returns true on first use.
    pub(crate) fn record_credential_use(&self, identity: &Identity) -> bool {
        let Some(revision) = identity.grant.as_ref().and_then(|grant| grant.revision) else { return false };
        let activate = |known: Option<Registration>| {
            let unused = known.filter(|known| (known.revision, known.stage) == (revision, ProvisioningStage::Unused));
            unused.map(|known| Some(Registration { stage: ProvisioningStage::Active, ..known })).ok_or(())
        };
        self.update(&identity.client_id, activate).is_ok()
    }
}

/// Returns the names and groups for a device that authenticated with its secret.
pub(crate) fn login(id: Arc<str>, known: Registration) -> DeviceLogin {
    let mut grant = Grant::new(Issuer::Registry);
    grant.groups = known.groups;
    grant.revision = Some(known.revision);
    let user = known.user.map_or_else(|| Arc::clone(&id), Arc::from);
    DeviceLogin { names: Some((id, user)), grant }
}

/// Returns true if the device has no secret and the client authenticated as its user.
fn is_device(known: &Registration, identity: &Identity) -> bool {
    known.secret.is_none() && is_authenticated_as_device_user(known, identity)
}

/// Returns true if the device is approved and the client authenticated as its user.
fn is_authenticated_as_device_user(known: &Registration, identity: &Identity) -> bool {
    known.stage != ProvisioningStage::Pending
        && identity.proven() == Some(known.user.as_deref().unwrap_or(&identity.client_id))
}

/// Checks that the disk is accepting writes.
pub(crate) fn check_disk(host: &DeviceHost) -> Result<(), Diagnostic> {
    host.node().backend().storage().map_or(Ok(()), |storage| storage.admits().map_err(Diagnostic::from))
}

/// Returns random bytes from the operating system.
pub(crate) fn random() -> Result<[u8; 32], Diagnostic> {
    let mut bytes = [0; 32];
    primer::frontend::system::fill_secret(&mut bytes)
        .map_err(|_| "failed to get random bytes from the operating system")?;
    Ok(bytes)
}

/// Invalidates all of a device's logins. If `has_secret` is true, also generates and returns a new secret.
pub(crate) fn renew(registration: &mut Registration, has_secret: bool) -> Result<Option<String>, Diagnostic> {
    let [a, b, c, d, ..] = random()?;
    let random_bits = u32::from_le_bytes([a, b, c, d]);
    let before = if registration.revision == 0 { random_bits } else { registration.revision };
    let step = 1 + random_bits % !INCARNATION_BITS; // never a full wraparound, which would change nothing
    registration.revision = before & INCARNATION_BITS | before.wrapping_add(step) & !INCARNATION_BITS;
    let secret = has_secret.then(random).transpose()?.map(|bytes| format_secret(&bytes));
    secret.iter().for_each(|secret| registration.secret = Some(SecretHash::of(secret.as_bytes())));
    Ok(secret)
}
