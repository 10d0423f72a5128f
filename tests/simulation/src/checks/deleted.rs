//! Deleted stays deleted: a retained message, a subscription, a key, a device or a bridge does not come back.

use super::{Evidence, Verdict, later_wins};

pub(super) fn check(evidence: &Evidence<'_>) -> Verdict {
    later_wins::none_undone(evidence, |operation| operation.value.is_none())
}
