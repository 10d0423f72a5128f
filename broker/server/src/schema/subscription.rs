//! The serialized form of a subscription, used in the store, in cluster rows and in dumps. It is keyed by its filter.

use primer::{
    Start,
    frontend::delivery::{Anchor, Bookmark},
};
use primer_mqtt::codec::packet::{RetainHandling, SubscribeOptions};
use prost::{Message, Oneof};
use serde::{Deserialize, Serialize};

use super::qos_from_number;

/// A subscription's options, and its position if it reads a log.
#[derive(Clone, Copy, PartialEq, Eq, Message, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SubscriptionRecord {
    /// Maximum QoS: 0, 1 or 2.
    #[prost(uint32, tag = "1")]
    pub qos: u32,
    /// The No Local option.
    #[prost(bool, tag = "2")]
    pub no_local: bool,
    /// The Retain As Published option.
    #[prost(bool, tag = "3")]
    pub retain_as_published: bool,
    /// The Retain Handling option: 0, 1 or 2.
    #[prost(uint32, tag = "4")]
    pub retain_handling: u32,
    /// Subscription identifier.
    #[prost(uint32, optional, tag = "5")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<u32>,
    /// The next log record to read, or `None` if this is not a log subscription.
    #[prost(oneof = "SubscriptionPosition", tags = "6, 7, 8, 9")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub position: Option<SubscriptionPosition>,
    /// See [`Bookmark::log`]. Omitted from dumps, because a restored log is a new log.
    #[prost(fixed64, optional, tag = "10")]
    #[serde(skip)]
    pub log: Option<u64>,
    /// See [`Bookmark::anchor`]. Also omitted from dumps.
    #[prost(message, optional, tag = "11")]
    #[serde(skip)]
    pub anchor: Option<Anchor>,
}

/// A subscription's position in its log.
#[derive(Clone, Copy, PartialEq, Eq, Oneof, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SubscriptionPosition {
    /// The record with this offset.
    #[prost(uint64, tag = "6")]
    Offset(u64),
    /// The first record at or after this time.
    #[prost(uint64, tag = "7")]
    TimeUnixMs(u64),
    /// The oldest record.
    #[prost(message, tag = "8")]
    Earliest(()),
    /// The last record of each topic.
    #[prost(message, tag = "9")]
    Last(()),
}

impl SubscriptionRecord {
    /// Creates a subscription record. Only log subscriptions have a bookmark.
    #[must_use]
    pub fn new(options: SubscribeOptions, id: Option<u32>, bookmark: Option<Bookmark>) -> Self {
        let position = bookmark.map(|bookmark| match bookmark.start {
            Start::Offset(offset) => SubscriptionPosition::Offset(offset),
            Start::Time(unix_ms) => SubscriptionPosition::TimeUnixMs(unix_ms),
            Start::Last => SubscriptionPosition::Last(()),
            // A start relative to the current time would skip records if it were resolved later.
            Start::Earliest | Start::Latest | Start::Ago(_) => SubscriptionPosition::Earliest(()),
        });
        Self {
            qos: options.qos as u32,
            no_local: options.no_local,
            retain_as_published: options.retain_as_published,
            retain_handling: options.retain_handling as u32,
            id,
            position,
            log: bookmark.and_then(|bookmark| bookmark.log),
            anchor: bookmark.and_then(|bookmark| bookmark.anchor),
        }
    }

    /// Decodes a record. Returns `None` if the bytes or the options are invalid.
    #[must_use]
    pub fn read(value: &[u8]) -> Option<Self> {
        Self::decode(value).ok().filter(|record| record.options().is_some())
    }

    /// Encodes the record.
    #[must_use]
    pub fn to_bytes(self) -> Box<[u8]> {
        self.encode_to_vec().into()
    }

    /// Returns the options, or `None` if a value is out of range.
    #[must_use]
    pub fn options(&self) -> Option<SubscribeOptions> {
        let retain_handling = match self.retain_handling {
            0 => RetainHandling::Always,
            1 => RetainHandling::IfNew,
            2 => RetainHandling::Never,
            _ => return None,
        };
        Some(SubscribeOptions {
            qos: qos_from_number(self.qos)?,
            no_local: self.no_local,
            retain_as_published: self.retain_as_published,
            retain_handling,
        })
    }

    /// Returns the bookmark if this is a log subscription.
    #[must_use]
    pub fn bookmark(&self) -> Option<Bookmark> {
        let start = match self.position? {
            SubscriptionPosition::Offset(offset) => Start::Offset(offset),
            SubscriptionPosition::TimeUnixMs(unix_ms) => Start::Time(unix_ms),
            SubscriptionPosition::Earliest(()) => Start::Earliest,
            SubscriptionPosition::Last(()) => Start::Last,
        };
        Some(Bookmark { log: self.log, start, anchor: self.anchor })
    }
}

#[cfg(test)]
mod tests {
    use primer_mqtt::codec::packet::QoS;

    use super::*;

    const PLAIN: SubscribeOptions = SubscribeOptions {
        qos: QoS::AtLeastOnce,
        no_local: false,
        retain_as_published: false,
        retain_handling: RetainHandling::Always,
    };

    #[test]
    fn options_round_trip() {
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
            for retain_handling in [RetainHandling::Always, RetainHandling::IfNew, RetainHandling::Never] {
                for (no_local, retain_as_published, id) in [(true, false, None), (false, true, Some(268_435_455))] {
                    let options = SubscribeOptions { qos, no_local, retain_as_published, retain_handling };
                    let read =
                        SubscriptionRecord::read(&SubscriptionRecord::new(options, id, None).to_bytes()).unwrap();
                    assert_eq!((read.options(), read.id, read.bookmark()), (Some(options), id, None));
                }
            }
        }
    }

    #[test]
    fn bookmarks_round_trip() {
        for start in [Start::Earliest, Start::Last, Start::Offset(0), Start::Offset(17), Start::Time(0)] {
            let anchored = Bookmark { log: Some(u64::MAX), start, anchor: Some(Anchor { offset: 0, unix_ms: 0 }) };
            for bookmark in [Bookmark::at(start), anchored] {
                let bytes = SubscriptionRecord::new(PLAIN, None, Some(bookmark)).to_bytes();
                assert_eq!(SubscriptionRecord::read(&bytes).unwrap().bookmark(), Some(bookmark));
            }
        }
    }

    #[test]
    fn decode_skips_unknown_fields_and_rejects_invalid_options() {
        let plain = SubscriptionRecord::new(PLAIN, None, None);
        assert_eq!(*plain.to_bytes(), *b"\x08\x01");
        assert_eq!(SubscriptionRecord::read(b"\x08\x01\x78\x05"), Some(plain), "field 15");
        assert_eq!(SubscriptionRecord::read(b"\x08\x03"), None, "QoS 3");
        assert_eq!(SubscriptionRecord::read(b"\x20\x03"), None, "retain handling 3");
        assert_eq!(SubscriptionRecord::read(b"\x08"), None, "cut off");
    }
}
