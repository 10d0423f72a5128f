//! State shared by all requests.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
};

use axum::{Json, extract::State, http::StatusCode};
use parking_lot::{Mutex, RwLock};
use primer::{
    Node,
    frontend::command::{self, Command, CommandCaller, CommandError},
};
use primer_broker::{
    access::Credential,
    admin::console::{Console, WebListener},
};
use primer_inspect::Inspector;
use serde_json::{Map, Value};
use tokio::sync::Semaphore;

use crate::{
    auth::tokens::{TokenHolder, TokenStore},
    error::{ApiError, ApiResult, EmptyResult},
    limits::{BODY_BYTES_MAX, CONNECTIONS_MAX, IDLE_TIME, LINK_TIME, LIVE_VIEWS_MAX, PUBLISHES_MAX, PULLS_MAX},
    monitor::Monitor,
    options::{Policy, Role},
};

pub(crate) type AppState = State<Arc<App>>;

#[derive(Debug)]
pub(crate) struct App {
    pub(crate) console: Console,
    pub(crate) inspector: Arc<Inspector>,
    pub(crate) web_listener: WebListener,
    pub(crate) address: SocketAddr,
    pub(crate) host_name: String,
    pub(crate) start_unix_ms: u64,
    pub(crate) policy: RwLock<Policy>,
    pub(crate) links: TokenStore,
    pub(crate) sessions: TokenStore,
    pub(crate) monitor: Arc<Monitor>,
    /// Response counts by status class, 2xx to 5xx.
    pub(crate) answers: [AtomicU64; 4],
    pub(crate) is_crowded: AtomicBool,
    pub(crate) publishes: Arc<Semaphore>,
    publishes_by_caller: Mutex<BTreeMap<Arc<str>, Arc<Semaphore>>>,
    /// Byte budget for large publish bodies.
    pub(crate) bodies: Arc<Semaphore>,
    /// Total number of permits added to `bodies`.
    bodies_bytes: AtomicUsize,
    pub(crate) changes: Arc<Semaphore>,
    pub(crate) views: Arc<Semaphore>,
    pub(crate) pulls: Arc<Semaphore>,
}

impl App {
    pub(crate) fn new(
        console: Console,
        inspector: Arc<Inspector>,
        web_listener: WebListener,
        address: SocketAddr,
        policy: Policy,
    ) -> Self {
        let [publishes, bodies, changes, views] =
            [PUBLISHES_MAX, 0, CONNECTIONS_MAX, LIVE_VIEWS_MAX].map(|permits| Arc::new(Semaphore::new(permits)));
        Self {
            start_unix_ms: console.node().backend().clock().unix_ms(),
            console,
            inspector,
            web_listener,
            address,
            host_name: primer_broker::cluster::host_name(),
            policy: RwLock::new(policy),
            links: TokenStore::new(LINK_TIME),
            sessions: TokenStore::new(IDLE_TIME),
            monitor: Arc::default(),
            answers: Default::default(),
            is_crowded: false.into(),
            publishes_by_caller: Mutex::default(),
            publishes,
            bodies,
            bodies_bytes: AtomicUsize::new(0),
            changes,
            views,
            pulls: Arc::new(Semaphore::new(PULLS_MAX)),
        }
    }

    /// Returns the maximum body size for a publish, allowing for a Base64 payload. Also grows `bodies` to fit such a
    /// body, since a reload may have raised the limit.
    pub(crate) fn allow_publish_bytes(&self) -> usize {
        let bytes_max = self.console.options().protocol.packet_bytes_max as usize / 3 * 4 + BODY_BYTES_MAX;
        let before = self.bodies_bytes.fetch_max(bytes_max, Ordering::Relaxed);
        self.bodies.add_permits(bytes_max.saturating_sub(before));
        bytes_max
    }

    /// Returns the semaphore for one caller, sized to leave a fifth of `publishes` for other callers.
    pub(crate) fn caller_publish_permits(&self, name: &Arc<str>) -> Arc<Semaphore> {
        let mut all = self.publishes_by_caller.lock();
        all.retain(|_, permits| Arc::strong_count(permits) > 1);
        Arc::clone(all.entry(Arc::clone(name)).or_insert_with(|| Arc::new(Semaphore::new(PUBLISHES_MAX / 5 * 4))))
    }

    /// Returns a credential that is checked against the server without keeping the server alive.
    pub(crate) fn credential(self: &Arc<Self>, holds: impl Fn(&Self) -> bool + Send + Sync + 'static) -> Credential {
        let app = Arc::downgrade(self);
        Credential::new(move || app.upgrade().is_some_and(|app| holds(&app)))
    }

    /// Returns a sign-in link. Both the link and the session it opens become invalid when their creator's login does.
    pub(crate) fn sign_in_link(&self, role: Role, maker: Option<Arc<dyn CommandCaller>>) -> String {
        let user = maker.as_ref().and_then(|maker| maker.user());
        let name = user.unwrap_or("sign-in link").into();
        // Delayed messages published from the link's session depend on the same password.
        let password = user.map(|user| self.web_listener.password_credential(user)).unwrap_or_default();
        let credential = password.and(Credential::new(move || maker.as_ref().is_none_or(|by| by.is_authorized())));
        format!("{}/login?token={}", self.url(), self.links.issue(TokenHolder { name, role, credential }))
    }

    pub(crate) fn url(&self) -> String {
        let ip = Some(self.address.ip()).filter(|ip| !ip.is_unspecified()).unwrap_or(Ipv4Addr::LOCALHOST.into());
        let scheme = if self.web_listener.tls().is_some() { "https" } else { "http" };
        format!("{scheme}://{}", SocketAddr::new(ip, self.address.port()))
    }

    /// Executes a command.
    pub(crate) async fn call<C: Command>(&self, request: C) -> ApiResult<C::Answer> {
        Ok(Json(command::call(self.console.node(), request, BODY_BYTES_MAX).await?))
    }

    /// Executes a command and discards its response.
    pub(crate) async fn run(&self, request: impl Command) -> EmptyResult {
        self.call(request).await.map(|_| StatusCode::NO_CONTENT)
    }

    /// Executes a command that limits its own number of rows, so that a page is never cut short by its size.
    pub(crate) async fn list<C: Command>(&self, request: C) -> Result<C::Answer, CommandError> {
        command::call(self.console.node(), request, usize::MAX).await
    }

    /// Executes a command about one client. Like [`list`](Self::list), this does not limit the response size.
    pub(crate) async fn call_for_client<C: Command>(&self, request: C) -> Result<C::Answer, ApiError> {
        self.list(request).await.map_err(ApiError::from_client_error)
    }
}

/// Builds a request from the body, taking `field` from the path.
pub(crate) fn with_path<C: Command>(mut body: Map<String, Value>, field: &str, value: String) -> Result<C, ApiError> {
    if body.insert(field.to_owned(), value.into()).is_some() {
        return Err(ApiError::bad(format!("`{field}` must be specified in the path, not in the request body")));
    }
    Ok(command::read_request(body)?)
}

/// Returns the node name that limits a command to this node, avoiding traffic between nodes.
pub(crate) fn this_node(node: &Node) -> Option<String> {
    node.cluster().map(|cluster| cluster.name().to_owned())
}
