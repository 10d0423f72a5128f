//! Last messages of a rule in the whole cluster (docs/design/operation.md#cluster-wide-queries). Only the node that has
//! run a rule on a message has that message in its history.

use std::sync::Arc;

use primer::internal::cluster::Call;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Shared;
use crate::{Msg, record};

/// Maximum size in bytes of the messages that one node sends. The reply shares a link with the messages of devices.
const REPLY_BYTES_MAX: usize = 256 << 10;

/// Asks a node for the last messages of a rule.
#[derive(Clone, Serialize, Deserialize)]
struct AskHistory {
    rule: String,
    last: usize,
}

impl Call for AskHistory {
    const CHANNEL: &'static str = "$cluster/rules/history";
    type State = Shared;
    type Reply = Vec<Value>;

    async fn answer(self, shared: &Arc<Shared>) -> Option<Self::Reply> {
        Some(newest_within(&of_this_node(shared, &self.rule, self.last), REPLY_BYTES_MAX))
    }
}

/// Lets this node answer the other nodes.
pub(super) fn serve(shared: &Arc<Shared>) {
    shared.node.backend().channels().serve_call::<AskHistory>(shared);
}

/// Returns the last messages of a rule at all nodes that answer, oldest first.
pub(super) async fn of_cluster(shared: &Shared, rule: &str, last: usize) -> Vec<Msg> {
    let question = AskHistory { rule: rule.to_owned(), last };
    let replies = shared.node.backend().call_others(&question, |_| true).await;
    let records = replies.by_node.iter().flat_map(|(_, records)| records);
    let mut others: Vec<Msg> = records.filter_map(|one| record::from_json(one).ok()).collect();
    let mut all = of_this_node(shared, rule, last);
    // The history of one node has the order of the calls, even after a step of its clock.
    if !others.is_empty() {
        all.append(&mut others);
        all.sort_by_key(|message| message.content().origin.time_unix_ms);
    }
    all.split_off(all.len().saturating_sub(last))
}

/// Returns the records of the newest messages that fit into `bytes_max`, and at least one, oldest first.
pub(super) fn newest_within(messages: &[Msg], bytes_max: usize) -> Vec<Value> {
    let mut records = Vec::new();
    let mut bytes = 0;
    for message in messages.iter().rev() {
        let one = record::to_json(message);
        bytes += one.to_string().len();
        if bytes > bytes_max && !records.is_empty() {
            break;
        }
        records.push(one);
    }
    records.reverse();
    records
}

fn of_this_node(shared: &Shared, rule: &str, last: usize) -> Vec<Msg> {
    shared.instance(rule).map(|instance| instance.history.lock().last(last)).unwrap_or_default()
}
