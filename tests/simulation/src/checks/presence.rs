//! A connected device ends up online on every node, both in its own retained status and in the registry's presence.

use serde_json::Value;

use super::{Evidence, Verdict};
use crate::load::devices::ONLINE;

pub(super) fn check(evidence: &Evidence<'_>) -> Verdict {
    for device in evidence.load.devices.iter().flat_map(|devices| &devices.all) {
        let id = &device.id;
        let leader = device.client.node;
        if !device.is_announced {
            return Err(format!("{id} gets no connection, or no acknowledgement, at node{leader}"));
        }
        for (at, state) in &evidence.survey.nodes {
            let status = state.retained.get(&device.status_topic());
            if status.is_none_or(|status| status != ONLINE) {
                return Err(format!("{id} is connected to node{leader}, and its status at node{at} is {status:?}"));
            }
            let presence = state.retained.get(&format!("$device/{id}/presence"));
            if presence.is_none_or(|text| serde_json::from_str::<Value>(text).unwrap()["online"] != true) {
                return Err(format!("{id} is connected to node{leader}, and its presence at node{at} is {presence:?}"));
            }
        }
    }
    Ok(())
}
