//! Downloads a backup of the running cluster.

use std::sync::Arc;

use axum::{
    Extension, Json,
    body::Body,
    extract::Query,
    http::header::{CONTENT_DISPOSITION, CONTENT_TYPE},
    response::IntoResponse,
};
use primer::frontend::command::{self, CommandError};
use primer_dump::backup::{EndBackup, ReadBackup, StartBackup};
use serde::Deserialize;

use super::{
    aggregate::missing_header,
    routes::{ApiRoutes, routes},
};
use crate::{
    app::{App, AppState},
    auth::caller::HttpCaller,
    error::ApiError,
    limits::BODY_BYTES_MAX,
    options::Role,
};

pub(super) fn add(all: &mut ApiRoutes) {
    all.add(Role::Administrator, [routes!(download_backup)]);
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct BackupOptions {
    /// Omit the site's CA, the configuration files and bridge passwords.
    without_secrets: Option<bool>,
}

/// Downloads a backup of all nodes for use with `primer restore`.
///
/// By default, it includes the site's CA and this node's configuration files, including their private keys and
/// passwords. The `x-missing-nodes` header lists any nodes that are not included.
#[utoipa::path(
    get, path = "/api/v5/backup", params(BackupOptions),
    responses((status = 200, body = String, content_type = "application/gzip"))
)]
async fn download_backup(
    app: AppState,
    caller: Extension<HttpCaller>,
    Query(options): Query<BackupOptions>,
) -> Result<impl IntoResponse, ApiError> {
    let without_secrets = options.without_secrets.unwrap_or(false);
    let Json(started) = app.call(StartBackup { without_secrets }).await?;
    let download = BackupResponse { app: Arc::clone(&app), backup: started.backup };
    // The guard does not audit GET requests, but this one exposes every message.
    let kind = if without_secrets { "without" } else { "with" };
    app.console.record_change(&caller.actor, &format!("GET /backup {kind} secrets"));
    app.console.save_audit().await;
    let time = jiff::Timestamp::now().strftime("%Y-%m-%d-%H%M%S");
    let suffix = if started.missing.is_empty() && started.configuration_error.is_none() { "" } else { "-incomplete" };
    let disposition = format!("attachment; filename=\"primer-{time}-{kind}-secrets{suffix}.jsonl.gz\"");
    let headers = [(CONTENT_TYPE, "application/gzip".to_owned()), (CONTENT_DISPOSITION, disposition)];
    let chunks = futures_util::stream::try_unfold(Some(download), BackupResponse::next_chunk);
    Ok((headers, missing_header(&started.missing), Body::from_stream(chunks)))
}

/// Backup that is being sent. Dropping the value ends the backup, as when the caller hangs up.
struct BackupResponse {
    app: Arc<App>,
    backup: String,
}

impl BackupResponse {
    /// Returns the next bytes, and the download unless they are the last. An error cuts the connection.
    async fn next_chunk(download: Option<Self>) -> Result<Option<(Vec<u8>, Option<Self>)>, CommandError> {
        let Some(download) = download else { return Ok(None) };
        let request = ReadBackup { backup: download.backup.clone() };
        let chunk = command::call(download.app.console.node(), request, BODY_BYTES_MAX).await?;
        let rest = (!chunk.is_last).then_some(download);
        Ok(Some((chunk.into_data(), rest)))
    }
}

impl Drop for BackupResponse {
    fn drop(&mut self) {
        let app = Arc::clone(&self.app);
        let request = EndBackup { backup: std::mem::take(&mut self.backup) };
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            primer::frontend::system::spawn_on(&runtime, async move { drop(app.run(request).await) });
        }
    }
}
