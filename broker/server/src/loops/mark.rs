//! The user property `primer-via`, which identifies a message between brokers and lists the brokers on its path.
//!
//! ```text
//! ORIGIN.NUMBER/HOP/HOP;RULES     ORIGIN, HOP  names of brokers: 8 letters or digits
//!                                 NUMBER       decimal, unique for the origin
//!                                 ;RULES       number of rules that have made the message; left out for 0
//! ```
//! The name of a Primer begins with a small letter, and the name that stands for a foreign broker with a capital.

use std::fmt::{self, Write};

use primer_core::properties::{Properties, Property, put};
use ring::digest::{Context, SHA256};

/// Name of the user property.
pub const VIA: &str = "primer-via";

const NAME_CHARS: usize = 8;
/// Number of hops beyond which a message counts as looping, whatever the names are.
const HOPS_MAX: usize = 64;

/// Name of a broker, or of a whole cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BrokerName([u8; NAME_CHARS]);

impl BrokerName {
    /// Reads a name.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let bytes: [u8; NAME_CHARS] = text.as_bytes().try_into().ok()?;
        bytes.iter().all(u8::is_ascii_alphanumeric).then_some(Self(bytes))
    }

    /// Derives the name of a Primer.
    pub(crate) fn of_primer(parts: &[&[u8]]) -> Self {
        Self::derive(parts, b'a')
    }

    /// Derives a name for a broker that has none.
    #[must_use]
    pub fn of_foreign(parts: &[&[u8]]) -> Self {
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

    /// Returns true if the name stands for a broker that writes no marks.
    #[must_use]
    pub const fn is_foreign(self) -> bool {
        self.0[0].is_ascii_uppercase()
    }

    /// Returns the name as text.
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

/// Value of `primer-via`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mark<'a> {
    pub(crate) origin: BrokerName,
    pub(crate) number: u64,
    /// Hops after the origin, each with a slash in front.
    pub(super) path: &'a str,
    pub(crate) rules: u8,
}

impl<'a> Mark<'a> {
    pub(crate) const fn new(origin: BrokerName, number: u64) -> Self {
        Self { origin, number, path: "", rules: 0 }
    }

    /// Returns the mark among the encoded properties of a message. A malformed mark counts as none.
    #[must_use]
    pub fn of(properties: &'a [u8]) -> Option<Self> {
        let text = Properties::of(properties).user(VIA)?;
        let (text, rules) = text.split_once(';').map_or(Some((text, 0)), |(text, n)| Some((text, n.parse().ok()?)))?;
        let (id, path) = text.split_at(text.find('/').unwrap_or(text.len()));
        let (origin, number) = id.split_once('.')?;
        let is_valid = path.split('/').skip(1).all(|hop| BrokerName::parse(hop).is_some());
        is_valid.then_some(Self { origin: BrokerName::parse(origin)?, number: number.parse().ok()?, path, rules })
    }

    /// Returns true if the message has passed a broker, or more brokers than any topology has in a row.
    #[must_use]
    pub fn has_passed(&self, broker: BrokerName) -> bool {
        self.origin == broker
            || self.path.len() > HOPS_MAX * (1 + NAME_CHARS)
            || self.path.split('/').any(|hop| hop == broker.as_str())
    }

    /// Returns true if `broker` is the last on the path.
    #[must_use]
    pub fn ends_with(&self, broker: BrokerName) -> bool {
        if self.path.is_empty() { self.origin == broker } else { self.path.ends_with(broker.as_str()) }
    }

    /// Appends `properties` to `out`, with this mark in place of any other. Adds the missing `hops` to the path.
    pub(crate) fn write(&self, hops: impl IntoIterator<Item = BrokerName>, properties: &[u8], out: &mut Vec<u8>) {
        for property in Properties::of(properties).filter(|one| !matches!(one, Property::User(VIA, _))) {
            let _it_has_fitted_before = put(out, property);
        }
        let mut text = String::with_capacity(64);
        let _a_string_takes_all = write!(text, "{}.{}{}", self.origin.as_str(), self.number, self.path);
        for hop in hops.into_iter().filter(|hop| !self.has_passed(*hop)) {
            text.extend(["/", hop.as_str()]);
        }
        if self.rules > 0 {
            let _a_string_takes_all = write!(text, ";{}", self.rules);
        }
        let _the_path_is_bounded = put(out, Property::User(VIA, &text));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn properties(pairs: &[(&str, &str)]) -> Vec<u8> {
        let mut all = Vec::new();
        assert!(pairs.iter().all(|(name, value)| put(&mut all, Property::User(name, value))));
        all
    }

    #[test]
    fn a_mark_grows_by_each_broker_once_and_other_properties_stay() {
        let [first, second, third] = ["aaaaaaaa", "bbbbbbbb", "cccccccc"].map(|name| BrokerName::parse(name).unwrap());
        let (before, mut after) = (properties(&[(VIA, "aaaaaaaa.17/bbbbbbbb;2"), ("unit", "C")]), Vec::new());
        let mark = Mark::of(&before).unwrap();
        assert!(mark.has_passed(first) && mark.ends_with(second) && !mark.has_passed(third));
        mark.write([second, third], &before, &mut after);
        assert_eq!(after, properties(&[("unit", "C"), (VIA, "aaaaaaaa.17/bbbbbbbb/cccccccc;2")]));
    }

    #[test]
    fn a_malformed_mark_is_none() {
        for text in ["", "aaaaaaaa", "aaaaaaaa.", "short.1", "aaaaaaaa.1/", "aaaaaaaa.1/b", "aaaaaaaa.1;300", "ääää.1"]
        {
            assert_eq!(Mark::of(&properties(&[(VIA, text)])), None, "{text}");
        }
    }

    #[test]
    fn derived_names_are_valid_and_tell_primers_from_others() {
        let (own, foreign) = (BrokerName::of_primer(&[b"x"]), BrokerName::of_foreign(&[b"x"]));
        assert!(!own.is_foreign() && foreign.is_foreign());
        assert_eq!(BrokerName::parse(own.as_str()), Some(own));
        assert_ne!(BrokerName::of_primer(&[b"ab", b"c"]), BrokerName::of_primer(&[b"a", b"bc"]));
    }
}
