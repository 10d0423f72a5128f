//! Named permission sets for users. A preset expands to ordinary rules, so access checks never need to know about
//! presets.

use primer_core::topic::check_topic;
use serde::{Deserialize, Serialize};

use crate::{
    AclRule, AclSubject,
    acl::{self, Access},
};

/// Rules, in which `%t` stands for the topic of the device.
type PresetRules = &'static [(Access, &'static str)];

const OWN_TOPICS: PresetRules = &[(Access::Both, "devices/%t/#"), (Access::Both, "$aws/things/%t/#")];
const READ_TOPICS: PresetRules = &[(Access::Read, "#")];
const ALL_TOPICS: PresetRules = &[(Access::Both, "#")];
const STATUS: PresetRules = &[(Access::Read, "$SYS/#"), (Access::Read, "$device/#"), (Access::Read, "$sparkplug/#")];
const SERVICES: PresetRules = &[
    (Access::Both, "$queue/#"),
    (Access::Both, "$dead/#"),
    (Access::Read, "$browse/#"),
    (Access::Both, "$log/#"),
    (Access::Both, "$reply/#"),
    (Access::Both, "$aws/#"),
    // Bridges from other brokers report their state and mark messages to prevent loops. These topics don't accept
    // commands.
    (Access::Write, "$SYS/broker/connection/+/state"),
    (Access::Write, "$CONTROL/bridge"),
];
const COMMANDS: PresetRules = &[(Access::Both, "$CONTROL/#")];

// Each firmware's default topics, taken from its MQTT documentation. An MQTT 3.1.1 client that publishes to a topic
// missing from this list is disconnected.
const TASMOTA: PresetRules = &[
    (Access::Write, "tele/%t/#"),
    (Access::Write, "stat/%t/#"),
    // Tasmota clears its own retained commands by publishing to them.
    (Access::Both, "cmnd/%t/#"),
    (Access::Read, "cmnd/tasmotas/#"),
    // The third level is the MAC address.
    (Access::Write, "tasmota/discovery/+/+"),
];
const SHELLY: PresetRules = &[
    (Access::Both, "%t/#"),
    // The caller of an RPC chooses the first level of the response topic.
    (Access::Write, "+/rpc"),
    // First-generation devices put all their topics below `shellies`.
    (Access::Both, "shellies/%t/#"),
    (Access::Write, "shellies/announce"),
    (Access::Read, "shellies/command"),
];
const ESPHOME: PresetRules = &[
    (Access::Both, "%t/#"),
    (Access::Write, "homeassistant/+/%t/#"),
    (Access::Write, "esphome/discover/%t"),
    (Access::Read, "esphome/discover"),
    (Access::Read, "esphome/ping/%t"),
];
// Zigbee2MQTT also reads the discovery topics, to remove outdated entities. Before 2.0, it watched `hass/status`.
const ZIGBEE2MQTT: PresetRules =
    &[(Access::Both, "%t/#"), (Access::Both, "homeassistant/#"), (Access::Read, "hass/status")];

/// Named set of permissions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Preset {
    /// Topics under `devices/NAME`, and the device's own twin.
    Sensor,
    /// The default topics of one Tasmota device.
    Tasmota,
    /// The default topics of one Shelly device, of any generation.
    Shelly,
    /// The default topics of one ESPHome device.
    Esphome,
    /// The default topics of Zigbee2MQTT, and Home Assistant's discovery topics.
    Zigbee2mqtt,
    /// Read-only access to all topics, and to broker and device status.
    Viewer,
    /// All topics, but no queues or logs.
    Device,
    /// All topics, queues, logs and twins.
    App,
    /// Everything in `app`, plus all admin commands and the dashboard.
    Admin,
}

/// Reason why a [`Preset`] cannot be applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PresetError {
    /// The user name is needed as a topic level, and is not valid as one.
    #[error("user name {0:?} is not a valid topic level: it must not contain +, #, / or %, or start with $")]
    InvalidName(String),
    /// The topic would grant more than one device's topics.
    #[error("invalid device topic {0:?}: it must not be empty, contain +, # or %, start with $, or end with /")]
    InvalidTopic(String),
    /// A topic was given for a set that doesn't depend on one.
    #[error("a topic can only be specified with sensor, tasmota, shelly, esphome or zigbee2mqtt permissions")]
    UnexpectedTopic,
}

impl Preset {
    /// Returns the topic that a device with this user name is expected to use, or `None` if the set isn't limited to
    /// one device.
    #[must_use]
    pub const fn default_topic(self, user: &str) -> Option<&str> {
        match self {
            Self::Sensor | Self::Tasmota | Self::Shelly | Self::Esphome => Some(user),
            Self::Zigbee2mqtt => Some("zigbee2mqtt"),
            Self::Viewer | Self::Device | Self::App | Self::Admin => None,
        }
    }

    /// Returns the rules for a user. `topic` replaces the [default topic](Self::default_topic).
    ///
    /// # Errors
    /// Fails if the topic, or the user name in its place, would make the rules match other devices' topics.
    pub fn rules(self, user: &str, topic: Option<&str>) -> Result<Vec<AclRule>, PresetError> {
        let is_literal = |topic: &str| {
            check_topic(topic).is_ok() && !topic.contains('%') && !topic.starts_with('$') && !topic.ends_with('/')
        };
        let device = match (self.default_topic(user), topic) {
            (None, None) => "",
            (None, Some(_)) => return Err(PresetError::UnexpectedTopic),
            (Some(_), Some(topic)) if is_literal(topic) => topic,
            (Some(_), Some(topic)) => return Err(PresetError::InvalidTopic(topic.to_owned())),
            (Some(name), None) if is_literal(name) && !name.contains(acl::WIDE) => name,
            (Some(name), None) => return Err(PresetError::InvalidName(name.to_owned())),
        };
        let parts: &[PresetRules] = match self {
            Self::Sensor => &[OWN_TOPICS],
            Self::Tasmota => &[TASMOTA],
            Self::Shelly => &[SHELLY],
            Self::Esphome => &[ESPHOME],
            Self::Zigbee2mqtt => &[ZIGBEE2MQTT],
            Self::Viewer => &[READ_TOPICS, STATUS],
            Self::Device => &[ALL_TOPICS],
            Self::App => &[ALL_TOPICS, STATUS, SERVICES],
            Self::Admin => &[ALL_TOPICS, STATUS, SERVICES, COMMANDS],
        };
        let topics = parts.concat().into_iter().map(|(access, topic)| (access, topic.replace("%t", device)));
        // Tasmota's default topic and its fallback topic both end with the last six digits of the MAC address.
        let mac_digits = device.strip_prefix("tasmota_").filter(|_| self == Self::Tasmota);
        let fallback = mac_digits.map(|digits| (Access::Read, format!("cmnd/DVES_{digits}_fb/#")));
        let rule = |(access, topic)| AclRule { who: AclSubject::User, name: Some(user.to_owned()), access, topic };
        Ok(topics.chain(fallback).map(rule).collect())
    }
}
