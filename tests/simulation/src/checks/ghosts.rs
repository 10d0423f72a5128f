//! No message arrives that was never sent, and no will is published for a client that reconnected in time.

use super::{Evidence, Verdict};

pub(super) fn check(evidence: &Evidence<'_>) -> Verdict {
    let load = evidence.load;
    for subscriber in &load.subscribers.all {
        let name = subscriber.role.name;
        if let Some(ghost) = subscriber.got.iter().find(|number| load.numbers.get(**number).is_none()) {
            return Err(format!("{name} has got {ghost}, which nobody has sent"));
        }
        if let Some(will) = subscriber.got.intersection(&load.wills.unwanted).next() {
            return Err(format!("{name} has got the will {will}, although its client was back in time"));
        }
    }
    Ok(())
}
