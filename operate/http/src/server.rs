//! Connection handling. At the limit, an unauthenticated connection is evicted, so that slow requests cannot lock out a
//! health check.

use std::{
    cmp::Reverse,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use axum::Router;
use hyper::{
    Request, StatusCode,
    server::conn::http1,
    service::{Service, service_fn},
};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    task::{AbortHandle, JoinSet},
    time::{sleep, timeout},
};

use crate::{
    api,
    app::App,
    limits::{CONNECTIONS_MAX, GRACE, GRACE_MIN, HEAD_BYTES_MAX, HEAD_TIME, KEPT_ALIVE_MAX},
    peer::HttpPeer,
};

struct HttpConnections {
    tasks: JoinSet<()>,
    open: Vec<(Arc<HttpPeer>, AbortHandle)>,
    /// Time of the last eviction, and the current grace period. Each eviction halves the grace period.
    pressure: (Instant, Duration),
}

impl HttpConnections {
    async fn wait_for_slot(&mut self) {
        loop {
            while self.tasks.try_join_next().is_some() {}
            self.open.retain(|(_, task)| !task.is_finished());
            if self.open.len() < CONNECTIONS_MAX {
                return;
            }
            let grace = if self.pressure.0.elapsed() < GRACE { self.pressure.1 } else { GRACE };
            match self.victim().filter(|at| self.open[*at].0.since.elapsed() >= grace) {
                Some(at) => {
                    self.open.swap_remove(at).1.abort();
                    // An aborted task holds its socket until it is next scheduled, which can take a while on a busy
                    // machine.
                    while self.tasks.len() >= CONNECTIONS_MAX && self.tasks.join_next().await.is_some() {}
                    self.pressure = (Instant::now(), GRACE_MIN.max(grace / 2));
                }
                None => drop(timeout(GRACE_MIN, self.tasks.join_next()).await),
            }
        }
    }

    /// Returns the oldest unauthenticated connection from the address that has the most of them.
    fn victim(&self) -> Option<usize> {
        let strangers =
            || self.open.iter().map(|(peer, _)| peer).enumerate().filter(|(_, peer)| !peer.is_known.load(Relaxed));
        let crowd = |peer: &HttpPeer| strangers().filter(|(_, other)| other.address.ip() == peer.address.ip()).count();
        strangers().min_by_key(|(_, peer)| (Reverse(crowd(peer)), peer.since)).map(|(at, _)| at)
    }
}

pub(crate) async fn run(app: Arc<App>, socket: TcpListener) {
    let mut all = HttpConnections { tasks: JoinSet::new(), open: Vec::new(), pressure: (Instant::now(), GRACE) };
    let mut router = None;
    loop {
        let Ok((stream, address)) = socket.accept().await else {
            // The process is out of file descriptors.
            if !app.web_listener.close_spare_file() {
                sleep(GRACE).await;
            }
            continue;
        };
        all.wait_for_slot().await;
        app.is_crowded.store(all.open.len() >= KEPT_ALIVE_MAX, Relaxed);
        // Build the router lazily, so that it uses no memory if nobody connects.
        let router = router.get_or_insert_with(|| api::router(&app)).clone();
        let peer = Arc::new(HttpPeer::new(address));
        all.open.push((Arc::clone(&peer), all.tasks.spawn(connect(Arc::clone(&app), router, stream, peer))));
    }
}

async fn connect(app: Arc<App>, router: Router, stream: TcpStream, peer: Arc<HttpPeer>) {
    // If this fails, responses are merely slower.
    let _ = stream.set_nodelay(true);
    #[cfg(target_os = "linux")]
    // If this fails, a dead peer just takes longer to detect.
    let _ = socket2::SockRef::from(&stream).set_tcp_user_timeout(Some(crate::limits::ANSWER_TIME));
    let Some(tls) = app.web_listener.tls() else { return serve(router, Box::new(stream), peer).await };
    let handshake = async {
        // An HTTP request starts with a letter, and a TLS record never does.
        let mut first = [0];
        stream.peek(&mut first).await?;
        let route: (Router, Box<dyn AsyncStream>) = match first[0].is_ascii_uppercase() {
            true => (Router::new().fallback((StatusCode::BAD_REQUEST, REQUIRES_TLS)), Box::new(stream)),
            false => (router, Box::new(tls.accept(stream).await?.0)),
        };
        Ok::<_, std::io::Error>(route)
    };
    match timeout(HEAD_TIME, handshake).await.unwrap_or_else(|late| Err(late.into())) {
        Ok((router, stream)) => serve(router, stream, peer).await,
        Err(error) => tracing::debug!(%error, peer = %peer.address, "HTTPS handshake failed"),
    }
}

const REQUIRES_TLS: &str =
    "this port requires HTTPS\nhint: use an https:// URL and trust the site's CA certificate (ca.crt)\n";

trait AsyncStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> AsyncStream for S {}

async fn serve(router: Router, stream: Box<dyn AsyncStream>, peer: Arc<HttpPeer>) {
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: Request<_>| {
        request.extensions_mut().insert(Arc::clone(&peer));
        router.call(request)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIME)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = connection.with_upgrades().await {
        tracing::debug!(%error, "HTTP connection closed with an error");
    }
}
