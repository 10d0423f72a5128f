//! State that all requests share.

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
    internal::frontend::{self, Command},
};
use primer_broker::{
    access::Credential,
    admin::console::{Console, WebListener},
};
use serde_json::{Map, Value};
use tokio::sync::Semaphore;

use crate::{
    auth::tokens::{Holder, Tokens},
    error::{Answer, ApiError, Done},
    limits::{BODY_BYTES_MAX, CONNECTIONS_MAX, IDLE_TIME, LINK_TIME, LIVE_VIEWS_MAX, PUBLISHES_MAX, PULLS_MAX},
    monitor::Monitor,
    options::{Policy, Role},
};

pub(crate) type AppState = State<Arc<App>>;

#[derive(Debug)]
pub(crate) struct App {
    pub(crate) console: Console,
    pub(crate) entrance: WebListener,
    pub(crate) address: SocketAddr,
    pub(crate) host_name: String,
    pub(crate) start_unix_ms: u64,
    pub(crate) policy: RwLock<Policy>,
    pub(crate) links: Tokens,
    pub(crate) sessions: Tokens,
    pub(crate) monitor: Arc<Monitor>,
    /// Answers by the first digit of the status, from 2 to 5.
    pub(crate) answers: [AtomicU64; 4],
    pub(crate) is_crowded: AtomicBool,
    pub(crate) publishes: Arc<Semaphore>,
    publishes_by_caller: Mutex<BTreeMap<Arc<str>, Arc<Semaphore>>>,
    /// Bytes for the large bodies of publishes.
    pub(crate) bodies: Arc<Semaphore>,
    /// Number of permits that `bodies` has got.
    bodies_bytes: AtomicUsize,
    pub(crate) changes: Arc<Semaphore>,
    pub(crate) views: Arc<Semaphore>,
    pub(crate) pulls: Arc<Semaphore>,
    walks: Arc<Semaphore>,
}

impl App {
    pub(crate) fn new(console: Console, entrance: WebListener, address: SocketAddr, policy: Policy) -> Self {
        let [publishes, bodies, changes, views, walks] =
            [PUBLISHES_MAX, 0, CONNECTIONS_MAX, LIVE_VIEWS_MAX, 1].map(|permits| Arc::new(Semaphore::new(permits)));
        Self {
            start_unix_ms: console.node().backend().clock().unix_ms(),
            console,
            entrance,
            address,
            host_name: primer_broker::cluster::host_name(),
            policy: RwLock::new(policy),
            links: Tokens::new(LINK_TIME),
            sessions: Tokens::new(IDLE_TIME),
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
            walks,
        }
    }

    /// Returns the maximum size of the body of a publish, whose payload may be in Base64. Gives `bodies` room for such
    /// a body, because a reload may have raised the limit.
    pub(crate) fn allow_publish_bytes(&self) -> usize {
        let bytes_max = self.console.options().protocol.packet_bytes_max as usize / 3 * 4 + BODY_BYTES_MAX;
        let before = self.bodies_bytes.fetch_max(bytes_max, Ordering::Relaxed);
        self.bodies.add_permits(bytes_max.saturating_sub(before));
        bytes_max
    }

    /// Returns the permits of one caller, who has to leave a fifth of `publishes` to the others.
    pub(crate) fn publishes_of(&self, name: &Arc<str>) -> Arc<Semaphore> {
        let mut all = self.publishes_by_caller.lock();
        all.retain(|_, permits| Arc::strong_count(permits) > 1);
        Arc::clone(all.entry(Arc::clone(name)).or_insert_with(|| Arc::new(Semaphore::new(PUBLISHES_MAX / 5 * 4))))
    }

    /// Returns a credential that asks the server, and does not keep it in memory.
    pub(crate) fn credential(self: &Arc<Self>, holds: impl Fn(&Self) -> bool + Send + Sync + 'static) -> Credential {
        let app = Arc::downgrade(self);
        Credential::new(move || app.upgrade().is_some_and(|app| holds(&app)))
    }

    /// Returns a link that ends with the login of its maker, as does the session that it opens.
    pub(crate) fn sign_in_link(&self, role: Role, maker: Option<Arc<dyn frontend::Caller>>) -> String {
        let user = maker.as_ref().and_then(|maker| maker.user());
        let name = user.unwrap_or("sign-in link").into();
        // Delayed messages that are published from the link's session depend on the same password.
        let password = user.map(|user| self.entrance.password_credential(user)).unwrap_or_default();
        let credential = password.and(Credential::new(move || maker.as_ref().is_none_or(|by| by.is_authorized())));
        format!("{}/login?token={}", self.url(), self.links.issue(Holder { name, role, credential }))
    }

    pub(crate) fn url(&self) -> String {
        let ip = Some(self.address.ip()).filter(|ip| !ip.is_unspecified()).unwrap_or(Ipv4Addr::LOCALHOST.into());
        let scheme = if self.entrance.tls().is_some() { "https" } else { "http" };
        format!("{scheme}://{}", SocketAddr::new(ip, self.address.port()))
    }

    /// Carries out a command.
    pub(crate) async fn call<C: Command>(&self, request: C) -> Answer<C::Answer> {
        Ok(Json(frontend::call(self.console.node(), request, BODY_BYTES_MAX).await?))
    }

    /// Carries out a command, and leaves out its answer.
    pub(crate) async fn run(&self, request: impl Command) -> Done {
        self.call(request).await.map(|_| StatusCode::NO_CONTENT)
    }

    /// Runs a walk over all sessions or topics beside the runtime's workers. Walks take one core at most.
    pub(crate) async fn walk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Console) -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let permit = Arc::clone(&self.walks).acquire_owned().await;
        let console = self.console.clone();
        primer::internal::system::spawn_blocking(move || {
            let _permit = permit;
            work(&console)
        })
        .await
        .map_err(ApiError::from)
    }

    /// Waits until all changes so far are durable.
    pub(crate) async fn synced(&self) -> Done {
        match self.console.node().sync().await {
            Ok(()) => Ok(StatusCode::NO_CONTENT),
            Err(_) => Err(frontend::CommandError::not_stored().into()),
        }
    }
}

/// Returns the request whose field `field` is in the path, and whose other fields are in the body.
pub(crate) fn with_path<C: Command>(mut body: Map<String, Value>, field: &str, value: String) -> Result<C, ApiError> {
    if body.insert(field.to_owned(), value.into()).is_some() {
        return Err(ApiError::bad(format!("`{field}` must be specified in the path, not in the request body")));
    }
    Ok(frontend::read_request(body)?)
}

/// Returns the name with which a command answers for this node alone, and causes no traffic between nodes.
pub(crate) fn this_node(node: &Node) -> Option<String> {
    node.cluster().map(|cluster| cluster.name().to_owned())
}
