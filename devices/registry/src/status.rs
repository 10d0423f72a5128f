//! Answers of the commands about devices. Times are in milliseconds since 1970.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// State of a device's registration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Enrolment {
    /// Not registered: the broker has only seen the client.
    #[default]
    Seen,
    /// Added by an operator.
    Added,
    /// Registered by a claim.
    Claimed,
    /// Has sent a claim, and waits for an operator's approval.
    Pending,
}

/// Device in a list.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeviceRow {
    /// Client identifier.
    pub id: String,
    /// State of the registration.
    pub enrolment: Enrolment,
    /// True while the device counts as connected.
    pub online: bool,
    /// Number of the presence, which rises with each change of `online`; 0 for a device that has never connected.
    pub number: u64,
    /// Time of the last change of `online`.
    pub since: Option<u64>,
    /// Time of the first connection.
    pub first_seen: Option<u64>,
    /// End of the last connection; the present time for a device that is online.
    pub last_seen: Option<u64>,
    /// Reason for the end of the last connection.
    pub reason: Option<String>,
    /// Address and port of the last connection.
    pub address: Option<String>,
    /// Name of the node of the last connection, in a cluster.
    pub node: Option<String>,
    /// Version of MQTT: `3.1`, `3.1.1` or `5.0`.
    pub version: Option<String>,
    /// User name.
    pub user: Option<String>,
    /// True if the device has a secret.
    pub has_secret: bool,
    /// Key of the claim by which the device has come.
    pub claim: Option<String>,
    /// Groups of the ACL file.
    pub groups: Vec<String>,
    /// Notes of operators.
    pub tags: BTreeMap<String, String>,
    /// True if the client identifier is banned.
    pub banned: bool,
}

/// Page of devices, in the order of their identifiers.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DevicePage {
    /// Devices.
    pub devices: Vec<DeviceRow>,
    /// Value of `after` for the next page; missing on the last page.
    pub next: Option<String>,
}

/// Numbers of devices.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeviceCounts {
    /// Devices that are registered.
    pub registered: u64,
    /// Devices that wait for approval.
    pub pending: u64,
    /// Devices that are online, registered or not.
    pub online: u64,
    /// Devices that have been online, and are not now.
    pub offline: u64,
    /// True if the broker keeps twins.
    pub has_twins: bool,
}

/// Device with all details.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeviceDetails {
    /// Row of the device.
    #[serde(flatten)]
    pub row: DeviceRow,
    /// Connections since the start of each node.
    pub connects: u64,
    /// Refused connections since the start of each node.
    pub refusals: u64,
    /// Messages that the device has published since the start of each node.
    pub messages: u64,
    /// Bytes from and to the device since the start of each node.
    pub bytes: u64,
    /// Nodes that do not answer, and whose counts are missing.
    #[serde(default)]
    pub missing: Vec<String>,
    /// Products that the device has announced by Home Assistant's discovery or in a Sparkplug birth.
    pub products: Vec<Product>,
    /// Names of the device's twins; an empty name for the classic shadow.
    pub twins: Vec<String>,
}

/// Product, as a device describes it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Product {
    /// Name for people.
    pub name: Option<String>,
    /// Manufacturer.
    pub manufacturer: Option<String>,
    /// Model.
    pub model: Option<String>,
    /// Version of the firmware.
    pub firmware: Option<String>,
    /// Topics of the retained messages with the description.
    pub topics: Vec<String>,
}

/// Credentials of a device that was added or changed.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeviceSecret {
    /// Client identifier.
    pub id: String,
    /// New secret. The broker keeps only its hash.
    pub secret: Option<String>,
}

/// Claim.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClaimRow {
    /// Key that the firmware sends as `provisionDeviceKey`.
    pub key: String,
    /// Secret that the firmware sends as `provisionDeviceSecret`; only in the answer to the creation.
    pub secret: Option<String>,
    /// Pattern of the allowed names, in which `*` stands for any text.
    pub names: String,
    /// Maximum number of devices.
    pub count: u64,
    /// Number of registered devices that have come by the claim.
    pub used: u64,
    /// End.
    pub until: u64,
    /// Groups of the new devices.
    pub groups: Vec<String>,
    /// `auto` or `manual`.
    pub approve: String,
}

/// Answer about a twin, as over HTTP at AWS.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TwinAnswer {
    /// HTTP status.
    pub status: u16,
    /// Name of the error, for the header `x-amzn-ErrorType`.
    pub error_type: Option<String>,
    /// Document of the shadow service.
    pub body: serde_json::Value,
}
