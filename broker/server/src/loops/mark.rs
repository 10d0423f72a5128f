//! The user property `primer-via`, which identifies a message between brokers and lists the brokers on its path.
//!
//! ```text
//! ORIGIN.NUMBER/HOP/HOP;RULES     ORIGIN, HOP  names of brokers: 8 letters or digits
//!                                 NUMBER       decimal, unique for the origin; ends with four check digits
//!                                 ;RULES       number of rules that have made the message; left out for 0
//! ```
//! A Primer's name starts with a lowercase letter, and the name assigned to a foreign broker with an uppercase one.

use std::fmt;

use primer_core::properties::{MessageProperty, PropertyIter, put};
use ring::digest::{Context, SHA256};

/// Name of the user property.
pub const VIA: &str = "primer-via";

const NAME_CHARS: usize = 8;
/// Length of a slash and a name.
const HOP_CHARS: usize = 1 + NAME_CHARS;
/// Hop count beyond which a message is treated as looping, regardless of the names.
const HOPS_MAX: usize = 64;

/// The name of a broker, or of a whole cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BrokerName([u8; NAME_CHARS]);

impl BrokerName {
    /// Parses a name.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        Self::from_bytes(text.as_bytes().try_into().ok()?)
    }

    fn from_bytes(bytes: [u8; NAME_CHARS]) -> Option<Self> {
        bytes.iter().all(u8::is_ascii_alphanumeric).then_some(Self(bytes))
    }

    /// Derives the name of a Primer broker.
    pub(crate) fn derive_primer(parts: &[&[u8]]) -> Self {
        Self::derive(parts, b'a')
    }

    /// Derives a name for a broker that has none.
    #[must_use]
    pub fn derive_foreign(parts: &[&[u8]]) -> Self {
        Self::derive(parts, b'A')
    }

    fn derive(parts: &[&[u8]], first: u8) -> Self {
        const CHARS: &[u8; 62] = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
        let mut context = Context::new(&SHA256);
        parts.iter().flat_map(|part| [*part, &[0]]).for_each(|part| context.update(part));
        let digest = context.finish();
        let char_at = |at: usize| match digest.as_ref()[at] {
            byte if at == 0 => first + byte % 26,
            byte => CHARS[usize::from(byte) % CHARS.len()],
        };
        Self(std::array::from_fn(char_at))
    }

    /// Returns true if the name belongs to a broker that doesn't write marks.
    #[must_use]
    pub const fn is_foreign(self) -> bool {
        self.0[0].is_ascii_uppercase()
    }

    /// Returns the name as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).unwrap_or_default()
    }
}

impl fmt::Debug for BrokerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A parsed `primer-via` value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LoopMark<'a> {
    pub(crate) origin: BrokerName,
    pub(crate) number: u64,
    /// The hops after the origin, each prefixed with a slash.
    pub(super) path: &'a str,
    pub(crate) rules: u8,
}

impl<'a> LoopMark<'a> {
    pub(crate) const fn new(origin: BrokerName, number: u64) -> Self {
        Self { origin, number, path: "", rules: 0 }
    }

    /// Extracts the mark from a message's encoded properties. A malformed mark is treated as absent.
    #[must_use]
    pub fn of(properties: &'a [u8]) -> Option<Self> {
        let text = PropertyIter::of(properties).user(VIA)?;
        let (origin, rest) = text.split_at_checked(NAME_CHARS)?;
        let rest = rest.strip_prefix('.')?;
        let (number, rest) = rest.split_at(rest.bytes().take_while(u8::is_ascii_digit).count());
        let is_hop =
            |hop: &&[u8; HOP_CHARS]| matches!(**hop, [b'/', name @ ..] if BrokerName::from_bytes(name).is_some());
        let (path, rest) = rest.split_at(rest.as_bytes().as_chunks().0.iter().take_while(is_hop).count() * HOP_CHARS);
        let rules = if rest.is_empty() { 0 } else { rest.strip_prefix(';')?.parse().ok()? };
        Some(Self { origin: BrokerName::parse(origin)?, number: number.parse().ok()?, path, rules })
    }

    /// Returns true if the message has passed through `broker`, or has made more hops than any real topology needs.
    #[must_use]
    pub fn has_passed(&self, broker: BrokerName) -> bool {
        self.origin == broker
            || self.path.len() > HOPS_MAX * HOP_CHARS
            || self.path.as_bytes().chunks(HOP_CHARS).any(|hop| hop.ends_with(&broker.0))
    }

    /// Returns true if `broker` is the last on the path.
    #[must_use]
    pub fn ends_with(&self, broker: BrokerName) -> bool {
        if self.path.is_empty() { self.origin == broker } else { self.path.as_bytes().ends_with(&broker.0) }
    }

    /// Returns true if the message originated at `broker` and has passed through no other broker.
    #[must_use]
    pub fn is_fresh_from(&self, broker: BrokerName) -> bool {
        self.origin == broker && self.path.is_empty()
    }

    /// Returns the origin and the number, which together identify the message.
    #[must_use]
    pub const fn id(&self) -> (BrokerName, u64) {
        (self.origin, self.number)
    }

    /// Appends `properties` to `out`, without any mark.
    pub fn strip(properties: &[u8], out: &mut Vec<u8>) {
        for property in
            PropertyIter::of(properties).filter(|property| !matches!(property, MessageProperty::User(VIA, _)))
        {
            // The property was already encoded once, so it fits.
            let _ = put(out, property);
        }
    }

    /// Appends `properties` to `out`, with this mark in place of any other. Adds the missing `hops` to the path.
    ///
    /// Returns the new path.
    pub(crate) fn write<'o>(
        &self,
        hops: impl IntoIterator<Item = BrokerName>,
        properties: &[u8],
        out: &'o mut Vec<u8>,
    ) -> &'o [u8] {
        Self::strip(properties, out);
        // Write the value in place, then fill in its length.
        let before = out.len();
        // An empty value always fits.
        let _ = put(out, MessageProperty::User(VIA, ""));
        let begin = out.len();
        let mut digits = itoa::Buffer::new();
        for part in [&self.origin.0[..], b".", digits.format(self.number).as_bytes()] {
            out.extend_from_slice(part);
        }
        let path_begin = out.len();
        out.extend_from_slice(self.path.as_bytes());
        for hop in hops.into_iter().filter(|hop| !self.has_passed(*hop)) {
            out.push(b'/');
            out.extend_from_slice(&hop.0);
        }
        let path = path_begin..out.len();
        if self.rules > 0 {
            out.push(b';');
            out.extend_from_slice(digits.format(self.rules).as_bytes());
        }
        match u16::try_from(out.len() - begin) {
            Ok(len) => out[begin - 2..begin].copy_from_slice(&len.to_be_bytes()),
            Err(_) => out.truncate(before), // the path of a forged mark has filled the property
        }
        out.get(path).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn properties(pairs: &[(&str, &str)]) -> Vec<u8> {
        let mut all = Vec::new();
        assert!(pairs.iter().all(|(name, value)| put(&mut all, MessageProperty::User(name, value))));
        all
    }

    #[test]
    fn mark_adds_each_hop_once_and_keeps_other_properties() {
        let [first, second, third] = ["aaaaaaaa", "bbbbbbbb", "cccccccc"].map(|name| BrokerName::parse(name).unwrap());
        let before = properties(&[(VIA, "aaaaaaaa.17/bbbbbbbb;2"), ("unit", "C")]);
        let mut after = Vec::new();
        let mark = LoopMark::of(&before).unwrap();
        assert!(mark.has_passed(first) && mark.ends_with(second) && !mark.has_passed(third));
        assert_eq!(mark.write([second, third], &before, &mut after), b"/bbbbbbbb/cccccccc");
        assert_eq!(after, properties(&[("unit", "C"), (VIA, "aaaaaaaa.17/bbbbbbbb/cccccccc;2")]));
    }

    #[test]
    fn oversized_mark_is_omitted() {
        let text = format!("aaaaaaaa.1{}", "/bbbbbbbb".repeat(7_280));
        let before = properties(&[("unit", "C"), (VIA, &text)]);
        let mut after = Vec::new();
        LoopMark { number: u64::MAX, ..LoopMark::of(&before).unwrap() }.write([], &before, &mut after);
        assert_eq!(after, properties(&[("unit", "C")]));
    }

    #[test]
    fn malformed_mark_is_ignored() {
        for text in ["", "aaaaaaaa", "aaaaaaaa.", "short.1", "aaaaaaaa.1/", "aaaaaaaa.1/b", "aaaaaaaa.1;300", "ääää.1"]
        {
            assert_eq!(LoopMark::of(&properties(&[(VIA, text)])), None, "{text}");
        }
    }

    #[test]
    fn derived_names_are_valid_and_identify_foreign_brokers() {
        let own = BrokerName::derive_primer(&[b"x"]);
        let foreign = BrokerName::derive_foreign(&[b"x"]);
        assert!(!own.is_foreign() && foreign.is_foreign());
        assert_eq!(BrokerName::parse(own.as_str()), Some(own));
        assert_ne!(BrokerName::derive_primer(&[b"ab", b"c"]), BrokerName::derive_primer(&[b"a", b"bc"]));
    }
}
