//! Cluster-wide responses (docs/design/operation.md#cluster-wide-queries). The `node` parameter restricts a response to
//! one node, and the `x-missing-nodes` header lists the nodes that did not respond.

use std::sync::Arc;

use axum::{
    Json,
    response::{IntoResponse, Response},
};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use primer::frontend::cluster::Call;
use primer_broker::{admin::console::Replies, commands::listing::Listing};
use serde::{Deserialize, Serialize};

use super::pagination::{Page, Paging};
use crate::{app::App, error::ApiError};

/// Characters of a node's name that are percent-encoded in the header, beside those outside of ASCII.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b',').add(b'%');

/// Nodes that an answer is about.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ScopeParam {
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

impl ScopeParam {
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
}

impl<T> ClusterResponse<Page<T>> {
    /// Like [`Paging::page_from_listing`], but keeps the missing nodes.
    pub(super) fn from_listing<R: Into<T>>(paging: Paging, mut listing: Listing<R>) -> Self {
        Self { missing: std::mem::take(&mut listing.missing), body: paging.page_from_listing(listing) }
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
