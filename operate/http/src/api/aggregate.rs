//! Cluster-wide responses (docs/design/operation.md#cluster-wide-queries). The `node` parameter restricts a response to
//! one node, and the `x-missing-nodes` header lists the nodes that did not respond.

use std::sync::Arc;

use axum::{
    Json,
    response::{IntoResponse, Response},
};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use primer::internal::cluster::Call;
use primer_broker::admin::console::{Console, Replies};
use serde::{Deserialize, Serialize};

use super::pagination::{Page, Paging};
use crate::{app::App, error::ApiError};

/// Characters of a node's name that are percent-encoded in the header, beside those outside of ASCII.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b',').add(b'%');

/// Nodes that an answer is about.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Scope {
    /// Restricts the response to one node. By default, it covers the whole cluster, and the `x-missing-nodes` header
    /// lists any nodes that did not respond.
    pub(super) node: Option<String>,
}

/// Answer from several nodes.
pub(super) struct ClusterResponse<T> {
    pub(super) body: T,
    pub(super) missing: Vec<String>,
}

pub(super) type ClusterAnswer<T> = Result<ClusterResponse<T>, ApiError>;

/// Request for a range of the rows of one node. A list of sessions can be long, so a node sends only its part of a page.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ListRange<L> {
    list: L,
    leader: String,
    skip: u64,
    take: usize,
}

/// Range of the rows of one node, and the number of all.
#[derive(Serialize, Deserialize)]
pub(super) struct Rows<T> {
    skip: u64,
    take: usize,
    taken: Vec<T>,
    count: u64,
}

impl Scope {
    /// Returns the reply of this node, and then the others by name. Fails if a single node is wanted, and is unknown or
    /// silent.
    pub(super) async fn ask<R: Call<State = App>>(
        &self,
        app: &Arc<App>,
        request: R,
    ) -> Result<Replies<R::Reply>, ApiError> {
        let mut replies = app.console.node().backend().gather(request, app, self.node.as_deref()).await?;
        let own = app.console.node_name();
        replies.by_node.sort_by_cached_key(|(name, _)| (*name != own, name.clone()));
        Ok(replies)
    }

    /// Returns a page of a list that has the rows of one node after another, in the order of their names.
    pub(super) async fn page<L: Clone, T>(&self, app: &Arc<App>, paging: Paging, list: L) -> ClusterAnswer<Page<T>>
    where
        ListRange<L>: Call<State = App, Reply = Rows<T>>,
    {
        let mut page = paging.begin();
        let mut missing = Vec::new();
        for leader in self.node.clone().map_or_else(|| app.console.node_names(), |node| vec![node]) {
            let (skip, take) = page.room();
            let range = ListRange { list: list.clone(), leader: leader.clone(), skip, take };
            let of_leader = Self { node: Some(leader.clone()) };
            let rows = match of_leader.ask(app, range.clone()).await {
                Ok(replies) => {
                    let mut namesakes = replies.by_node.into_iter();
                    let first = namesakes.next();
                    // Machines cloned from one image can share a name, but a row range applies to a single node.
                    missing.extend(namesakes.map(|(name, _)| name).chain(replies.missing));
                    first.map(|(_, rows)| rows)
                }
                Err(error) if self.node.is_some() => return Err(error),
                Err(_) => {
                    missing.push(leader);
                    range.answer(app).await // the local copies of its persistent sessions
                }
            };
            if let Some(Rows { taken, count, .. }) = rows {
                page.append(taken, count);
            }
        }
        Ok(ClusterResponse { body: page, missing })
    }
}

impl<T> Rows<T> {
    /// Counts a row, and makes the row only if the row is in the range.
    pub(super) fn offer(&mut self, row: impl FnOnce() -> T) {
        if self.count >= self.skip && self.taken.len() < self.take {
            self.taken.push(row());
        }
        self.count += 1;
    }
}

impl<L: Send + 'static> ListRange<L> {
    /// Returns the range of the rows that `offer_rows` finds for the sessions of a leader.
    pub(super) async fn walk<T: Send + 'static>(
        self,
        app: &App,
        offer_rows: fn(&L, &Console, &str, &mut Rows<T>),
    ) -> Option<Rows<T>> {
        let Self { list, leader, skip, take } = self;
        let walk = move |console: &Console| {
            let mut rows = Rows { skip, take, taken: Vec::new(), count: 0 };
            offer_rows(&list, console, &leader, &mut rows);
            rows
        };
        app.walk(walk).await.ok()
    }
}

impl<T: Serialize> IntoResponse for ClusterResponse<T> {
    fn into_response(self) -> Response {
        (missing_header(&self.missing), Json(self.body)).into_response()
    }
}

pub(super) fn missing_header(missing: &[String]) -> Option<[(&'static str, String); 1]> {
    let names: Vec<_> = missing.iter().map(|name| utf8_percent_encode(name, ESCAPED).to_string()).collect();
    (!names.is_empty()).then(|| [("x-missing-nodes", names.join(", "))])
}
