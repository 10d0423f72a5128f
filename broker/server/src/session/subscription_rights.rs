//! Rights of a client to read the messages of its subscriptions.

use primer::Node;
use primer_core::{
    address::{self, Dialect, FilterAddress},
    queue::name::is_for_operators,
    topic,
};

use crate::access::{Decider, Identity, QoS, Reading};

/// Beginning of the names of the queues that have the dead letters of logs.
const DEAD_LETTERS_OF_LOGS: &str = "$dead/$log/";

/// Splits a filter, as the client wrote it, into the filter of the routing table and the name of the share group.
pub(crate) fn split(whole: &str) -> (&str, Option<&str>) {
    match topic::split_shared(whole) {
        Ok(Some((group, filter))) => (filter, Some(group)),
        _ => match whole.strip_prefix(address::QUEUE) {
            Some(filter) => (filter, Some(address::EMQX_GROUP)),
            None => (whole, None),
        },
    }
}

/// Returns how much of a subscription the client may read. Rights to a queue depend on its name, whether the queue
/// exists or not, and cover all messages or none. A log needs such a right too, and then the right to read the topic of
/// each record, which the session checks. If the filter is routed as a shared subscription too, the result is
/// [`Reading::All`] only if all of its topics may be read.
pub(crate) fn reading(
    decider: &dyn Decider,
    identity: &Identity,
    whole: &str,
    address: Option<FilterAddress<'_>>,
    is_routed: bool,
) -> Reading {
    let asked = |filter: &str| decider.may_subscribe(identity, filter);
    let all_or_nothing = |name: &str| if asked(name) == Reading::All { Reading::All } else { Reading::None };
    let may_read_all = || asked("#") == Reading::All;
    match address {
        Some(FilterAddress::Queue { name, .. } | FilterAddress::Browse { name, .. }) if is_for_operators(name) => {
            let is_operator = decider.may_publish(identity, "$CONTROL/queue/v1", QoS::AtLeastOnce, false);
            if is_operator { Reading::All } else { Reading::None }
        }
        // Dead letters of a log have records of any topic, also those that this client was not given.
        Some(FilterAddress::Queue { name, .. } | FilterAddress::Browse { name, .. })
            if name.starts_with(DEAD_LETTERS_OF_LOGS) && !may_read_all() =>
        {
            Reading::None
        }
        Some(FilterAddress::Queue { name, .. }) => {
            let queue = all_or_nothing(&address::queue_rule_topic(name));
            let is_whole = queue == Reading::None || !is_routed || asked(split(whole).0) == Reading::All;
            if is_whole { queue } else { Reading::Some }
        }
        Some(FilterAddress::Browse { name, .. }) => all_or_nothing(&format!("{}{name}", address::BROWSE)),
        Some(FilterAddress::Log { name, .. }) => all_or_nothing(&format!("{}{name}", address::LOG)),
        Some(FilterAddress::Invalid(_)) => Reading::None,
        Some(FilterAddress::Shared) | None => asked(split(whole).0),
    }
}

/// Returns true if the client may read all messages of a subscription. A filter that may become a shared subscription
/// is checked as both.
pub(crate) fn is_readable(decider: &dyn Decider, dialect: Dialect, identity: &Identity, whole: &str) -> bool {
    let address = FilterAddress::of(whole, dialect);
    let may_be_routed = !matches!(address, Some(FilterAddress::Queue { may_be_shared: false, .. }));
    reading(decider, identity, whole, address, may_be_routed) == Reading::All
}

/// Returns true if the client may consume from the queue of a filter.
pub(crate) fn may_consume(decider: &dyn Decider, dialect: Dialect, identity: &Identity, whole: &str) -> bool {
    let address = FilterAddress::of(whole, dialect);
    reading(decider, identity, whole, address, false) == Reading::All
}

/// Returns true if a filter goes into the routing table.
pub(crate) fn is_routed(node: &Node, address: Option<FilterAddress<'_>>) -> bool {
    match address {
        None | Some(FilterAddress::Shared) => true,
        Some(FilterAddress::Queue { name, may_be_shared, .. }) => may_be_shared && !node.backend().knows_queue(name),
        Some(FilterAddress::Browse { .. } | FilterAddress::Log { .. } | FilterAddress::Invalid(_)) => false,
    }
}
