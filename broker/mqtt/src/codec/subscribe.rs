//! SUBSCRIBE and UNSUBSCRIBE (3.8, 3.10): lists of topic filters, with options in SUBSCRIBE.
//!
//! The filters are validated once and stay encoded. `$share/` has no special meaning before 5.0, so for older clients,
//! a filter with that prefix but no group or filter is an ordinary topic filter.

use super::{
    EncodeError,
    clause::{self, Clause},
    packet::{Filters, QoS, RetainHandling, Subscribe, SubscribeOptions, Unsubscribe},
    properties::{self, PropertyPlace},
    reader::PacketReader,
    writer::PacketWriter,
};
use crate::{ReasonCode, Version, Violation, limits};
use primer_core::{
    address::SHARE,
    topic::{self, TopicError},
};

pub(super) fn decode_subscribe(body: &[u8], version: Version) -> Result<Subscribe<'_>, Violation> {
    let mut reader = PacketReader::new(body, version);
    let packet_id = reader.packet_id(clause::ID_TO_SERVER)?;
    let (properties, found) = properties::read(&mut reader, PropertyPlace::Subscribe)?;
    let filters = read_filters(&reader, true, clause::SUBSCRIBE_EMPTY)?;
    Ok(Subscribe { packet_id, subscription_id: found.subscription_id, properties, filters })
}

pub(super) fn decode_unsubscribe(body: &[u8], version: Version) -> Result<Unsubscribe<'_>, Violation> {
    let mut reader = PacketReader::new(body, version);
    let packet_id = reader.packet_id(clause::ID_TO_SERVER)?;
    let (properties, _) = properties::read(&mut reader, PropertyPlace::Unsubscribe)?;
    let filters = read_filters(&reader, false, clause::UNSUBSCRIBE_EMPTY)?;
    Ok(Unsubscribe { packet_id, properties, filters })
}

/// Validates all remaining bytes as filters. `empty` is the clause that requires at least one filter.
fn read_filters<'a>(rest: &PacketReader<'a>, with_options: bool, empty: Clause) -> Result<Filters<'a>, Violation> {
    let mut reader = *rest;
    let version = reader.version();
    let mut count = 0_u16;
    while !reader.is_empty() {
        let filter = reader.utf8()?;
        check_filter(filter, version)?;
        if with_options {
            let options = read_options(reader.u8()?, version)?;
            if options.no_local && filter.starts_with(SHARE) {
                return Err(
                    clause::NO_LOCAL_SHARED.protocol(version, "No Local must not be set on a shared subscription")
                );
            }
        }
        if count == limits::FILTERS_MAX {
            let reason = ReasonCode::QUOTA_EXCEEDED;
            return Err(clause::FILTER_COUNT.with(version, reason, "too many topic filters in one packet"));
        }
        count += 1;
    }
    if count == 0 {
        return Err(empty.protocol(version, "packet must contain at least one topic filter"));
    }
    Ok(Filters { bytes: rest.rest(), with_options, count })
}

fn check_filter(filter: &str, version: Version) -> Result<(), Violation> {
    let mut plain = filter;
    if !version.is_v5() {
        while let Some(rest) = plain.strip_prefix(SHARE) {
            plain = rest;
        }
        if plain.is_empty() && !filter.is_empty() {
            return Ok(());
        }
    }
    topic::check_filter(plain).map_err(|error| match error {
        TopicError::Nul => clause::NUL.malformed(version, "topic filter contains a null character"),
        TopicError::Character => {
            clause::CHARACTER.malformed(version, "topic filter contains a control character or Unicode noncharacter")
        }
        TopicError::Empty => clause::TOPIC_EMPTY.with(version, INVALID, "topic filter must not be empty"),
        TopicError::MultiLevel => {
            clause::FILTER_MULTI.with(version, INVALID, "'#' must occupy the entire last level of a topic filter")
        }
        TopicError::SingleLevel => {
            clause::FILTER_SINGLE.with(version, INVALID, "'+' must occupy an entire level of a topic filter")
        }
        TopicError::Share => {
            clause::FILTER_SHARE.with(version, INVALID, "shared subscription must have the form $share/GROUP/FILTER")
        }
        _ => clause::TOPIC_LONG.with(version, INVALID, "invalid topic filter"),
    })
}

const INVALID: ReasonCode = ReasonCode::TOPIC_FILTER_INVALID;

fn read_options(byte: u8, version: Version) -> Result<SubscribeOptions, Violation> {
    let qos = match byte & 0x03 {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        2 => QoS::ExactlyOnce,
        _ => return Err(clause::SUBSCRIBE_QOS.protocol(version, "subscription QoS must be 0, 1 or 2, got 3")),
    };
    let reserved = if version.is_v5() { 0xC0 } else { 0xFC };
    if byte & reserved != 0 {
        return Err(clause::SUBSCRIBE_OPTIONS.malformed(version, "reserved subscription option bits must be 0"));
    }
    let retain_handling = match byte >> 4 {
        0 => RetainHandling::Always,
        1 => RetainHandling::IfNew,
        2 => RetainHandling::Never,
        _ => return Err(clause::RETAIN_HANDLING.protocol(version, "Retain Handling must be 0, 1 or 2, got 3")),
    };
    Ok(SubscribeOptions { qos, no_local: byte & 0x04 != 0, retain_as_published: byte & 0x08 != 0, retain_handling })
}

const fn options_byte(options: SubscribeOptions) -> u8 {
    options.qos as u8
        | if options.no_local { 0x04 } else { 0 }
        | if options.retain_as_published { 0x08 } else { 0 }
        | (options.retain_handling as u8) << 4
}

/// Writes a SUBSCRIBE. Before 5.0 the options are reduced to the QoS.
pub(super) fn encode_subscribe(subscribe: &Subscribe<'_>, writer: &mut PacketWriter<'_>) -> Result<(), EncodeError> {
    if subscribe.filters.is_empty() {
        return Err(EncodeError::Empty);
    }
    writer.packet(0x82, |writer| {
        writer.u16(subscribe.packet_id.get());
        writer.properties(subscribe.properties)?;
        let is_v5 = writer.version().is_v5();
        for (filter, options) in subscribe.filters.iter() {
            writer.string(filter)?;
            writer.u8(if is_v5 { options_byte(options) } else { options.qos as u8 });
        }
        Ok(())
    })
}

pub(super) fn encode_unsubscribe(
    unsubscribe: &Unsubscribe<'_>,
    writer: &mut PacketWriter<'_>,
) -> Result<(), EncodeError> {
    if unsubscribe.filters.is_empty() {
        return Err(EncodeError::Empty);
    }
    writer.packet(0xA2, |writer| {
        writer.u16(unsubscribe.packet_id.get());
        writer.properties(unsubscribe.properties)?;
        unsubscribe.filters.iter().try_for_each(|(filter, _)| writer.string(filter))
    })
}

impl<'a> Filters<'a> {
    /// Returns the filters and their options, in order. Filters in an UNSUBSCRIBE have the default options.
    pub fn iter(self) -> impl Iterator<Item = (&'a str, SubscribeOptions)> {
        let mut reader = PacketReader::new(self.bytes, Version::V5);
        std::iter::from_fn(move || {
            let filter = reader.utf8().ok()?;
            let options = if self.with_options { reader.u8().ok()? } else { 0 };
            Some((filter, read_options(options, Version::V5).ok()?))
        })
    }

    /// Returns the number of filters.
    #[must_use]
    pub fn len(self) -> usize {
        usize::from(self.count)
    }

    /// Returns true if there are no filters. Decoded packets have at least one.
    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.count == 0
    }
}

/// Builder for the filters in a client's request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FiltersBuf {
    bytes: Vec<u8>,
    with_options: bool,
    count: u16,
}

impl FiltersBuf {
    /// Returns an empty list of filters for a SUBSCRIBE.
    #[must_use]
    pub const fn subscribe() -> Self {
        Self { bytes: Vec::new(), with_options: true, count: 0 }
    }

    /// Returns an empty list of filters for an UNSUBSCRIBE.
    #[must_use]
    pub const fn unsubscribe() -> Self {
        Self { bytes: Vec::new(), with_options: false, count: 0 }
    }

    /// Appends a filter and returns true. UNSUBSCRIBE ignores `options`. Returns false and appends nothing if
    /// the filter is over 65,535 bytes or the list already has [`limits::FILTERS_MAX`] filters. The syntax of
    /// the filter is not checked.
    pub fn push(&mut self, filter: &str, options: SubscribeOptions) -> bool {
        let Ok(len) = u16::try_from(filter.len()) else {
            return false;
        };
        if self.count == limits::FILTERS_MAX {
            return false;
        }
        self.count += 1;
        self.bytes.extend_from_slice(&len.to_be_bytes());
        self.bytes.extend_from_slice(filter.as_bytes());
        if self.with_options {
            self.bytes.push(options_byte(options));
        }
        true
    }

    /// Returns the filters in the form used by packets.
    #[must_use]
    pub fn as_filters(&self) -> Filters<'_> {
        Filters { bytes: &self.bytes, with_options: self.with_options, count: self.count }
    }
}
