//! One subject's ACL rules, as written in a site file.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{AclRule, AclSubject, Preset, PresetError, acl::Access};

/// Presets that an export may use in place of their rules, largest first.
const PRESETS: [Preset; 9] = [
    Preset::Admin,
    Preset::App,
    Preset::Tasmota,
    Preset::Shelly,
    Preset::Esphome,
    Preset::Viewer,
    Preset::Zigbee2mqtt,
    Preset::Sensor,
    Preset::Device,
];

/// Permissions of a user, a group, everybody or anonymous clients.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Permissions {
    /// Preset whose rules are added to the lists below. For users only.
    #[serde(rename = "permissions", skip_serializing_if = "Option::is_none")]
    pub preset: Option<Preset>,
    /// Device topic for the preset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// Topic filters that the subject may read.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub read: BTreeSet<String>,
    /// Topic filters that the subject may publish to.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub write: BTreeSet<String>,
    /// Topic filters that the subject may both read and publish to.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub readwrite: BTreeSet<String>,
    /// Topic filters that are denied, regardless of other rules.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub deny: BTreeSet<String>,
}

/// Reason why [`Permissions`] are invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PermissionsError {
    /// A preset was specified for a subject other than a user.
    #[error("`permissions` is only allowed for users")]
    PresetWithoutUser,
    /// A topic was specified without a preset.
    #[error("`topic` requires `permissions`")]
    TopicWithoutPreset,
    /// The preset cannot be applied.
    #[error(transparent)]
    Preset(#[from] PresetError),
    /// A rule is invalid.
    #[error("invalid rule for {topic:?}: {reason}")]
    Rule {
        /// Topic filter of the rule.
        topic: String,
        /// What is wrong with it.
        reason: String,
    },
}

impl Permissions {
    /// Returns the canonical form of one subject's rules, which uses the largest preset that they include.
    #[must_use]
    pub fn of(rules: &[AclRule]) -> Self {
        let user = rules.first().filter(|rule| rule.who == AclSubject::User).and_then(|rule| rule.name.as_deref());
        let included = |preset: Preset| {
            let implied = preset.rules(user?, None).ok()?;
            implied.iter().all(|rule| rules.contains(rule)).then_some((preset, implied))
        };
        let (preset, implied) = PRESETS.into_iter().find_map(included).unzip();
        let implied = implied.unwrap_or_default();
        let topics = |access| {
            let listed = rules.iter().filter(|rule| rule.access == access && !implied.contains(rule));
            listed.map(|rule| rule.topic.clone()).collect()
        };
        Self {
            preset,
            topic: None,
            read: topics(Access::Read),
            write: topics(Access::Write),
            readwrite: topics(Access::Both),
            deny: topics(Access::Deny),
        }
    }

    /// Returns the rules for a subject.
    ///
    /// # Errors
    /// Returns an error if the preset or a topic filter is invalid for this subject.
    pub fn rules(&self, who: AclSubject, name: Option<&str>) -> Result<Vec<AclRule>, PermissionsError> {
        let mut rules = match (self.preset, name.filter(|_| who == AclSubject::User)) {
            (Some(preset), Some(user)) => preset.rules(user, self.topic.as_deref())?,
            (Some(_), None) => return Err(PermissionsError::PresetWithoutUser),
            (None, _) if self.topic.is_some() => return Err(PermissionsError::TopicWithoutPreset),
            (None, _) => Vec::new(),
        };
        let Self { read, write, readwrite, deny, .. } = self;
        let lists = [(Access::Read, read), (Access::Write, write), (Access::Both, readwrite), (Access::Deny, deny)];
        for (access, topics) in lists {
            let rule = |topic: &String| AclRule { who, name: name.map(str::to_owned), access, topic: topic.clone() };
            rules.extend(topics.iter().map(rule));
        }
        for rule in &rules {
            let invalid = |reason| PermissionsError::Rule { topic: rule.topic.clone(), reason };
            rule.check().map_err(|error| invalid(error.to_string()))?;
        }
        Ok(rules)
    }
}
