//! Recognizes permission sets. The broker expands a set into ordinary ACL rules and does not store its name.

use std::collections::BTreeMap;

use primer_broker::commands::access::{Access, AclRule, AclSubject, Preset};
use serde::Serialize;

const PRESETS: [Preset; 9] = [
    Preset::Sensor,
    Preset::Tasmota,
    Preset::Shelly,
    Preset::Esphome,
    Preset::Zigbee2mqtt,
    Preset::Viewer,
    Preset::Device,
    Preset::App,
    Preset::Admin,
];

/// Device topic that occurs in no set's own rules, used to find out where a set inserts the real one.
const PLACEHOLDER: &str = "PLACEHOLDER";

/// Permission set that matches a user's allow rules.
#[derive(Debug, PartialEq, Serialize, utoipa::ToSchema)]
pub(super) struct PermissionSet {
    name: Preset,
    /// Device topic, if the set is limited to one device.
    topic: Option<String>,
}

/// Returns the permission set of each user whose allow rules are exactly those of a set.
pub(super) fn by_user(rules: &[AclRule]) -> BTreeMap<String, PermissionSet> {
    let mut grants: BTreeMap<&str, Vec<&AclRule>> = BTreeMap::new();
    for rule in rules.iter().filter(|rule| rule.who == AclSubject::User && rule.access != Access::Deny) {
        grants.entry(rule.name.as_deref().unwrap_or_default()).or_default().push(rule);
    }
    let recognize = |(user, grants): (&str, Vec<&AclRule>)| {
        Some((user.to_owned(), PRESETS.into_iter().find_map(|preset| match_preset(preset, user, &grants))?))
    };
    grants.into_iter().filter_map(recognize).collect()
}

fn match_preset(preset: Preset, user: &str, grants: &[&AclRule]) -> Option<PermissionSet> {
    let try_topic = |topic: Option<&str>| {
        let expected = preset.rules(user, topic).ok()?;
        let is_match =
            grants.iter().all(|rule| expected.contains(rule)) && expected.iter().all(|rule| grants.contains(&rule));
        is_match.then(|| PermissionSet { name: preset, topic: topic.map(str::to_owned) })
    };
    if preset.default_topic(user).is_none() {
        return try_topic(None);
    }
    let template = preset.rules(user, Some(PLACEHOLDER)).ok()?;
    let (prefix, suffix) = template.iter().find_map(|rule| rule.topic.split_once(PLACEHOLDER))?;
    grants.iter().find_map(|rule| try_topic(Some(rule.topic.strip_prefix(prefix)?.strip_suffix(suffix)?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_every_set_with_its_topic() {
        for preset in PRESETS {
            for custom in [None, preset.default_topic("plug").and(Some("tasmota_A1B2C3"))] {
                let rules = preset.rules("plug", custom).expect("valid topic");
                let topic = custom.or(preset.default_topic("plug")).map(str::to_owned);
                assert_eq!(by_user(&rules)["plug"], PermissionSet { name: preset, topic });
            }
        }
    }

    #[test]
    fn extra_allow_rule_hides_set_but_deny_rule_does_not() {
        for (access, is_recognized) in [(Access::Deny, true), (Access::Write, false)] {
            let mut rules = Preset::Sensor.rules("plug", None).expect("valid user name");
            rules.push(AclRule { access, topic: "door/#".to_owned(), ..rules[0].clone() });
            assert_eq!(by_user(&rules).contains_key("plug"), is_recognized);
        }
    }
}
