//! A user's effective permissions. The decisions come from the same functions that authorize connected clients.

use std::{collections::BTreeSet, net::Ipv4Addr, sync::Arc};

use primer::frontend::command::CommandError;
use primer_core::{
    address::{Address, FilterAddress},
    queue::name::is_for_operators,
    topic,
};

use crate::{
    access::{AccessGuard, Authenticator, Identity, QoS, ReadCoverage, Realm, TopicAction},
    access_control::AccessControl,
    bans,
    commands::access::{Access, AccessDecision, EffectivePermissions, GetPermissions},
    device_service::DeviceLogin,
    publication::targets::strip_delay_prefix,
    session::{hub::Hub, subscription_rights},
    settings::BrokerSettings,
};

pub(super) fn of(
    hub: &Hub,
    guard: &AccessGuard,
    request: &GetPermissions,
) -> Result<EffectivePermissions, CommandError> {
    let realm = guard.in_force();
    let identity = identity(&hub.access, request.user.as_deref());
    let rules = realm.rules_for(&identity);
    let denies_all = realm.has_rules() && realm.roles.is_none() && rules.is_empty();
    let who = request.user.as_deref().unwrap_or("An anonymous client");
    let login = match identity.proven() {
        _ if bans::is_banned(&hub.plane.node, &identity) => "is banned and cannot connect",
        Some(_) if identity.grant.is_some() => "is a registered device",
        Some(name) if realm.knows(name) => "logs in with a password",
        Some(_) => "is not a known user; these permissions apply only to a certificate or token with that name",
        None if guard.admits_anonymous() => "can connect",
        None => "cannot connect",
    };
    let mut summary = vec![format!("{who} {login}.")];
    if !realm.has_rules() {
        summary.push("ACL rules are disabled, so every client can access all topics, queues and logs.".to_owned());
    } else if realm.roles.is_some() {
        summary.push("Roles in the dynamic security file take precedence over ACL rules.".to_owned());
    } else if denies_all {
        summary.push(format!("{who} has no ACL rules and cannot access any topic."));
    }
    if is_administrator(&hub.access, &identity) {
        summary.push(format!("{who} can manage users and ACL rules, and can therefore gain any permission."));
    }
    summary.extend(exceptions(&hub.settings, guard));

    let mut decisions = Vec::new();
    if let Some(filter) = &request.topic {
        topic::check_filter(filter).map_err(|error| format!("invalid topic filter {filter:?}: {error}"))?;
        decisions.push(decide(hub, &realm, &identity, filter, TopicAction::Read));
        if topic::check_topic(filter).is_ok() {
            decisions.push(decide(hub, &realm, &identity, filter, TopicAction::Write));
        }
    }
    Ok(EffectivePermissions { summary, rules, denies_all, decisions })
}

/// Returns true if the client can manage users and ACL rules.
pub(super) fn is_administrator(access: &AccessControl, identity: &Identity) -> bool {
    access.decider.may_publish(identity, crate::commands::access::TOPIC, QoS::AtLeastOnce, false)
}

/// Describes each setting on this node that grants access beyond the users and rules.
pub(crate) fn exceptions(settings: &BrokerSettings, guard: &AccessGuard) -> Vec<String> {
    // Use a set, because a listener has one entry per address.
    let mut all = BTreeSet::new();
    for listener in &settings.options().listeners {
        let name = &listener.name;
        if guard.is_realm(name) {
            all.insert(format!("Listener {name:?} has its own access settings and ignores these users and rules."));
        } else if listener.allow_anonymous == Some(true) {
            all.insert(format!("Listener {name:?} allows anonymous clients."));
        }
    }
    if !guard.in_force().authorities.is_empty() {
        all.insert(
            "Other clients can authenticate with a token or the auth hook, which may grant additional permissions."
                .to_owned(),
        );
    }
    Vec::from_iter(all)
}

/// Returns the identity of a device, or of a user whose client ID equals the user name.
pub(super) fn identity(access: &AccessControl, name: Option<&str>) -> Identity {
    let nowhere = (Ipv4Addr::UNSPECIFIED, 0).into();
    match name.and_then(|id| access.devices.service()?.login_for_device(id)) {
        Some(DeviceLogin { names: Some((id, user)), grant }) => {
            Identity { grant: Some(Arc::new(grant)), ..Identity::remote(id, Some(user), nowhere) }
        }
        _ => Identity::remote(name.unwrap_or_default().into(), name.map(Arc::from), nowhere),
    }
}

/// Returns the rule that denies a publish to a topic or a subscription to a filter, or `None` if the action is allowed.
pub(super) fn denial(
    settings: &BrokerSettings,
    access: &AccessControl,
    identity: &Identity,
    topic: &str,
    action: TopicAction,
) -> Option<String> {
    const INTERNAL: &str = "only operators can access the internal queues of bridges and rules";
    let decider = &*access.decider;
    let address = settings.address_of(topic);
    let (is_allowed, topic) = match action {
        TopicAction::Write if Address::of(strip_delay_prefix(topic)).is_for_operators() => {
            return Some(INTERNAL.to_owned());
        }
        TopicAction::Write => (
            decider.may_publish(identity, strip_delay_prefix(topic), QoS::AtMostOnce, false),
            strip_delay_prefix(topic),
        ),
        TopicAction::Read => {
            let plain = topic::split_shared(topic).ok().flatten().map_or(topic, |(_, filter)| filter);
            (subscription_rights::reading(decider, identity, topic, address, false) != ReadCoverage::None, plain)
        }
    };
    (!is_allowed).then(|| match address.filter(|_| action == TopicAction::Read) {
        Some(FilterAddress::Invalid(hint)) => hint.to_owned(),
        Some(FilterAddress::Queue { name, .. } | FilterAddress::Browse { name, .. }) if is_for_operators(name) => {
            INTERNAL.to_owned()
        }
        _ => decider.explain(identity, topic, action),
    })
}

fn decide(hub: &Hub, realm: &Realm, identity: &Identity, topic: &str, action: TopicAction) -> AccessDecision {
    let access = if action == TopicAction::Read { Access::Read } else { Access::Write };
    if let Some(reason) = denial(&hub.settings, &hub.access, identity, topic, action) {
        return AccessDecision { access, is_allowed: false, reason };
    }
    let is_partial =
        action == TopicAction::Read && hub.access.decider.may_subscribe(identity, topic) == ReadCoverage::Some;
    let reason = match realm.covering_rule(identity, access, topic) {
        _ if is_partial => "partially allowed; ACL rules are checked for each matching topic".to_owned(),
        Some(rule) => rule,
        None if realm.has_rules() => "allowed by the ACL rules".to_owned(),
        None => "ACL rules are disabled".to_owned(),
    };
    AccessDecision { access, is_allowed: true, reason }
}
