//! The broker's HTTP server.
//!
#![doc = include_str!("../README.md")]
//!
//! A request passes through `server` (connections) and `guard` (host, origin, role) to a handler in `api` or `web`.

mod api;
mod app;
mod auth;
mod error;
mod guard;
mod limits;
mod metrics;
mod monitor;
mod options;
mod peer;
mod server;
mod web;

use std::{io, net::SocketAddr, sync::Arc};

use futures_util::future::OptionFuture;
use primer_broker::{
    admin::console::{Console, WebListener},
    transport::TlsError,
};
use primer_inspect::Inspector;
use tokio::{
    task::{AbortHandle, JoinSet},
    time::timeout,
};

use crate::{app::App, limits::LAST_SAVE_TIME, monitor::archive::HistoryArchive};
pub use crate::{
    auth::{
        commands,
        keys::{KeyFile, KeyFileError, KeyRow},
    },
    options::{Options, Policy, Role, Setting},
};

/// Error of a server that did not start. Nothing keeps running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HttpStartError {
    /// The address cannot be bound.
    #[error("failed to bind HTTP listener to {0}")]
    Bind(SocketAddr, #[source] io::Error),
    /// The certificate or the key cannot be used.
    #[error("failed to load HTTPS certificate")]
    Tls(#[from] TlsError),
}

/// Running HTTP server. Dropping the value stops the server.
#[derive(Debug)]
pub struct Admin {
    app: Arc<App>,
    archive: Option<HistoryArchive>,
    /// Task that makes the censuses, and saves the history.
    recording: AbortHandle,
    _tasks: JoinSet<()>,
}

impl Admin {
    /// Starts the server on the caller's runtime, and registers the commands of `$CONTROL/http/v1`.
    ///
    /// # Errors
    /// The address or the certificate cannot be used.
    pub fn start(
        console: Console,
        inspector: Arc<Inspector>,
        options: Options,
        policy: Policy,
    ) -> Result<Self, HttpStartError> {
        let web_listener = WebListener::new(&console, options.bind, options.tls)?;
        let bound = web_listener.bind().and_then(|socket| Ok((socket.local_addr()?, socket)));
        let (address, socket) = bound.map_err(|error| HttpStartError::Bind(options.bind, error))?;
        let app = Arc::new(App::new(console, inspector, web_listener, address, policy));
        let archive = HistoryArchive::open(&app.console, &app.monitor);
        let mut tasks = JoinSet::new();
        api::serve_other_nodes(&app);
        app.console.node().backend().set_commands(commands::HANDLER, Arc::new(commands::router(Arc::downgrade(&app))));
        // Opening the table shares it with a cluster that the node joins later.
        let _ = app.console.node().backend().find_shared_table(auth::keys::TABLE);
        tasks.spawn(server::run(Arc::clone(&app), socket));
        let shared = Arc::clone(&app);
        tasks.spawn(async move { shared.web_listener.watch_certificates().await });
        let shared = Arc::clone(&app);
        tasks.spawn(async move {
            loop {
                tokio::time::sleep(limits::REVOCATION_INTERVAL).await;
                shared.links.remove_revoked();
                shared.sessions.remove_revoked();
            }
        });
        let shared = Arc::clone(&app);
        let saving = OptionFuture::from(archive.clone().map(HistoryArchive::run));
        let recording = tasks.spawn(async move {
            tokio::join!(shared.monitor.run(&shared.console, &shared.inspector), saving);
        });
        Ok(Self { app, archive, recording, _tasks: tasks })
    }

    /// Saves charts, alarms and incidents in the data directory, and ends their recording. Call this at a stop, in the
    /// last step of [`Broker::shutdown_with`](primer_broker::Broker::shutdown_with). Takes 3 seconds at most.
    pub async fn save_history(&self) {
        let Some(archive) = &self.archive else { return };
        self.recording.abort();
        let save = async {
            self.app.monitor.run_once(&self.app.console, &self.app.inspector).await;
            archive.save_all().await;
        };
        if timeout(LAST_SAVE_TIME, save).await.is_err() {
            tracing::warn!("timed out saving history; recent chart data and incidents may be lost");
        }
    }

    /// Returns the URL of the dashboard, which grants no access by itself.
    #[must_use]
    pub fn url(&self) -> String {
        self.app.url()
    }

    /// Returns a link that signs in as an administrator, once and within 15 minutes.
    #[must_use]
    pub fn sign_in_link(&self) -> String {
        self.app.sign_in_link(Role::Administrator, None)
    }

    /// Replaces the policy. Open sessions and live views follow at once.
    pub fn set_policy(&self, policy: Policy) {
        *self.app.policy.write() = policy;
        self.app.sessions.remove_revoked();
    }
}
