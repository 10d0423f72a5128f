//! The retained store: one value per topic, in byte order of the topics.
//!
//! [`Retained::next_match`] finds the topics that match a filter in steps. Each call examines a bounded number of
//! topics and returns the place to continue at, so that a subscription to `#` never blocks the store for long. Topics
//! can be added and removed between calls; topics that are present throughout are found exactly once. The store does
//! not validate topics and filters ([`crate::topic`] does), and ignores expiry and the content of the values.
//!
//! The search skips topics that cannot match. A topic and a filter determine the smallest text after the topic that can
//! match, and the search continues there. The order is that of bytes, in which space, `-` and `.` come before `/`. The
//! topics below a level are therefore those from `level/` up to `level0`, `0` being the byte after `/`.

#[cfg(test)]
mod tests;

use core::cmp::Ordering;
use core::ops::Bound;
use std::collections::BTreeMap;

use crate::commit::{Accepted, Refused};

/// Values by topic, in byte order.
#[derive(Debug, Clone)]
pub struct Retained<V> {
    topics: BTreeMap<Box<str>, V>,
}

/// Result of [`Retained::next_match`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step<'s, V> {
    /// A matching topic and its value. Continue after this topic.
    Match(&'s str, &'s V),
    /// No steps are left. Continue after this text, which is not necessarily a topic of the store.
    Pause(String),
    /// No further topic matches.
    End,
}

impl<V> Default for Retained<V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<V> Retained<V> {
    /// Creates an empty store.
    #[must_use]
    pub fn new() -> Self {
        Self { topics: BTreeMap::new() }
    }

    /// Stores `value` for `topic`. Returns the previous value.
    pub fn set(&mut self, topic: &str, value: V) -> Option<V> {
        if let Some(kept) = self.topics.get_mut(topic) {
            return Some(core::mem::replace(kept, value));
        }
        self.topics.insert(topic.into(), value)
    }

    /// Stores `value` for `topic` on behalf of a publisher, within `topics_max` topics. Returns the proof and the
    /// previous value.
    ///
    /// # Errors
    /// [`Refused::StoreFull`] if the topic is new and the store has `topics_max` topics already. The store
    /// has not changed.
    pub fn keep(&mut self, topic: &str, value: V, topics_max: usize) -> Result<(Accepted, Option<V>), Refused> {
        if self.topics.len() >= topics_max && !self.topics.contains_key(topic) {
            return Err(Refused::StoreFull);
        }
        Ok((Accepted::new(), self.set(topic, value)))
    }

    /// Removes the value of `topic` on behalf of a publisher. Returns the proof and the removed value.
    pub fn forget(&mut self, topic: &str) -> (Accepted, Option<V>) {
        (Accepted::new(), self.remove(topic))
    }

    /// Removes and returns the value of `topic`.
    pub fn remove(&mut self, topic: &str) -> Option<V> {
        self.topics.remove(topic)
    }

    /// Returns the value of `topic`.
    #[must_use]
    pub fn get(&self, topic: &str) -> Option<&V> {
        self.topics.get(topic)
    }

    /// Returns the value of the first topic at or after a text.
    #[must_use]
    pub fn first_from(&self, text: &str) -> Option<&V> {
        self.topics.range::<str, _>((Bound::Included(text), Bound::Unbounded)).next().map(|(_, value)| value)
    }

    /// Returns the number of topics.
    #[must_use]
    pub fn len(&self) -> usize {
        self.topics.len()
    }

    /// Returns true if the store has no topics.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    /// Returns all topics with their values, in order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &V)> {
        self.topics.iter().map(|(topic, value)| (&**topic, value))
    }

    /// Returns the first topic after `after` (from the start for `None`) that matches `filter`, which has to be valid
    /// and unshared. Each examined topic takes one from `steps`; at zero the call pauses. Callers that pass at least
    /// one step and continue after the returned text get each match once, in order.
    pub fn next_match<'s>(&'s self, filter: &str, after: Option<&str>, steps: &mut usize) -> Step<'s, V> {
        if memchr::memchr2(b'+', b'#', filter.as_bytes()).is_none() {
            return self.next_literal(filter, after, steps);
        }
        let mut seek = String::new();
        // `after` is judged like an examined topic, so that no skip is lost in a pause.
        let mut range = match after.map(|after| (after, judge(filter, after, &mut seek))) {
            None => self.topics.range::<str, _>(..),
            Some((after, Verdict::Match | Verdict::Next)) => {
                self.topics.range::<str, _>((Bound::Excluded(after), Bound::Unbounded))
            }
            Some((_, Verdict::Seek)) => self.topics.range::<str, _>((Bound::Included(&*seek), Bound::Unbounded)),
            Some((_, Verdict::End)) => return Step::End,
        };
        let mut last = after;
        loop {
            if *steps == 0 {
                return Step::Pause(last.unwrap_or_default().to_owned());
            }
            *steps -= 1;
            let Some((topic, value)) = range.next() else {
                return Step::End;
            };
            match judge(filter, topic, &mut seek) {
                Verdict::Match => return Step::Match(topic, value),
                Verdict::Next => {}
                Verdict::Seek => range = self.topics.range::<str, _>((Bound::Included(&*seek), Bound::Unbounded)),
                Verdict::End => return Step::End,
            }
            last = Some(topic);
        }
    }

    /// Looks up a filter without wildcards.
    fn next_literal<'s>(&'s self, filter: &str, after: Option<&str>, steps: &mut usize) -> Step<'s, V> {
        if after.is_some_and(|after| filter <= after) {
            return Step::End;
        }
        if *steps == 0 {
            return Step::Pause(after.unwrap_or_default().to_owned());
        }
        *steps -= 1;
        match self.topics.get_key_value(filter) {
            Some((topic, value)) => Step::Match(topic, value),
            None => Step::End,
        }
    }
}

/// Result of the comparison of a topic with a filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    /// The topic matches.
    Match,
    /// The topic does not match, but the next topic may.
    Next,
    /// Neither the topic nor any text before `seek` matches. `seek` is greater than the topic.
    Seek,
    /// Neither the topic nor any later topic matches.
    End,
}

/// Compares `topic` with `filter` level by level. At the first difference, the smallest greater text that can match is
/// either below the matching levels, or requires a greater text in the last level that `+` matched.
fn judge(filter: &str, topic: &str, seek: &mut String) -> Verdict {
    if topic.starts_with('$') && filter.starts_with(['+', '#']) {
        return seek_to(seek, &["%"]); // the byte after `$` [MQTT-4.7.2-1]
    }
    let mut start = 0;
    let mut plus_end = None;
    let mut levels = filter;
    loop {
        let rest = &topic[start..];
        let (level, below) = match levels.split_once('/') {
            Some((level, below)) => (level, Some(below)),
            None => (levels, None),
        };
        let end = match (level, below) {
            ("#", _) => return Verdict::Match,
            ("+", _) => match (memchr::memchr(b'/', rest.as_bytes()), below) {
                (None, None | Some("#")) => return Verdict::Match, // `+/#` matches `a` too (4.7.1.2)
                (None, Some(_)) => return Verdict::Next,
                (Some(length), below) => {
                    plus_end = Some(start + length);
                    if below.is_none() {
                        return seek_past(seek, topic, plus_end);
                    }
                    start + length
                }
            },
            (literal, None) => {
                return match rest.cmp(literal) {
                    Ordering::Less => seek_to(seek, &[&topic[..start], literal]),
                    Ordering::Equal => Verdict::Match,
                    Ordering::Greater => seek_past(seek, topic, plus_end),
                };
            }
            (literal, Some(below)) => match rest.strip_prefix(literal).map(|rest| rest.as_bytes().first()) {
                Some(Some(b'/')) => start + literal.len(),
                Some(None) if below == "#" => return Verdict::Match, // `a/#` matches `a` too (4.7.1.2)
                Some(first) if first < Some(&b'/') => return seek_to(seek, &[&topic[..start], literal, "/"]),
                None if rest < literal && below == "#" => return seek_to(seek, &[&topic[..start], literal]),
                None if rest < literal => return seek_to(seek, &[&topic[..start], literal, "/"]),
                _ => return seek_past(seek, topic, plus_end),
            },
        };
        start = end + 1;
        levels = below.unwrap_or("#");
    }
}

fn seek_to(seek: &mut String, parts: &[&str]) -> Verdict {
    seek.clear();
    seek.extend(parts.iter().copied());
    Verdict::Seek
}

/// Seeks to the first text after everything below the last level that `+` matched. Without such a level,
/// nothing is left.
fn seek_past(seek: &mut String, topic: &str, plus_end: Option<usize>) -> Verdict {
    match plus_end {
        Some(end) => seek_to(seek, &[&topic[..end], "0"]),
        None => Verdict::End,
    }
}
