//! A rule's recent messages across the cluster (docs/design/operation.md#cluster-wide-queries). A message is only in
//! the history of the node that ran the rule on it.

use std::sync::Arc;

use primer::frontend::cluster::Call;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::MappingState;
use crate::{Msg, record};

/// Maximum total size in bytes of the messages in one node's reply, which shares a link with device traffic.
const REPLY_BYTES_MAX: usize = 256 << 10;

/// Requests a rule's recent messages from a node.
#[derive(Clone, Serialize, Deserialize)]
struct HistoryRequest {
    rule: String,
    last: usize,
}

impl Call for HistoryRequest {
    const CHANNEL: &'static str = "$cluster/rules/history";
    type State = MappingState;
    type Reply = Vec<Value>;

    async fn answer(self, shared: &Arc<MappingState>) -> Option<Self::Reply> {
        Some(newest_within(&local_history(shared, &self.rule, self.last), REPLY_BYTES_MAX))
    }
}

/// Registers the handler for requests from other nodes.
pub(super) fn serve(shared: &Arc<MappingState>) {
    shared.node.backend().channels().serve_call::<HistoryRequest>(shared);
}

/// Returns a rule's recent messages from all nodes that respond, oldest first.
pub(super) async fn collect_from_nodes(shared: &MappingState, rule: &str, last: usize) -> Vec<Msg> {
    let question = HistoryRequest { rule: rule.to_owned(), last };
    let replies = shared.node.backend().call_others(&question, |_| true).await;
    let records = replies.by_node.iter().flat_map(|(_, records)| records);
    let mut others: Vec<Msg> = records.filter_map(|json| record::from_json(json).ok()).collect();
    let mut all = local_history(shared, rule, last);
    // A single node's history is already in call order, even if its clock has jumped.
    if !others.is_empty() {
        all.append(&mut others);
        all.sort_by_key(|message| message.content().origin.time_unix_ms);
    }
    all.split_off(all.len().saturating_sub(last))
}

/// Returns records for the newest messages that fit in `bytes_max`, oldest first. At least one is always included.
pub(super) fn newest_within(messages: &[Msg], bytes_max: usize) -> Vec<Value> {
    let mut records = Vec::new();
    let mut bytes = 0;
    for message in messages.iter().rev() {
        let json = record::to_json(message);
        bytes += json.to_string().len();
        if bytes > bytes_max && !records.is_empty() {
            break;
        }
        records.push(json);
    }
    records.reverse();
    records
}

fn local_history(shared: &MappingState, rule: &str, last: usize) -> Vec<Msg> {
    shared.instance(rule).map(|instance| instance.history.lock().last(last)).unwrap_or_default()
}
