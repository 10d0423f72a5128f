//! EMQX-compatible pagination and timestamps.

use std::num::NonZeroU64;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{
    error::ApiError,
    limits::{NAME_BYTES_MAX, ROWS_MAX},
};

#[derive(Clone, Copy, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Paging {
    /// Page number, starting at 1.
    #[param(value_type = Option<u32>, minimum = 1)]
    page: Option<NonZeroU64>,
    /// Page size. Defaults to 100 and is capped at 1,000.
    #[param(value_type = Option<u32>, minimum = 1)]
    limit: Option<NonZeroU64>,
}

#[derive(Serialize, utoipa::ToSchema)]
pub(super) struct Page<T> {
    pub(super) data: Vec<T>,
    pub(super) meta: Meta,
}

#[derive(Serialize, utoipa::ToSchema)]
pub(super) struct Meta {
    page: u64,
    limit: usize,
    /// Total number of rows.
    count: u64,
    pub(super) hasnext: bool,
    /// Cursor for the next page, if the endpoint supports cursors.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) cursor: Option<String>,
}

impl Paging {
    pub(super) fn limit(self) -> usize {
        self.limit.map_or(100, |limit| limit.get().min(ROWS_MAX as u64) as usize)
    }

    /// Returns the number of rows that it takes to fill this page, and to know whether another one follows.
    pub(super) fn rows_needed(self) -> u64 {
        self.page.map_or(1, NonZeroU64::get).saturating_mul(self.limit() as u64).saturating_add(1)
    }

    pub(super) fn begin<T>(self) -> Page<T> {
        Page {
            data: Vec::new(),
            meta: Meta {
                page: self.page.map_or(1, NonZeroU64::get),
                limit: self.limit(),
                count: 0,
                hasnext: false,
                cursor: None,
            },
        }
    }

    pub(super) fn of<S, T>(self, all: impl IntoIterator<Item = S>, mut row: impl FnMut(S) -> T) -> Page<T> {
        let mut page = self.begin();
        all.into_iter().for_each(|item| page.offer(|| row(item)));
        page
    }
}

impl<T> Page<T> {
    /// Counts a row, and makes the row only if the row is on the page.
    pub(super) fn offer(&mut self, row: impl FnOnce() -> T) {
        let page = self.meta.count / self.meta.limit as u64 + 1;
        self.data.extend((page == self.meta.page).then(row));
        self.meta.hasnext = page > self.meta.page;
        self.meta.count += 1;
    }

    /// Returns the number of further rows that come before the page, and the number of rows that the page lacks.
    pub(super) fn room(&self) -> (u64, usize) {
        let before = (self.meta.page - 1).saturating_mul(self.meta.limit as u64);
        (before.saturating_sub(self.meta.count), self.meta.limit.saturating_sub(self.data.len()))
    }

    /// Counts further rows, and adds those of them that fill the [room](Self::room).
    pub(super) fn append(&mut self, rows: Vec<T>, count: u64) {
        self.data.extend(rows);
        self.meta.count = self.meta.count.saturating_add(count);
        self.meta.hasnext = self.meta.count > self.meta.page.saturating_mul(self.meta.limit as u64);
    }
}

/// Formats a time by RFC 3339.
pub(super) fn time(unix_ms: u64) -> String {
    let time =
        i64::try_from(unix_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()).unwrap_or(Timestamp::MAX);
    time.strftime("%Y-%m-%dT%H:%M:%S%.3f+00:00").to_string()
}

/// Reads a time by RFC 3339, or as a number of units since 1970. Returns milliseconds.
pub(super) fn read_time(field: &str, text: &str, unit_ms: u64) -> Result<u64, ApiError> {
    let by_date = || u64::try_from(text.parse::<Timestamp>().ok()?.as_millisecond()).ok();
    text.parse().ok().map(|units| unit_ms.saturating_mul(units)).or_else(by_date).ok_or_else(|| {
        ApiError::bad(format!("`{field}` must be a timestamp such as 2027-01-31T12:00:00Z, got {text:?}"))
    })
}

pub(super) fn check_bulk<T>(items: &[T]) -> Result<(), ApiError> {
    (items.len() <= ROWS_MAX)
        .then_some(())
        .ok_or_else(|| ApiError::bad(format!("bulk request must have at most {ROWS_MAX} items, got {}", items.len())))
}

/// Cuts a name that a client has chosen.
pub(super) fn cut(name: &str) -> String {
    name[..name.floor_char_boundary(NAME_BYTES_MAX)].to_owned()
}
