//! Named sets of rights for new users. A set becomes ordinary rules, so no check ever has to know about sets.

use serde::{Deserialize, Serialize};

use crate::{
    AclRule, AclSubject,
    acl::{self, Access},
};

/// Rules, in which `%u` stands for the user name.
type Rules = &'static [(Access, &'static str)];

const OWN_TOPICS: Rules = &[(Access::Both, "devices/%u/#"), (Access::Both, "$aws/things/%u/#")];
const READ_TOPICS: Rules = &[(Access::Read, "#")];
const ALL_TOPICS: Rules = &[(Access::Both, "#")];
const STATUS: Rules = &[(Access::Read, "$SYS/#"), (Access::Read, "$device/#"), (Access::Read, "$sparkplug/#")];
const SERVICES: Rules = &[
    (Access::Both, "$queue/#"),
    (Access::Both, "$dead/#"),
    (Access::Read, "$browse/#"),
    (Access::Both, "$log/#"),
    (Access::Both, "$reply/#"),
    (Access::Both, "$aws/#"),
    // Bridges of other brokers report their state, and mark messages against loops. These topics take no commands.
    (Access::Write, "$SYS/broker/connection/+/state"),
    (Access::Write, "$CONTROL/bridge"),
];
const COMMANDS: Rules = &[(Access::Both, "$CONTROL/#")];

/// Named set of rights.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Preset {
    /// The topics below `devices/NAME`, and the twin of that name.
    Sensor,
    /// Reading of all topics, and of the state of the broker and its devices.
    Viewer,
    /// All topics, and no queue or log.
    Device,
    /// All topics, queues, logs and twins.
    App,
    /// The rights of `app`, all commands, and the dashboard.
    Admin,
}

impl Preset {
    /// Returns the rules for a user; `None` if the name has to be a level of a topic, and cannot be one.
    #[must_use]
    pub fn rules(self, user: &str) -> Option<Vec<AclRule>> {
        let parts: &[Rules] = match self {
            Self::Sensor if user.contains(acl::WIDE) || acl::has_names(user) => return None,
            Self::Sensor => &[OWN_TOPICS],
            Self::Viewer => &[READ_TOPICS, STATUS],
            Self::Device => &[ALL_TOPICS],
            Self::App => &[ALL_TOPICS, STATUS, SERVICES],
            Self::Admin => &[ALL_TOPICS, STATUS, SERVICES, COMMANDS],
        };
        let rule = |(access, topic): (Access, &str)| AclRule {
            who: AclSubject::User,
            name: Some(user.to_owned()),
            access,
            topic: topic.replace("%u", user),
        };
        Some(parts.concat().into_iter().map(rule).collect())
    }
}
