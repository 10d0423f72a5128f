//! `ListNamedShadowsForThing`: `GET /api/things/shadow/ListNamedShadowsForThing/THING?nextToken=T&pageSize=N`.

use serde_json::{Map, Value};

use super::{json::reply, rejection::ShadowRejection};
use crate::limits::{SHADOW_PAGE_NAMES_DEFAULT, SHADOW_PAGE_NAMES_MAX};

/// Returns the JSON body with a page of shadow names.
///
/// `names` lists the thing's named shadows in ascending order, excluding deleted ones, and is empty for an unknown
/// thing. A page's `nextToken` is its last name.
///
/// # Errors
/// [`ShadowRejection::PageSize`] if `page_size` is not between 1 and 100.
pub fn list_named_shadows<'a>(
    names: impl IntoIterator<Item = &'a str>,
    next_token: Option<&str>,
    page_size: Option<usize>,
    now_unix_ms: u64,
) -> Result<Vec<u8>, ShadowRejection> {
    let page_size = page_size.unwrap_or(SHADOW_PAGE_NAMES_DEFAULT);
    if !(1..=SHADOW_PAGE_NAMES_MAX).contains(&page_size) {
        return Err(ShadowRejection::PageSize);
    }
    let mut rest = names.into_iter().filter(|name| Some(*name) > next_token).peekable();
    let page: Vec<&str> = rest.by_ref().take(page_size).collect();
    let mut body = Map::new();
    body.extend(rest.peek().and(page.last()).map(|last| ("nextToken".to_owned(), Value::from(*last))));
    body.insert("results".to_owned(), page.into());
    Ok(reply(body.into(), None, now_unix_ms))
}
