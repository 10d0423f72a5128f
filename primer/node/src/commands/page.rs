//! Pagination limits for command responses.

use std::{fmt::Display, ops::RangeInclusive};

use primer_diagnostic::Diagnostic;
use serde::Serialize;

/// Maximum number of queues or messages in one response.
pub(crate) const PAGE_MAX: usize = 1_000;

/// Default number of messages or records in one response.
pub(crate) const MESSAGES_DEFAULT: usize = 20;

/// Returns a numeric field's value, or `default` if it is absent.
///
/// # Errors
/// Returns an error naming the field and the range if the number is outside `range`.
pub fn within<T>(field: &str, given: Option<T>, default: T, range: RangeInclusive<T>) -> Result<T, Diagnostic>
where
    T: Copy + PartialOrd + Display + TryInto<usize>,
{
    let number = given.unwrap_or(default);
    let is_open = (*range.end()).try_into().is_ok_and(|most| most == usize::MAX);
    match (range.start(), range.end()) {
        _ if range.contains(&number) => Ok(number),
        (least, _) if is_open => Err(format!("`{field}` must be at least {least}, got {number}").into()),
        (least, most) => Err(format!("`{field}` must be between {least} and {most}, got {number}").into()),
    }
}

/// Collects as many items as fit in a response.
pub(crate) struct PageBuilder<T> {
    pub(crate) items: Vec<T>,
    /// Bytes remaining in the response.
    bytes_left: usize,
}

impl<T: Serialize> PageBuilder<T> {
    pub(crate) const fn new(bytes_left: usize) -> Self {
        Self { items: Vec::new(), bytes_left }
    }

    /// Adds an item, or returns false if it must wait for the next page. The first item always fits.
    pub(crate) fn add(&mut self, item: T) -> bool {
        let len = serde_json::to_vec(&item).map_or(0, |json| json.len());
        self.bytes_left = self.bytes_left.saturating_sub(len + 1);
        let fits = self.bytes_left > 0 || self.items.is_empty();
        if fits {
            self.items.push(item);
        }
        fits
    }
}
