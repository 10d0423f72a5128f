//! A stall is not a failure: every QoS 0 message arrives, in order.

use super::{Evidence, Verdict};
use crate::{load::watchers::STREAM, schedule::Workload};

pub(super) fn check(evidence: &Evidence<'_>) -> Verdict {
    if !evidence.workloads.contains(&Workload::Stream) {
        return Ok(());
    }
    let watchers = &evidence.load.watchers;
    for (at, watcher) in watchers.iter().enumerate() {
        for from in 0..watchers.len() {
            let arrived = watcher.streams.get(&from).map_or(&[][..], Vec::as_slice);
            if !arrived.iter().copied().eq(STREAM) {
                let missing = STREAM.filter(|step| !arrived.contains(step)).count();
                return Err(format!("the stream from node{from} to node{at} is out of order, or lacks {missing}"));
            }
        }
    }
    Ok(())
}
