//! Checks a client's permissions to read from its subscriptions.

use primer::Node;
use primer_core::{
    address::{self, FilterAddress, FilterDialect},
    queue::name::is_for_operators,
    topic,
};

use crate::access::{Authorizer, Identity, QoS, ReadCoverage};

/// Name prefix of the queues that hold logs' dead letters.
const LOG_DEAD_LETTER_PREFIX: &str = "$dead/$log/";

/// Splits a filter, as the client wrote it, into the routing table filter and the share group name.
#[must_use]
pub fn split(whole: &str) -> (&str, Option<&str>) {
    match topic::split_shared(whole) {
        Ok(Some((group, filter))) => (filter, Some(group)),
        _ => match whole.strip_prefix(address::QUEUE) {
            Some(filter) => (filter, Some(address::EMQX_GROUP)),
            None => (whole, None),
        },
    }
}

/// Returns how much of a subscription the client may read. Permissions on a queue depend on its name, whether or not it
/// exists, and cover all of its messages or none. A log needs the same kind of permission, plus permission to read each
/// record's topic, which the session checks. If the filter is also routed as a shared subscription, the result is
/// [`ReadCoverage::All`] only if all of its topics are readable.
pub(crate) fn reading(
    decider: &dyn Authorizer,
    identity: &Identity,
    whole: &str,
    address: Option<FilterAddress<'_>>,
    is_routed: bool,
) -> ReadCoverage {
    let asked = |filter: &str| decider.may_subscribe(identity, filter);
    let all_or_nothing =
        |name: &str| if asked(name) == ReadCoverage::All { ReadCoverage::All } else { ReadCoverage::None };
    let may_read_all = || asked("#") == ReadCoverage::All;
    match address {
        Some(FilterAddress::Queue { name, .. } | FilterAddress::Browse { name, .. }) if is_for_operators(name) => {
            let is_operator = decider.may_publish(identity, "$CONTROL/queue/v1", QoS::AtLeastOnce, false);
            if is_operator { ReadCoverage::All } else { ReadCoverage::None }
        }
        // A log's dead letters include records on any topic, even ones that were withheld from this client.
        Some(FilterAddress::Queue { name, .. } | FilterAddress::Browse { name, .. })
            if name.starts_with(LOG_DEAD_LETTER_PREFIX) && !may_read_all() =>
        {
            ReadCoverage::None
        }
        Some(FilterAddress::Queue { name, .. }) => {
            let queue = all_or_nothing(&address::queue_rule_topic(name));
            let is_unrestricted =
                queue == ReadCoverage::None || !is_routed || asked(split(whole).0) == ReadCoverage::All;
            if is_unrestricted { queue } else { ReadCoverage::Some }
        }
        Some(FilterAddress::Browse { name, .. }) => all_or_nothing(&format!("{}{name}", address::BROWSE)),
        Some(FilterAddress::Log { name, .. }) => all_or_nothing(&format!("{}{name}", address::LOG)),
        Some(FilterAddress::Invalid(_)) => ReadCoverage::None,
        Some(FilterAddress::Shared) | None => asked(split(whole).0),
    }
}

/// Returns true if the client may read all of a subscription's messages. A filter that may become a shared subscription
/// is checked both ways.
pub(crate) fn is_readable(decider: &dyn Authorizer, dialect: FilterDialect, identity: &Identity, whole: &str) -> bool {
    let address = FilterAddress::of(whole, dialect);
    let may_be_routed = !matches!(address, Some(FilterAddress::Queue { may_be_shared: false, .. }));
    reading(decider, identity, whole, address, may_be_routed) == ReadCoverage::All
}

/// Returns true if the client may consume from the queue that a filter names.
pub(crate) fn may_consume(decider: &dyn Authorizer, dialect: FilterDialect, identity: &Identity, whole: &str) -> bool {
    let address = FilterAddress::of(whole, dialect);
    reading(decider, identity, whole, address, false) == ReadCoverage::All
}

/// Returns true if a filter belongs in the routing table.
pub(crate) fn is_routed(node: &Node, address: Option<FilterAddress<'_>>) -> bool {
    match address {
        None | Some(FilterAddress::Shared) => true,
        Some(FilterAddress::Queue { name, may_be_shared, .. }) => may_be_shared && !node.backend().knows_queue(name),
        Some(FilterAddress::Browse { .. } | FilterAddress::Log { .. } | FilterAddress::Invalid(_)) => false,
    }
}
