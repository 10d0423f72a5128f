//! Definition values that can be written in several forms.

use std::time::Duration;

use primer_core::quantity;
use primer_mqtt::Version;
use serde::{Deserialize, Serialize};

/// A value as written, before parsing.
#[derive(Deserialize)]
#[serde(untagged, expecting = "must be a number, or a string such as \"30s\" or \"1M\"")]
enum RawSetting {
    Whole(u64),
    Fraction(f64),
    Text(String),
}

impl RawSetting {
    fn text(self) -> String {
        match self {
            Self::Whole(number) => number.to_string(),
            Self::Fraction(number) => number.to_string(),
            Self::Text(text) => text,
        }
    }
}

/// A duration: a number of seconds, a string such as `"500ms"` or `"7d"`, or `"never"` for [`Duration::MAX`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "RawSetting", into = "String")]
pub struct TimeSpan(pub Duration);

impl TimeSpan {
    pub(crate) const fn seconds(seconds: u64) -> Self {
        Self(Duration::from_secs(seconds))
    }

    /// Returns the duration in milliseconds, or `u64::MAX` for "never".
    pub(crate) fn ms(self) -> u64 {
        self.0.as_millis().try_into().unwrap_or(u64::MAX)
    }
}

impl TryFrom<RawSetting> for TimeSpan {
    type Error = String;

    fn try_from(written: RawSetting) -> Result<Self, String> {
        let text = written.text();
        if text == "never" { Ok(Self(Duration::MAX)) } else { quantity::time(&text).map(Self) }
    }
}

impl From<TimeSpan> for String {
    fn from(TimeSpan(time): TimeSpan) -> Self {
        if time == Duration::MAX { "never".to_owned() } else { quantity::time_text(time) }
    }
}

/// A size: a number of bytes, or a string such as `"400K"`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "RawSetting", into = "String")]
pub struct ByteSize(pub u64);

impl ByteSize {
    pub(crate) fn bytes(self) -> usize {
        self.0.try_into().unwrap_or(usize::MAX)
    }
}

impl TryFrom<RawSetting> for ByteSize {
    type Error = String;

    fn try_from(written: RawSetting) -> Result<Self, String> {
        quantity::size(&written.text()).map(Self)
    }
}

impl From<ByteSize> for String {
    fn from(size: ByteSize) -> Self {
        quantity::size_text(size.0)
    }
}

/// An MQTT version: `"5.0"`, `"3.1.1"` or `"3.1"`. mosquitto's spellings are also accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "RawSetting", into = "String")]
pub struct MqttVersion(pub Version);

impl TryFrom<RawSetting> for MqttVersion {
    type Error = String;

    fn try_from(written: RawSetting) -> Result<Self, String> {
        let text = written.text();
        match text.trim_start_matches("mqtt").trim_start_matches('v').replace('.', "").as_str() {
            "5" | "50" => Ok(Self(Version::V5)),
            "311" | "4" => Ok(Self(Version::V311)),
            "31" | "3" => Ok(Self(Version::V31)),
            _ => Err(format!("MQTT version must be \"5.0\", \"3.1.1\" or \"3.1\", got {text:?}")),
        }
    }
}

impl From<MqttVersion> for String {
    fn from(MqttVersion(version): MqttVersion) -> Self {
        match version {
            Version::V5 => "5.0",
            Version::V311 => "3.1.1",
            Version::V31 => "3.1",
        }
        .to_owned()
    }
}

/// One URL, or a list of URLs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "OneOrMore")]
pub struct UrlList(pub Vec<String>);

#[derive(Deserialize)]
#[serde(untagged, expecting = "must be a URL such as \"mqtts://broker.example\", or a list of URLs")]
enum OneOrMore {
    One(String),
    More(Vec<String>),
}

impl From<OneOrMore> for UrlList {
    fn from(written: OneOrMore) -> Self {
        match written {
            OneOrMore::One(value) => Self(vec![value]),
            OneOrMore::More(more) => Self(more),
        }
    }
}
