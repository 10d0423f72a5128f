//! The serialized form of a client's identity, used in the store, between nodes and in dumps. It allows permission
//! checks after the client has disconnected.

use std::{net::IpAddr, ops::Not, sync::Arc};

use prost::Message;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::access::{Credential, Grant, Identity, SecretRef, Verification};

/// An [`Identity`] without its secret and port.
#[derive(Clone, PartialEq, Eq, Message, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IdentityRecord {
    /// Client identifier.
    #[prost(string, tag = "1")]
    pub client_id: String,
    /// Username, if the client sent one.
    #[prost(string, optional, tag = "2")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// IP address.
    #[prost(string, tag = "3")]
    pub address: String,
    /// True if the username was verified.
    #[prost(bool, tag = "4")]
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_proven: bool,
    /// See [`Identity::is_certified`].
    #[prost(bool, tag = "5")]
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_certified: bool,
    /// See [`Identity::is_local`].
    #[prost(bool, tag = "6")]
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_local: bool,
    /// See [`Identity::is_operator`].
    #[prost(bool, tag = "7")]
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_operator: bool,
    /// See [`Identity::allow_anonymous`].
    #[prost(bool, optional, tag = "8")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allow_anonymous: Option<bool>,
    /// The [`Grant`] as JSON. In a dump it appears as an object rather than a string.
    #[prost(string, optional, tag = "9")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(serialize_with = "serialize_grant", deserialize_with = "deserialize_grant")]
    pub grant: Option<String>,
    /// Password or API key that the client used. Omitted from the sessions in a dump.
    #[prost(message, optional, tag = "10")]
    #[serde(skip)]
    pub secret: Option<SecretRef>,
}

impl IdentityRecord {
    /// Creates a record from an identity.
    #[must_use]
    pub fn new(identity: &Identity) -> Self {
        Self {
            client_id: identity.client_id.to_string(),
            user: identity.username.as_deref().map(Into::into),
            address: identity.peer.ip().to_canonical().to_string(),
            is_proven: identity.verification == Verification::Proven,
            is_certified: identity.is_certified,
            is_local: identity.is_local,
            is_operator: identity.is_operator,
            allow_anonymous: identity.allow_anonymous,
            grant: identity.grant.as_ref().map(|grant| grant.to_stored()),
            secret: identity.credential.secret().cloned(),
        }
    }

    /// Decodes a record. Returns `None` if the bytes or the address are invalid, including for empty input, which has
    /// no address.
    #[must_use]
    pub fn read(value: &[u8]) -> Option<Self> {
        Self::decode(value).ok().filter(|record| record.ip().is_some())
    }

    /// Converts the record to an identity with port 0. Returns `None` if the address is invalid.
    #[must_use]
    pub fn to_identity(&self) -> Option<Identity> {
        Some(Identity {
            client_id: self.client_id.as_str().into(),
            username: self.user.as_deref().map(Into::into),
            peer: (self.ip()?, 0).into(),
            verification: if self.is_proven { Verification::Proven } else { Verification::Claimed },
            is_certified: self.is_certified,
            is_local: self.is_local,
            is_operator: self.is_operator,
            allow_anonymous: self.allow_anonymous,
            grant: self.grant.as_deref().map(Grant::from_stored).map(Arc::new),
            credential: match &self.secret {
                Some(secret) => Credential::with_secret(Some(secret.clone()), || true),
                None => Credential::default(),
            },
        })
    }

    fn ip(&self) -> Option<IpAddr> {
        self.address.parse().ok()
    }
}

/// Encodes an identity as an [`IdentityRecord`].
#[must_use]
pub fn identity(identity: &Identity) -> Vec<u8> {
    IdentityRecord::new(identity).encode_to_vec()
}

/// Decodes the bytes written by [`identity`].
#[must_use]
pub fn read_identity(value: &[u8]) -> Option<Identity> {
    IdentityRecord::decode(value).ok()?.to_identity()
}

/// The error for a stored identity that cannot be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CorruptIdentity;

/// Decodes the identity on whose behalf a stored message will be published. Empty bytes mean the message needs no
/// permission check.
///
/// # Errors
/// Fails if the identity is corrupt. The message must then not be published, because its permissions cannot be checked.
pub(crate) fn read_publisher(value: &[u8]) -> Result<Option<Identity>, CorruptIdentity> {
    if value.is_empty() {
        return Ok(None);
    }
    read_identity(value).map(Some).ok_or(CorruptIdentity)
}

fn serialize_grant<S: Serializer>(json: &Option<String>, serializer: S) -> Result<S::Ok, S::Error> {
    json.as_deref().map(Grant::from_stored).serialize(serializer)
}

fn deserialize_grant<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    let grant = Option::<Grant>::deserialize(deserializer)?;
    Ok(grant.map(|grant| grant.to_stored()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::Issuer;

    #[test]
    fn identity_round_trips_through_store_and_dump() {
        let addresses = ["10.0.0.7:0", "[2001:db8::1]:0"];
        for (index, username) in [None, Some(""), Some("größe")].into_iter().enumerate() {
            for allow_anonymous in [None, Some(false), Some(true)] {
                let is = |place: usize| place == index;
                let client = Identity {
                    client_id: "c-1".into(),
                    username: username.map(Into::into),
                    peer: addresses[index % 2].parse().unwrap(),
                    verification: if is(0) { Verification::Proven } else { Verification::Claimed },
                    is_local: is(1),
                    credential: Credential::default(),
                    is_certified: is(2),
                    allow_anonymous,
                    is_operator: is(0),
                    grant: allow_anonymous.map(|_| Arc::new(Grant::new(Issuer::Hook))),
                };
                let bytes = identity(&client);
                assert_eq!(read_identity(&bytes).as_ref(), Some(&client));
                let json = serde_json::to_value(IdentityRecord::read(&bytes).unwrap()).unwrap();
                assert_eq!(json["grant"].is_object(), client.grant.is_some());
                assert_eq!(serde_json::from_value::<IdentityRecord>(json).unwrap().to_identity(), Some(client));
            }
        }
    }

    /// A session with no known client has empty bytes in its row instead of an identity.
    #[test]
    fn empty_bytes_decode_to_none() {
        assert_eq!(read_identity(&[]), None);
        assert_eq!(IdentityRecord::read(&[]), None);
    }

    #[test]
    fn protobuf_tags_are_stable() {
        let bytes = b"\x0A\x01c\x12\x01u\x1A\x03::1\x20\x01\x28\x01\x30\x01\x38\x01\x40\x00";
        let record = IdentityRecord {
            client_id: "c".into(),
            user: Some("u".into()),
            address: "::1".into(),
            is_proven: true,
            is_certified: true,
            is_local: true,
            is_operator: true,
            allow_anonymous: Some(false),
            grant: None,
            secret: None,
        };
        assert_eq!(record.encode_to_vec(), bytes);
    }
}
