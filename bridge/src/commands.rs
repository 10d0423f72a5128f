//! Requests and responses for `$CONTROL/bridge/v1`.

use std::collections::BTreeMap;

use primer_broker::diagnostics::model::Finding;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::status::{BridgeStatus, TrialStep};

primer::frontend::command::commands! {
    handler "bridge";
    Reads "listBridges": ListBridges => BridgeList;
    Reads "listAlarms": ListAlarms => Vec<Finding>;
    Reads "listPinned": ListPinned => BTreeMap<String, String>;
    Reads "getBridge": GetBridge => BridgeDetails;
    Changes "createBridge": CreateBridge => BridgeDetails;
    Changes "updateBridge": UpdateBridge => BridgeDetails;
    Changes "deleteBridge": DeleteBridge => BridgeDetails;
    Changes "pauseBridge": PauseBridge => BridgeDetails;
    Changes "resumeBridge": ResumeBridge => BridgeDetails;
    Changes "retryBridge": RetryBridge => WithBridge<BridgeRetried>;
    Changes "syncBridge": SyncBridge => WithBridge<BridgeSynced>;
    Changes "testBridge": TestBridge => BridgeTrial;
}

primer::frontend::command::requests! {
    /// Lists the bridges with the figures of the cluster, or of one `node`.
    ListBridges { node: Option<String> }
    /// Lists the alarms of this node.
    ListAlarms {}
    /// Returns the node of each bridge that may only run on one node.
    ListPinned {}
    /// Returns a bridge with the figures of the cluster, or of one `node`.
    GetBridge { name: String, node: Option<String> }
    /// Changes the keys that `definition` has. `null` stands for the default.
    UpdateBridge { name: String, definition: Map<String, Value> }
    /// Deletes a bridge. Lanes with messages stay as queues.
    DeleteBridge { name: String }
    /// Closes the connection. The outbox keeps filling.
    PauseBridge { name: String }
    /// Lets a paused bridge connect again.
    ResumeBridge { name: String }
    /// Ends the backoff. With `dead_letters`, returns those to the outbox.
    RetryBridge { name: String, dead_letters: Option<bool> }
    /// Puts the retained messages of the outgoing topics into the outbox again.
    SyncBridge { name: String }
    /// Tries each address, without disturbing the connection.
    TestBridge { name: String }
}

/// Creates a bridge.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateBridge {
    /// Name of the bridge.
    pub name: String,
    /// Bridge settings, as described in the "Bridges" guide.
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, Value>))]
    pub definition: Map<String, Value>,
}

/// All bridges.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct BridgeList {
    /// Bridges, sorted by name.
    pub bridges: Vec<BridgeStatus>,
    /// Number of messages dropped as duplicates, by reason.
    pub repeats: BTreeMap<String, u64>,
    /// Nodes that did not respond and are not included in the statistics.
    #[serde(default)]
    pub missing: Vec<String>,
}

/// A bridge and its definition. In the response to a change, the statistics cover only the responding node.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BridgeDetails {
    /// State and statistics.
    #[serde(flatten)]
    pub status: BridgeStatus,
    /// Settings that differ from their defaults, with secrets shown as `***`. Only administrators see settings other
    /// than `out` and `in`.
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, Value>))]
    pub definition: Map<String, Value>,
    /// Nodes that did not respond and are not included in the statistics.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(required))]
    pub missing: Vec<String>,
}

/// Outcome of a command, and the bridge after it.
#[derive(Debug, Serialize, Deserialize)]
pub struct WithBridge<T> {
    /// Outcome.
    #[serde(flatten)]
    pub outcome: T,
    /// Bridge.
    #[serde(flatten)]
    pub bridge: BridgeDetails,
}

/// Result of a retry.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BridgeRetried {
    /// Number of dead letters moved back to the outbox.
    pub moved: usize,
}

/// Result of a sync.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BridgeSynced {
    /// Number of retained messages added to the outbox.
    pub queued: usize,
}

/// Result of a connection test.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BridgeTrial {
    /// Name of the bridge.
    pub name: String,
    /// Steps for each address, up to the first failure.
    pub steps: Vec<TrialStep>,
}
