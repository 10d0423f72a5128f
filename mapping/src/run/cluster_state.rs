//! Cluster-wide commands for a rule's state (docs/design/operation.md#cluster-wide-queries). A rule with a replicated
//! queue has a single state, on the queue's leader. Any other rule has separate state on each node.

use std::sync::Arc;

use primer::frontend::{
    cluster::{Call, Replies},
    command::{CommandContext, CommandError, stored},
};
use serde::{Deserialize, Serialize};

use super::{
    MappingState,
    commands::{SPARE, run_blocking},
    instance::RuleInstance,
    view::queue_of,
};
use crate::{
    commands::{GetState, ResetState, StateCleared, StateEntries},
    state,
};

/// Requests as many entries from a node as fit in `room` bytes.
#[derive(Clone, Serialize, Deserialize)]
struct StateRequest {
    rule: String,
    room: usize,
}

impl Call for StateRequest {
    const CHANNEL: &'static str = "$cluster/rules/state";
    type State = MappingState;
    type Reply = StateEntries;

    async fn answer(self, shared: &Arc<MappingState>) -> Option<Self::Reply> {
        Some(read(shared, &self))
    }
}

/// Asks a node to clear a rule's state. The reply is the number of entries removed.
#[derive(Clone, Serialize, Deserialize)]
struct ClearState {
    rule: String,
}

impl Call for ClearState {
    const CHANNEL: &'static str = "$cluster/rules/reset";
    type State = MappingState;
    type Reply = Result<usize, String>;

    async fn answer(self, shared: &Arc<MappingState>) -> Option<Self::Reply> {
        Some(clear(shared, &self).await)
    }
}

/// Registers the handlers for requests from other nodes.
pub(super) fn serve(shared: &Arc<MappingState>) {
    shared.node.backend().channels().serve_call::<StateRequest>(shared);
    shared.node.backend().channels().serve_call::<ClearState>(shared);
}

pub(super) async fn get(
    shared: Arc<MappingState>,
    request: GetState,
    context: CommandContext,
) -> Result<StateEntries, CommandError> {
    let instance = shared.instance(&request.rule)?;
    let only = request.node.or_else(|| state_owner_node(&shared, &instance));
    let nodes = shared.node.cluster().filter(|_| only.is_none()).map_or(1, |cluster| cluster.peers().len().max(1));
    let question = StateRequest { rule: request.rule, room: context.response_bytes_max.saturating_sub(SPARE) / nodes };
    let Replies { by_node, missing } = shared.node.backend().gather(question, &shared, only.as_deref()).await?;
    let mut parts = by_node.into_iter();
    let (node, mut all) = parts.next().unwrap_or_default();
    for (other, part) in parts {
        all.bytes = all.bytes.saturating_add(part.bytes);
        all.skipped = all.skipped.saturating_add(part.skipped);
        all.other_nodes.insert(other, part.entries);
    }
    Ok(StateEntries { node, missing, ..all })
}

pub(super) async fn reset(shared: Arc<MappingState>, request: ResetState) -> Result<StateCleared, CommandError> {
    let instance = shared.instance(&request.rule)?;
    let only = request.node.or_else(|| state_owner_node(&shared, &instance));
    let call = ClearState { rule: request.rule };
    let Replies { by_node, missing } = shared.node.backend().gather(call, &shared, only.as_deref()).await?;
    let entries = by_node.into_iter().try_fold(0, |sum, (_, cleared)| cleared.map(|count| count.saturating_add(sum)));
    let failed =
        |error: String| CommandError::unavailable(error).with_hint("check the broker log, then repeat the command");
    Ok(StateCleared { entries: entries.map_err(failed)?, missing })
}

/// Returns the node that holds a rule's single state. Falls back to the local copy if the leader is not a broker.
fn state_owner_node(shared: &MappingState, instance: &RuleInstance) -> Option<String> {
    let cluster = shared.node.cluster()?;
    let leader = shared.node.find_queue(&queue_of(&instance.rule())?)?.info().leader?;
    let broker = cluster.brokers().into_iter().find(|peer| peer.id == leader);
    Some(broker.map_or_else(|| cluster.name().to_owned(), |peer| peer.member.name))
}

fn read(shared: &MappingState, question: &StateRequest) -> StateEntries {
    let mut answer = StateEntries::default();
    let Ok(instance) = shared.instance(&question.rule) else { return answer };
    let mut shown_bytes = 0;
    for (key, value) in instance.entries() {
        let shown = state::shown(&key, &value);
        answer.bytes += key.len() + value.len();
        shown_bytes += key.len() + shown.to_string().len();
        if shown_bytes > question.room {
            answer.skipped += 1;
        } else {
            answer.entries.insert(key, shown);
        }
    }
    answer
}

async fn clear(shared: &Arc<MappingState>, call: &ClearState) -> Result<usize, String> {
    let Ok(instance) = shared.instance(&call.rule) else { return Ok(0) };
    let entries = run_blocking(shared, move |_| instance.forget()).await.map_err(|error| error.message)?;
    stored(&shared.node).await.map_err(|error| error.message)?;
    Ok(entries)
}
