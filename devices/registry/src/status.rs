//! Responses to device commands. Times are in Unix milliseconds.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Registration status of a device.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Enrolment {
    /// Has connected, but is not registered.
    #[default]
    Seen,
    /// Added by an operator.
    Added,
    /// Self-registered with a claim.
    Claimed,
    /// Submitted a claim and is waiting for an operator to approve it.
    Pending,
}

/// Summary of a device.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeviceRow {
    /// Client ID.
    pub id: String,
    /// Registration status.
    pub enrolment: Enrolment,
    /// Whether the device is considered online.
    pub online: bool,
    /// Presence sequence number, which increases whenever `online` changes. 0 if the device has never connected.
    pub number: u64,
    /// When `online` last changed, in Unix milliseconds.
    pub since: Option<u64>,
    /// When the device first connected, in Unix milliseconds.
    pub first_seen: Option<u64>,
    /// When the device last disconnected, in Unix milliseconds. The current time if the device is online.
    pub last_seen: Option<u64>,
    /// Reason for the last disconnect.
    pub reason: Option<String>,
    /// Address and port of the last connection.
    pub address: Option<String>,
    /// Cluster node that the device last connected to.
    pub node: Option<String>,
    /// MQTT version: `3.1`, `3.1.1` or `5.0`.
    pub version: Option<String>,
    /// User name.
    pub user: Option<String>,
    /// Whether the device has a secret.
    pub has_secret: bool,
    /// Key of the claim that the device registered with.
    pub claim: Option<String>,
    /// ACL groups.
    pub groups: Vec<String>,
    /// User-defined key-value tags.
    pub tags: BTreeMap<String, String>,
    /// Whether the client ID is banned.
    pub banned: bool,
}

/// One page of devices, sorted by ID.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DevicePage {
    /// Devices.
    pub devices: Vec<DeviceRow>,
    /// Cursor to pass as `after` to get the next page. Null on the last page.
    pub next: Option<String>,
}

/// Device counts by status.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeviceCounts {
    /// Number of registered devices.
    pub registered: u64,
    /// Number of devices pending approval.
    pub pending: u64,
    /// Number of online devices, including unregistered ones.
    pub online: u64,
    /// Number of devices that have connected before but are now offline.
    pub offline: u64,
    /// Whether device twins are enabled.
    pub has_twins: bool,
}

/// Detailed information about a device.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeviceDetails {
    /// Device summary.
    #[serde(flatten)]
    pub row: DeviceRow,
    /// Number of connections since each node started.
    pub connects: u64,
    /// Number of refused connections since each node started.
    pub refusals: u64,
    /// Number of messages published by the device since each node started.
    pub messages: u64,
    /// Bytes sent and received since each node started.
    pub bytes: u64,
    /// Nodes that did not respond and are not included in the counters.
    #[serde(default)]
    pub missing: Vec<String>,
    /// Products that the device announced through Home Assistant discovery or a Sparkplug birth message.
    pub products: Vec<Product>,
    /// Names of the device's twins. The classic shadow has an empty name.
    pub twins: Vec<String>,
}

/// Product information reported by a device.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Product {
    /// Display name.
    pub name: Option<String>,
    /// Manufacturer.
    pub manufacturer: Option<String>,
    /// Model.
    pub model: Option<String>,
    /// Firmware version.
    pub firmware: Option<String>,
    /// Topics of the retained messages that describe the product.
    pub topics: Vec<String>,
}

/// Credentials of a newly created or updated device.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeviceSecret {
    /// Client ID.
    pub id: String,
    /// New secret. The broker stores only its hash.
    pub secret: Option<String>,
}

/// Provisioning claim, which lets new devices register themselves.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClaimRow {
    /// Key that the firmware sends as `provisionDeviceKey`.
    pub key: String,
    /// Secret that the firmware sends as `provisionDeviceSecret`. Returned only when the claim is created.
    pub secret: Option<String>,
    /// Pattern that device names must match. `*` matches any sequence of characters.
    pub names: String,
    /// Maximum number of devices that can register with this claim.
    pub count: u64,
    /// Number of devices currently registered with this claim.
    pub used: u64,
    /// When the claim expires, in Unix milliseconds.
    pub until: u64,
    /// ACL groups assigned to new devices.
    pub groups: Vec<String>,
    /// Approval mode: `auto` or `manual`.
    pub approve: String,
}

/// Response to a twin request, modeled on the AWS IoT Device Shadow REST API.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TwinAnswer {
    /// HTTP status code.
    pub status: u16,
    /// Error type, as sent in the `x-amzn-ErrorType` header.
    pub error_type: Option<String>,
    /// Shadow document or error document.
    pub body: serde_json::Value,
}
