//! Requests and responses for `$CONTROL/device/v1`. The response rows are defined in [`status`](crate::status).

use std::collections::BTreeMap;

use primer_broker::{
    bans::{Ban, BanKind},
    diagnostics::model::Finding,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::status::{ClaimRow, DeviceCounts, DeviceDetails, DevicePage, DeviceSecret, TwinAnswer};

primer::frontend::command::commands! {
    handler "device";
    Reads "listDevices": ListDevices => DevicePage;
    Reads "statDevices": StatDevices => DeviceCounts;
    Reads "getDevice": GetDevice => DeviceDetails;
    Changes "addDevices": AddDevices => AddedDevices;
    Changes "updateDevice": UpdateDevice => DeviceSecret;
    Changes "approveDevice": ApproveDevice => ApproveDevice;
    Changes "removeDevice": RemoveDevice => RemovedDevice;
    Reads "listClaims": ListClaims => ClaimList;
    Changes "createClaim": CreateClaim => ClaimRow;
    Changes "deleteClaim": DeleteClaim => DeleteClaim;
    Reads "listBans": ListBans => BanList;
    Changes "ban": AddBan => Ban;
    Changes "unban": EndBan => EndedBan;
    Reads "getTwin": GetTwin => TwinAnswer;
    Changes "updateTwin": UpdateTwin => TwinAnswer;
    Changes "deleteTwin": DeleteTwin => TwinAnswer;
    Reads "listTwins": ListTwins => TwinAnswer;
    Changes "rebirth": Rebirth => RebirthAsked;
    Reads "listAlarms": ListAlarms => Vec<Finding>;
}

primer::frontend::command::requests! {
    /// Counts the devices.
    StatDevices {}
    /// Returns the details of a device. Counters cover the whole cluster unless `node` is specified.
    GetDevice { id: String, node: Option<String> }
    /// Approves a pending device so that it can receive its credentials. The response echoes the request.
    ApproveDevice { id: String }
    /// Deletes a device and all of its data.
    RemoveDevice { id: String }
    /// Lists the claims, without their secrets.
    ListClaims {}
    /// Deletes a claim. The response echoes the request.
    DeleteClaim { key: String }
    /// Lists the bans.
    ListBans {}
    /// Bans `who` for `seconds` (default: one day). `who` is a client ID unless `as` specifies another kind.
    AddBan { r#as: Option<BanKind>, who: String, reason: Option<String>, seconds: Option<u64> }
    /// Lifts a ban.
    EndBan { r#as: Option<BanKind>, who: String }
    /// Returns a device's twin, or its classic shadow if `name` is omitted.
    GetTwin { id: String, name: Option<String> }
    /// Merges `document` into a twin. The document is a JSON value or a string containing JSON.
    UpdateTwin { id: String, name: Option<String>, document: Option<Value> }
    /// Deletes a twin.
    DeleteTwin { id: String, name: Option<String> }
    /// Lists up to `max` named twins of a device. `after` is the token from the previous page.
    ListTwins { id: String, after: Option<String>, max: Option<u32> }
    /// Asks the Sparkplug edge node `GROUP/NODE` to republish its birth messages.
    Rebirth { id: String }
    /// Lists the active device alarms on this node.
    ListAlarms {}
}

/// Lists the devices that match all filters, sorted by ID.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct ListDevices {
    /// Device ID pattern. `*` matches any sequence of characters.
    pub r#match: Option<String>,
    /// Return only online (`true`) or offline (`false`) devices.
    pub online: Option<bool>,
    /// Return only registered (`true`) or unregistered (`false`) devices.
    pub registered: Option<bool>,
    /// If `true`, return only devices that are pending approval.
    pub pending: Option<bool>,
    /// Return only devices in this ACL group.
    pub group: Option<String>,
    /// Return only devices with this tag, as `NAME` or `NAME=VALUE`.
    pub tag: Option<String>,
    /// Maximum time since a device was last seen, in seconds.
    pub seen_within_s: Option<u64>,
    /// Minimum time since a device was last seen, in seconds.
    pub silent_for_s: Option<u64>,
    /// Pagination cursor: the `next` value from the previous page.
    pub after: Option<String>,
    /// Maximum number of devices per page. Defaults to 100; must be at most 1,000.
    #[serde(alias = "limit")]
    #[cfg_attr(feature = "openapi", param(rename = "limit"))]
    pub max: Option<usize>,
}

/// Registers one or more devices. If any of them is invalid, none are registered.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct AddDevices {
    /// Client IDs of the devices to register (1 to 1,000).
    pub ids: Vec<String>,
    /// User name that the devices must connect with.
    pub user: Option<String>,
    /// ACL groups.
    pub groups: Option<Vec<String>>,
    /// User-defined key-value tags.
    pub tags: Option<BTreeMap<String, Option<String>>>,
    /// Whether to generate a secret (default: `true`). Disable for devices that use certificates or other credentials.
    pub secret: Option<bool>,
}

/// Updates a registered device. Omitted fields are left unchanged.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct UpdateDevice {
    /// Client ID. In the REST API, this is a path parameter.
    #[cfg_attr(feature = "openapi", schema(ignore))]
    pub id: String,
    /// User name that the device must connect with. An empty string clears it.
    pub user: Option<String>,
    /// ACL groups. Replaces the current list.
    pub groups: Option<Vec<String>>,
    /// Tags to set. `null` removes a tag.
    pub tags: Option<BTreeMap<String, Option<String>>>,
    /// `true` generates a new secret; `false` removes the secret.
    pub secret: Option<bool>,
}

/// Creates a claim, which lets new devices register themselves.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateClaim {
    /// Pattern that device names must match. `*` matches any sequence of characters.
    pub names: String,
    /// Maximum number of devices that can register with this claim.
    pub count: u64,
    /// Lifetime of the claim in seconds. Defaults to 7 days.
    pub seconds: Option<u64>,
    /// ACL groups assigned to new devices.
    pub groups: Option<Vec<String>>,
    /// Approval mode: `auto` (default) or `manual`.
    pub approve: Option<String>,
    /// Provisioning key, if the firmware already has one. Generated randomly by default.
    pub key: Option<String>,
    /// Provisioning secret, if the firmware already has one. Generated randomly by default.
    pub secret: Option<String>,
}

/// Newly registered devices.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AddedDevices {
    /// The devices and their secrets. Secrets are returned only once.
    pub devices: Vec<DeviceSecret>,
}

/// Removed device.
#[derive(Debug, Serialize, Deserialize)]
pub struct RemovedDevice {
    /// Client ID.
    pub id: String,
    /// Number of retained announcements that were deleted.
    pub cleared: usize,
}

/// All claims.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClaimList {
    /// Provisioning claims, without their secrets.
    pub claims: Vec<ClaimRow>,
}

/// All bans.
#[derive(Debug, Serialize, Deserialize)]
pub struct BanList {
    /// Bans.
    pub bans: Vec<Ban>,
}

/// Ban that was lifted.
#[derive(Debug, Serialize, Deserialize)]
pub struct EndedBan {
    /// Client ID, user name or address, in canonical form.
    pub who: String,
}

/// Sparkplug rebirth request that was published.
#[derive(Debug, Serialize, Deserialize)]
pub struct RebirthAsked {
    /// Edge node.
    pub id: String,
    /// Topic of the request.
    pub topic: Option<String>,
}
