//! The retained message store: one value per topic, sorted bytewise by topic.
//!
//! [`RetainedTopics::next_match`] finds the topics that match a filter incrementally. Each call examines a bounded
//! number of topics and returns where to resume, so a subscription to `#` never blocks the store for long. Topics may
//! be added and removed between calls; those that are present throughout are found exactly once. The store does not
//! validate topics or filters ([`crate::topic`] does), and knows nothing about expiry or the contents of the values.
//!
//! The search skips topics that cannot match. Given a topic and a filter, it computes the smallest later string that
//! could match, and resumes there. In byte order, space, `-` and `.` sort before `/`, and `0` is the byte right after
//! `/`. The topics below a level are therefore those from `level/` up to `level0`.

#[cfg(test)]
mod tests;

use core::cmp::Ordering;
use core::ops::Bound;
use std::collections::BTreeMap;

use crate::commit::{Accepted, Refused};

/// Values by topic, in byte order.
#[derive(Debug, Clone)]
pub struct RetainedTopics<V> {
    topics: BTreeMap<Box<str>, V>,
}

/// Result of [`RetainedTopics::next_match`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MatchStep<'s, V> {
    /// A matching topic and its value. Resume after this topic.
    Match(&'s str, &'s V),
    /// The step budget ran out. Resume after this string, which is not necessarily a stored topic.
    Pause(String),
    /// No more topics match.
    End,
}

impl<V> Default for RetainedTopics<V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<V> RetainedTopics<V> {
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

    /// Stores `value` for `topic` on behalf of a publisher, subject to a limit of `topics_max` topics. Returns the
    /// proof of acceptance and the previous value.
    ///
    /// # Errors
    /// Returns [`Refused::StoreFull`], leaving the store unchanged, if the topic is new and the store already has
    /// `topics_max` topics.
    pub fn keep(&mut self, topic: &str, value: V, topics_max: usize) -> Result<(Accepted, Option<V>), Refused> {
        if self.topics.len() >= topics_max && !self.topics.contains_key(topic) {
            return Err(Refused::StoreFull);
        }
        Ok((Accepted::new(), self.set(topic, value)))
    }

    /// Removes the value for `topic` on behalf of a publisher. Returns the proof of acceptance and the removed value.
    pub fn forget(&mut self, topic: &str) -> (Accepted, Option<V>) {
        (Accepted::new(), self.remove(topic))
    }

    /// Removes and returns the value for `topic`.
    pub fn remove(&mut self, topic: &str) -> Option<V> {
        self.topics.remove(topic)
    }

    /// Returns the value for `topic`.
    #[must_use]
    pub fn get(&self, topic: &str) -> Option<&V> {
        self.topics.get(topic)
    }

    /// Returns the value of the first topic at or after `text`.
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

    /// Returns the first topic after `after` (or from the start if `None`) that matches `filter`, which must be valid
    /// and not shared. Each topic examined decrements `steps`, and the call pauses at zero. A caller that passes at
    /// least one step and resumes after the returned string sees each match once, in order.
    pub fn next_match<'s>(&'s self, filter: &str, after: Option<&str>, steps: &mut usize) -> MatchStep<'s, V> {
        if memchr::memchr2(b'+', b'#', filter.as_bytes()).is_none() {
            return self.next_literal(filter, after, steps);
        }
        let mut seek = String::new();
        // Compare `after` as if it were an examined topic, so that a skip is not lost across a pause.
        let mut range = match after.map(|after| (after, judge(filter, after, &mut seek))) {
            None => self.topics.range::<str, _>(..),
            Some((after, FilterComparison::Match | FilterComparison::Next)) => {
                self.topics.range::<str, _>((Bound::Excluded(after), Bound::Unbounded))
            }
            Some((_, FilterComparison::Seek)) => {
                self.topics.range::<str, _>((Bound::Included(&*seek), Bound::Unbounded))
            }
            Some((_, FilterComparison::End)) => return MatchStep::End,
        };
        let mut last = after;
        loop {
            if *steps == 0 {
                return MatchStep::Pause(last.unwrap_or_default().to_owned());
            }
            *steps -= 1;
            let Some((topic, value)) = range.next() else {
                return MatchStep::End;
            };
            match judge(filter, topic, &mut seek) {
                FilterComparison::Match => return MatchStep::Match(topic, value),
                FilterComparison::Next => {}
                FilterComparison::Seek => {
                    range = self.topics.range::<str, _>((Bound::Included(&*seek), Bound::Unbounded));
                }
                FilterComparison::End => return MatchStep::End,
            }
            last = Some(topic);
        }
    }

    /// Looks up a filter without wildcards.
    fn next_literal<'s>(&'s self, filter: &str, after: Option<&str>, steps: &mut usize) -> MatchStep<'s, V> {
        if after.is_some_and(|after| filter <= after) {
            return MatchStep::End;
        }
        if *steps == 0 {
            return MatchStep::Pause(after.unwrap_or_default().to_owned());
        }
        *steps -= 1;
        match self.topics.get_key_value(filter) {
            Some((topic, value)) => MatchStep::Match(topic, value),
            None => MatchStep::End,
        }
    }
}

/// Result of comparing a topic with a filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FilterComparison {
    /// The topic matches.
    Match,
    /// The topic does not match, but the next topic may.
    Next,
    /// Nothing from this topic up to (but excluding) `seek` matches. `seek` is greater than the topic.
    Seek,
    /// Neither this topic nor any later one matches.
    End,
}

/// Compares `topic` with `filter` level by level. At the first difference, the next string that could match is either
/// below the levels matched so far, or has a greater value in the last level matched by `+`.
fn judge(filter: &str, topic: &str, seek: &mut String) -> FilterComparison {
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
            ("#", _) => return FilterComparison::Match,
            ("+", _) => match (memchr::memchr(b'/', rest.as_bytes()), below) {
                (None, None | Some("#")) => return FilterComparison::Match, // `+/#` matches `a` too (4.7.1.2)
                (None, Some(_)) => return FilterComparison::Next,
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
                    Ordering::Equal => FilterComparison::Match,
                    Ordering::Greater => seek_past(seek, topic, plus_end),
                };
            }
            (literal, Some(below)) => match rest.strip_prefix(literal).map(|rest| rest.as_bytes().first()) {
                Some(Some(b'/')) => start + literal.len(),
                Some(None) if below == "#" => return FilterComparison::Match, // `a/#` matches `a` too (4.7.1.2)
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

fn seek_to(seek: &mut String, parts: &[&str]) -> FilterComparison {
    seek.clear();
    seek.extend(parts.iter().copied());
    FilterComparison::Seek
}

/// Seeks past everything below the last level matched by `+`. If there is no such level, nothing more can match.
fn seek_past(seek: &mut String, topic: &str, plus_end: Option<usize>) -> FilterComparison {
    match plus_end {
        Some(end) => seek_to(seek, &[&topic[..end], "0"]),
        None => FilterComparison::End,
    }
}
