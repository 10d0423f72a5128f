//! Deletions are permanent: a deleted retained message, subscription, key, device or bridge never comes back.

use super::{Evidence, Verdict, later_wins};

pub(super) fn check(evidence: &Evidence<'_>) -> Verdict {
    later_wins::check_none_reverted(evidence, |operation| operation.value.is_none())
}
