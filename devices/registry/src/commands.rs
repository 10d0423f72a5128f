//! Requests and answers of `$CONTROL/device/v1`. [`status`](crate::status) has the rows of the answers.

use std::collections::BTreeMap;

use primer_broker::{
    bans::{Ban, BanKind},
    diagnostics::model::Finding,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::status::{ClaimRow, DeviceCounts, DeviceDetails, DevicePage, DeviceSecret, TwinAnswer};

primer::internal::commands! {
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

primer::internal::requests! {
    /// Counts the devices.
    StatDevices {}
    /// Returns a device with all details. The counters are those of the cluster, or of one `node`.
    GetDevice { id: String, node: Option<String> }
    /// Lets a device that waits for approval have its credentials. The answer repeats the request.
    ApproveDevice { id: String }
    /// Removes all that the broker knows about a device.
    RemoveDevice { id: String }
    /// Lists the claims, without their secrets.
    ListClaims {}
    /// Deletes a claim. The answer repeats the request.
    DeleteClaim { key: String }
    /// Lists the bans.
    ListBans {}
    /// Bans `who`, which is a client identifier unless `as` says otherwise, for `seconds` or a day.
    AddBan { r#as: Option<BanKind>, who: String, reason: Option<String>, seconds: Option<u64> }
    /// Ends a ban.
    EndBan { r#as: Option<BanKind>, who: String }
    /// Returns the twin `name` of a device; by default the classic shadow.
    GetTwin { id: String, name: Option<String> }
    /// Merges a `document`, which is JSON or a text with JSON, into a twin.
    UpdateTwin { id: String, name: Option<String>, document: Option<Value> }
    /// Deletes a twin.
    DeleteTwin { id: String, name: Option<String> }
    /// Lists up to `max` named twins of a device. `after` is the token from the previous page.
    ListTwins { id: String, after: Option<String>, max: Option<u32> }
    /// Asks the Sparkplug edge node `GROUP/NODE` to repeat its births.
    Rebirth { id: String }
    /// Lists the alarms of this node.
    ListAlarms {}
}

/// Lists the devices that meet all conditions, in the order of their identifiers.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct ListDevices {
    /// Pattern of identifiers, in which `*` stands for any text.
    pub r#match: Option<String>,
    /// True for only the devices that are online, false for the others.
    pub online: Option<bool>,
    /// True for only the registered devices, false for the others.
    pub registered: Option<bool>,
    /// True for only the devices that wait for approval.
    pub pending: Option<bool>,
    /// Group of the ACL file.
    pub group: Option<String>,
    /// `NAME` or `NAME=VALUE`.
    pub tag: Option<String>,
    /// Maximum time since a device was last seen, in seconds.
    pub seen_within_s: Option<u64>,
    /// Minimum time since a device was last seen, in seconds.
    pub silent_for_s: Option<u64>,
    /// Value of `next` in the previous page.
    pub after: Option<String>,
    /// Rows of a page: 100 by default, and at most 1,000.
    #[serde(alias = "limit")]
    #[cfg_attr(feature = "openapi", param(rename = "limit"))]
    pub max: Option<usize>,
}

/// Registers all of the devices, or none.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct AddDevices {
    /// Client identifiers, 1 to 1,000.
    pub ids: Vec<String>,
    /// User name with which the devices have to connect.
    pub user: Option<String>,
    /// Groups of the ACL file.
    pub groups: Option<Vec<String>>,
    /// Notes of operators.
    pub tags: Option<BTreeMap<String, Option<String>>>,
    /// False for devices that have other credentials, such as certificates.
    pub secret: Option<bool>,
}

/// Changes the given fields of a registered device.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct UpdateDevice {
    /// Client identifier. REST has it in the path.
    #[cfg_attr(feature = "openapi", schema(ignore))]
    pub id: String,
    /// User name. An empty name removes the user.
    pub user: Option<String>,
    /// Groups that replace the present groups.
    pub groups: Option<Vec<String>>,
    /// Tags to set. `null` removes a tag.
    pub tags: Option<BTreeMap<String, Option<String>>>,
    /// True for a new secret, false for none.
    pub secret: Option<bool>,
}

/// Creates a claim, with which new devices register themselves.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateClaim {
    /// Pattern of the allowed names, in which `*` stands for any text.
    pub names: String,
    /// Maximum number of devices.
    pub count: u64,
    /// Life of the claim; 7 days by default.
    pub seconds: Option<u64>,
    /// Groups of the new devices.
    pub groups: Option<Vec<String>>,
    /// `auto`, the default, or `manual`.
    pub approve: Option<String>,
    /// Key that the firmware has already; random by default.
    pub key: Option<String>,
    /// Secret that the firmware has already; random by default.
    pub secret: Option<String>,
}

/// New devices.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AddedDevices {
    /// Devices with their secrets, which no later answer has.
    pub devices: Vec<DeviceSecret>,
}

/// Removed device.
#[derive(Debug, Serialize, Deserialize)]
pub struct RemovedDevice {
    /// Client identifier.
    pub id: String,
    /// Number of retained announcements that were deleted.
    pub cleared: usize,
}

/// All claims.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClaimList {
    /// Claims.
    pub claims: Vec<ClaimRow>,
}

/// All bans.
#[derive(Debug, Serialize, Deserialize)]
pub struct BanList {
    /// Bans.
    pub bans: Vec<Ban>,
}

/// Ban that has ended.
#[derive(Debug, Serialize, Deserialize)]
pub struct EndedBan {
    /// Identifier, name, or address in canonical form.
    pub who: String,
}

/// Published request for a rebirth.
#[derive(Debug, Serialize, Deserialize)]
pub struct RebirthAsked {
    /// Edge node.
    pub id: String,
    /// Topic of the request.
    pub topic: Option<String>,
}
