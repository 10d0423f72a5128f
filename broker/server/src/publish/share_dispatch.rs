//! Distributes messages within a share group round robin, preferring members that can accept one immediately.
//!
//! Members are indices, and the caller supplies their state.

use crate::limits::SHARE_CANDIDATES_MAX;

/// Distributes `messages` among `members` round robin, starting at `start`. Each message goes to the next online member
/// with capacity, or failing that to the next online member. If all are offline, it goes to the member whose turn it
/// is, and that session queues it. Calls `send_credit` once per member, and examines at most [`SHARE_CANDIDATES_MAX`]
/// online members per message.
///
/// Returns a member index for each message, or 0 if there are no members.
pub(crate) fn dispatch(
    messages: usize,
    start: usize,
    members: usize,
    is_online: impl Fn(usize) -> bool,
    send_credit: impl Fn(usize) -> usize,
) -> impl Iterator<Item = usize> {
    let mut credits: Vec<(usize, usize)> = Vec::new();
    (0..messages).map(move |message| {
        let turn = start.wrapping_add(message);
        let mut first_online = None;
        let online = (0..members).map(|step| turn.wrapping_add(step) % members).filter(|member| is_online(*member));
        for member in online.take(SHARE_CANDIDATES_MAX) {
            first_online.get_or_insert(member);
            let known = credits.iter().position(|(of, _)| *of == member);
            let at = known.unwrap_or_else(|| {
                credits.push((member, send_credit(member)));
                credits.len() - 1
            });
            if let Some((_, left)) = credits.get_mut(at).filter(|(_, left)| *left > 0) {
                *left -= 1;
                return member;
            }
        }
        first_online.unwrap_or(turn % members.max(1))
    })
}

/// Returns the first online member at or after `start`, or the member at `start` if none is online.
pub(crate) fn first(start: usize, members: usize, is_online: impl Fn(usize) -> bool) -> usize {
    let mut in_turn = (0..members).map(|step| start.wrapping_add(step) % members);
    in_turn.find(|member| is_online(*member)).unwrap_or(start % members.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dispatched(messages: usize, start: usize, credits: &[Option<usize>]) -> Vec<usize> {
        let is_online = |member: usize| credits[member].is_some();
        dispatch(messages, start, credits.len(), is_online, |member| credits[member].unwrap()).collect()
    }

    #[test]
    fn dispatch_is_round_robin() {
        assert_eq!(dispatched(5, 1, &[Some(9), Some(9), Some(9)]), [1, 2, 0, 1, 2]);
        assert_eq!(dispatched(3, usize::MAX, &[Some(9)]), [0, 0, 0], "the round-robin counter must wrap on overflow");
    }

    #[test]
    fn full_members_are_skipped_until_all_are_full() {
        assert_eq!(
            dispatched(6, 0, &[Some(1), Some(3), Some(0)]),
            [0, 1, 1, 1, 1, 2],
            "the last two messages must fall back to round-robin"
        );
    }

    #[test]
    fn offline_members_are_skipped_while_any_is_online() {
        assert_eq!(dispatched(3, 0, &[None, Some(0), None]), [1, 1, 1]);
        assert_eq!(
            dispatched(3, 1, &[None, None]),
            [1, 0, 1],
            "with all members offline, messages must be queued round-robin"
        );
    }

    #[test]
    fn sticky_dispatch_picks_first_online_member() {
        assert_eq!(first(7, 3, |member| member == 0), 0);
        assert_eq!(first(7, 3, |_| false), 1);
    }
}
