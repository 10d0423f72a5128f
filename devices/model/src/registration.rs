//! A device's registration: its secret, user, groups and tags.
//!
//! ```text
//! row   numbers (LEB128): version 1, revision, time of creation, stage; with their lengths in front: SHA-256 of the
//!       secret, user, claim (each empty if there is none); number of groups, groups; number of tags, names and values
//! ```

use std::collections::BTreeMap;

use primer_core::{
    row::{RowReader, RowWriter},
    text::truncated,
};
use primer_diagnostic::Diagnostic;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use crate::limits::{DEVICE_ID_BYTES_MAX, DEVICE_LABELS_MAX, DEVICE_TEXT_BYTES_MAX};

const VERSION: u64 = 1;

/// SHA-256 hash of a secret. A fast hash is sufficient because the secrets are random.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SecretHash(pub [u8; 32]);

impl SecretHash {
    /// Hashes a secret.
    #[must_use]
    pub fn of(secret: &[u8]) -> Self {
        Self(Sha256::digest(secret).into())
    }

    /// Compares with another hash in constant time.
    #[must_use]
    pub fn matches(&self, other: &Self) -> bool {
        self.0.ct_eq(&other.0).into()
    }

    /// Returns the first 8 bytes, for use as an index key.
    #[must_use]
    pub fn prefix(&self) -> &[u8] {
        &self.0[..8]
    }
}

/// Provisioning stage of a device that registers through a claim.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ProvisioningStage {
    /// The device has logged in or was added by an operator. Its name can no longer be claimed.
    #[default]
    Active,
    /// The device has requested registration and is awaiting operator approval.
    Pending,
    /// The device is allowed credentials but has never used them. It may repeat its claim.
    Unused,
}

/// A registered device.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Registration {
    /// A random number whose lower half changes whenever the secret, user or groups do. Logins from other revisions are
    /// invalid.
    pub revision: u32,
    /// Creation time, in Unix seconds.
    pub created_s: u64,
    /// Provisioning stage, for a device that registered through a claim.
    pub stage: ProvisioningStage,
    /// Hash of the secret, or `None` if the device authenticates some other way.
    pub secret: Option<SecretHash>,
    /// The username assigned to the device when it logs in with its secret or, if it has none, the one it must
    /// authenticate as. Defaults to the identifier.
    pub user: Option<String>,
    /// Key of the claim that the device registered with.
    pub claim: Option<String>,
    /// The ACL file groups that the device belongs to.
    pub groups: Vec<String>,
    /// Free-form labels set by operators.
    pub tags: BTreeMap<String, String>,
}

impl Registration {
    /// Returns true if only the device itself may use its client identifier.
    #[must_use]
    pub const fn is_protected(&self) -> bool {
        self.secret.is_some() || self.user.is_some()
    }

    /// Checks the user, groups and tags against their limits.
    ///
    /// # Errors
    /// Fails if a limit is exceeded.
    pub fn check(&self) -> Result<(), Diagnostic> {
        if self.groups.len().max(self.tags.len()) > DEVICE_LABELS_MAX {
            return Err(
                format!("device must have at most {DEVICE_LABELS_MAX} groups and {DEVICE_LABELS_MAX} tags").into()
            );
        }
        let mut strings = self.user.iter().chain(&self.groups).chain(self.tags.keys()).chain(self.tags.values());
        match strings.find(|text| !is_text(text, DEVICE_TEXT_BYTES_MAX)) {
            Some(text) => Err(format!(
                "user names, groups and tags must be 1 to {DEVICE_TEXT_BYTES_MAX} bytes long with no control \
                 characters, got {:?}",
                truncated(text, 40)
            )
            .into()),
            None => Ok(()),
        }
    }

    /// Encodes the row.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut row = RowWriter::default();
        row.number(VERSION).number(self.revision.into()).number(self.created_s).number(self.stage as u64);
        row.bytes(self.secret.as_ref().map_or(&[], |hash| &hash.0));
        row.text(self.user.as_deref().unwrap_or_default()).text(self.claim.as_deref().unwrap_or_default());
        self.groups.iter().fold(row.number(self.groups.len() as u64), |row, group| row.text(group));
        self.tags.iter().fold(row.number(self.tags.len() as u64), |row, (name, value)| row.text(name).text(value));
        row.0
    }

    /// Decodes a row. An invalid row yields a registration that no client can log in with.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Self {
        Self::try_decode(bytes).unwrap_or_else(|| Self { secret: Some(SecretHash([0; 32])), ..Self::default() })
    }

    fn try_decode(bytes: &[u8]) -> Option<Self> {
        let mut row = RowReader(bytes);
        row.number().filter(|version| *version == VERSION)?;
        let revision = row.number()?.try_into().ok()?;
        let created_s = row.number()?;
        let stage = row.number()?;
        let stage = [ProvisioningStage::Active, ProvisioningStage::Pending, ProvisioningStage::Unused]
            .into_iter()
            .find(|candidate| *candidate as u64 == stage)?;
        let secret = match row.bytes()? {
            [] => None,
            hash => Some(SecretHash(hash.try_into().ok()?)),
        };
        let user = row.optional_text()?;
        let claim = row.optional_text()?;
        let groups = (0..row.number()?).map(|_| row.text().map(str::to_owned)).collect::<Option<_>>()?;
        let tags = (0..row.number()?).map(|_| Some((row.text()?.to_owned(), row.text()?.to_owned())));
        Some(Self { revision, created_s, stage, secret, user, claim, groups, tags: tags.collect::<Option<_>>()? })
    }
}

/// Returns true if `id` is a valid device identifier.
#[must_use]
pub fn is_id(id: &str) -> bool {
    is_text(id, DEVICE_ID_BYTES_MAX)
}

fn is_text(text: &str, bytes_max: usize) -> bool {
    (1..=bytes_max).contains(&text.len()) && primer_core::text::is_clean(text)
}

#[cfg(test)]
mod tests {
    use primer_access::device_secret::format_secret;

    use super::*;

    #[test]
    fn row_round_trips_and_corrupt_row_denies_login() {
        let secret = format_secret(&[7; 32]);
        let registration = Registration {
            revision: u32::MAX,
            created_s: 1_800_000_000,
            stage: ProvisioningStage::Unused,
            secret: Some(SecretHash::of(secret.as_bytes())),
            user: Some("pump".to_owned()),
            claim: Some("line-1".to_owned()),
            groups: vec!["a".to_owned(), "b".to_owned()],
            tags: BTreeMap::from([("hall".to_owned(), "süd".to_owned())]),
        };
        let row = registration.encode();
        assert_eq!(Registration::decode(&row), registration);
        for len in 0..row.len() {
            assert_eq!(Registration::decode(&row[..len]).secret, Some(SecretHash([0; 32])), "{len}");
        }
    }

    #[test]
    fn oversized_group_is_truncated_in_error() {
        let registration = Registration { groups: vec!["x".repeat(10_000)], ..Registration::default() };
        let message = registration.check().unwrap_err().message;
        assert!(message.ends_with(&format!("got \"{}…\"", "x".repeat(40))), "{message}");
    }
}
