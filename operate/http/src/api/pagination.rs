//! EMQX-compatible pagination and timestamps.

use std::num::NonZeroU64;

use jiff::Timestamp;
use primer_broker::commands::listing::Listing;
use serde::{Deserialize, Serialize};

use crate::{error::ApiError, limits::ROWS_MAX};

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
        self.number().saturating_mul(self.limit() as u64).saturating_add(1)
    }

    /// Returns the number of rows before this page.
    pub(super) fn skip(self) -> u64 {
        (self.number() - 1).saturating_mul(self.limit() as u64)
    }

    /// Returns this page of a list, given the page's rows and the length of the whole list.
    pub(super) fn page<T>(self, data: Vec<T>, count: u64) -> Page<T> {
        let (page, limit) = (self.number(), self.limit());
        let hasnext = count > page.saturating_mul(limit as u64);
        Page { data, meta: Meta { page, limit, count, hasnext, cursor: None } }
    }

    /// Converts the response of a command that was asked for the rows of this page.
    pub(super) fn page_from_listing<R: Into<T>, T>(self, listing: Listing<R>) -> Page<T> {
        self.page(listing.rows.into_iter().map(Into::into).collect(), listing.count)
    }

    /// Selects this page from a whole list, converting only the items on the page.
    pub(super) fn of<S, T>(self, all: Vec<S>, row: impl FnMut(S) -> T) -> Page<T> {
        let count = all.len() as u64;
        let skip = usize::try_from(self.skip()).unwrap_or(usize::MAX);
        self.page(all.into_iter().skip(skip).take(self.limit()).map(row).collect(), count)
    }

    fn number(self) -> u64 {
        self.page.map_or(1, NonZeroU64::get)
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
