//! Exposes registered devices as definitions that can be managed in a file.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
    sync::Arc,
};

use primer::frontend::definitions::{
    Catalog, CatalogChanges, CatalogFuture, DefinitionAuthor, DefinitionKey, DefinitionKind, Definitions,
    parse_definition,
};
use primer_access::device_secret::looks_like_secret;
use primer_broker::bridging::BridgeHandle;
use primer_devices::registration::{ProvisioningStage, Registration, SecretHash};
use primer_diagnostic::Diagnostic;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    handler::{devices::check_id, saved},
    registry::renew,
    service::RegistryService,
};

/// A registered device, as it is written in a site file.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DeviceDefinition {
    /// The secret printed by `primer device create`. Only its hash is stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    secret: Option<String>,
    /// SHA-256 of the secret, in hexadecimal. Without this or `secret`, an existing secret is kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    secret_hash: Option<String>,
    /// Username that the device must connect with.
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<String>,
    /// ACL groups.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    groups: Vec<String>,
    /// User-defined tags.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tags: BTreeMap<String, String>,
}

impl DeviceDefinition {
    /// Validates the definition and the device's ID.
    ///
    /// # Errors
    /// Returns an error for the first invalid field.
    pub fn check(&self, id: &str) -> Result<(), Diagnostic> {
        check_id(id)?;
        self.update(Registration::default())?.check()
    }

    fn of(registration: Registration) -> Self {
        let hex = |SecretHash(bytes)| {
            bytes.iter().fold(String::new(), |mut text, byte| {
                let _ = write!(text, "{byte:02x}");
                text
            })
        };
        let Registration { secret, user, groups, tags, .. } = registration;
        Self { secret: None, secret_hash: secret.map(hex), user, groups, tags }
    }

    /// Applies this definition's fields to `before`.
    fn update(&self, before: Registration) -> Result<Registration, Diagnostic> {
        let secret = match (&self.secret, &self.secret_hash) {
            (None, None) => before.secret,
            (Some(secret), None) if looks_like_secret(secret) => Some(SecretHash::of(secret.as_bytes())),
            (Some(_), None) => {
                return Err(Diagnostic::new("`secret` must be `pd_` followed by 43 letters, digits, `-` or `_`")
                    .with_hint("generate one with `echo pd_$(openssl rand -base64 32 | tr '+/' '-_' | tr -d =)`"));
            }
            (None, Some(hex)) => Some(parse_hash(hex).ok_or("`secret_hash` must be 64 hexadecimal digits")?),
            (Some(_), Some(_)) => return Err("specify either `secret` or `secret_hash`, not both".into()),
        };
        let Self { user, groups, tags, .. } = self.clone();
        Ok(Registration { secret, user, groups, tags, ..before })
    }
}

impl std::fmt::Debug for DeviceDefinition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DeviceDefinition").field("user", &self.user).finish_non_exhaustive()
    }
}

fn parse_hash(hex: &str) -> Option<SecretHash> {
    let digits: Vec<u8> = hex.chars().map(|c| c.to_digit(16).map(|digit| digit as u8)).collect::<Option<_>>()?;
    let (pairs, []) = digits.as_chunks() else { return None };
    Vec::from_iter(pairs.iter().map(|[high, low]| high << 4 | low)).try_into().ok().map(SecretHash)
}

pub(crate) struct DeviceCatalog(pub(crate) Arc<RegistryService>, pub(crate) BridgeHandle);

impl Catalog for DeviceCatalog {
    fn kinds(&self) -> &'static [DefinitionKind] {
        &[DefinitionKind::Device]
    }

    /// Omits devices that await approval, because applying an export must not approve them.
    fn list(&self) -> Definitions {
        let mut all = Definitions::new();
        self.0.registry.table.for_each(|id, row| {
            let registration = Registration::decode(row);
            if registration.stage != ProvisioningStage::Pending {
                all.insert(DefinitionKind::Device.key(id), json!(DeviceDefinition::of(registration)));
            }
        });
        all
    }

    fn resolve(
        &self,
        key: &DefinitionKey,
        wanted: &Value,
        _: Option<&Value>,
        _: DefinitionAuthor,
    ) -> Result<Value, Diagnostic> {
        let definition: DeviceDefinition = parse_definition(wanted)?;
        definition.check(&key.name)?;
        // Whoever requested a pending ID must not inherit the definition.
        let before = self.0.registry.get(&key.name).filter(|known| known.stage != ProvisioningStage::Pending);
        Ok(json!(DeviceDefinition::of(definition.update(before.unwrap_or_default())?)))
    }

    fn check(&self, changes: &CatalogChanges) -> Result<(), Diagnostic> {
        // A registration is a single row, so writing it now would erase a secret that only the cluster knows.
        if !self.1.has_accounts() {
            return Err(Diagnostic::new("this node has not received the cluster's devices yet")
                .with_hint("try again when `primer health` succeeds"));
        }
        let stored = self.list();
        if changes.iter().any(|(key, value)| value.is_some() && !stored.contains_key(key)) {
            self.0.registry.check_capacity()?;
        }
        let unchanged = stored.iter().filter(|(key, _)| !changes.contains_key(key));
        let changed = changes.iter().filter_map(|(key, value)| Some((key, value.as_ref()?)));
        let mut hashes = BTreeSet::new();
        for (key, value) in unchanged.chain(changed) {
            if value["secret_hash"].as_str().is_some_and(|hash| !hashes.insert(hash)) {
                return Err(Diagnostic::new(format!("{key} has the same secret as another device"))
                    .with_hint("each device needs its own secret; to share a login, define a user instead"));
            }
        }
        Ok(())
    }

    fn store(&self, changes: &CatalogChanges) -> Result<(), Diagnostic> {
        let now_s = self.0.host.node().backend().clock().unix_ms() / 1_000;
        for (key, value) in changes {
            self.0.registry.update(&key.name, |known| {
                let Some(value) = value else {
                    // The row stays, because other nodes discard the session of a device whose row is deleted.
                    let Some(Registration { revision, created_s, .. }) = known else { return Ok(None) };
                    let mut revoked = Registration { revision, created_s, ..Registration::default() };
                    return renew(&mut revoked, false).map(|_| Some(revoked));
                };
                let before = known.filter(|known| known.stage != ProvisioningStage::Pending);
                let base =
                    before.clone().unwrap_or_else(|| Registration { created_s: now_s, ..Registration::default() });
                let mut after = parse_definition::<DeviceDefinition>(value)?.update(base)?;
                // Changing only the tags does not disconnect the device.
                if before.is_none_or(|before| after != Registration { tags: after.tags.clone(), ..before }) {
                    after.stage = ProvisioningStage::Active;
                    renew(&mut after, false)?;
                }
                Ok::<_, Diagnostic>(Some(after))
            })?;
        }
        self.0.saver.save_now();
        Ok(())
    }

    fn flush<'c>(&'c self, _: &'c CatalogChanges) -> CatalogFuture<'c> {
        Box::pin(saved(&self.0))
    }
}
