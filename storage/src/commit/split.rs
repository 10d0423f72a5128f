//! Splits a group into commits. Most messages share a commit, but some need their own.

use super::draft::Draft;
use crate::options::Sync;

/// Splits a group into commits. There is only one, unless some messages need their own. `usual` is the durability for
/// drafts that don't request one.
pub(crate) fn split_into_commits(drafts: Vec<Draft>, usual: Sync) -> Vec<Vec<Draft>> {
    let asks = |draft: &Draft| draft.sync.unwrap_or(usual) == Sync::Each;
    if !drafts.iter().any(asks) {
        return vec![drafts];
    }
    let mut commits = Vec::new();
    let mut rest = drafts.into_iter().peekable();
    while let Some(first) = rest.next() {
        let is_each = asks(&first);
        let mut run = vec![first];
        while let Some(next) = rest.next_if(|next| asks(next) == is_each) {
            run.push(next);
        }
        if is_each { commits.extend(commit_per_message(run)) } else { commits.push(run) }
    }
    commits
}

/// Returns one commit per message. Changes without a message join the next commit.
fn commit_per_message(drafts: Vec<Draft>) -> Vec<Vec<Draft>> {
    let mut commits = Vec::new();
    let mut commit = Vec::new();
    for draft in drafts.into_iter().flat_map(split) {
        let has_message = !draft.entries.is_empty();
        commit.push(draft);
        if has_message {
            commits.push(std::mem::take(&mut commit));
        }
    }
    if !commit.is_empty() {
        commits.push(commit);
    }
    commits
}

/// Splits a draft without changes into one draft per message. A draft with changes stays whole, because if a QoS 2
/// publish were stored without the record of its arrival, a retransmission would be accepted as a new message.
fn split(draft: Draft) -> Vec<Draft> {
    if !(draft.changes.is_empty() && draft.moves.is_empty()) {
        return vec![draft];
    }
    let mut begin = 0;
    let memory = draft.memory;
    let alone = draft.entries.into_iter().map(|mut entry| {
        let bytes = memory.get(begin..entry.end).unwrap_or_default().to_vec();
        begin = std::mem::replace(&mut entry.end, bytes.len());
        Draft { memory: bytes, entries: vec![entry], ..Draft::default() }
    });
    alone.collect()
}
