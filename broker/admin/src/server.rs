//! Connections. At the limit an idle connection gives way, so that slow strangers cannot lock out a health check.

use std::sync::Arc;

use axum::Router;
use hyper::{
    Request,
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
    limits::{CONNECTIONS_MAX, GRACE, HEAD_BYTES_MAX, HEAD_TIME},
    peer::Peer,
};

pub(crate) async fn run(app: Arc<App>, socket: TcpListener) {
    let (mut tasks, mut open, mut router) = (JoinSet::new(), Vec::<(Arc<Peer>, AbortHandle)>::new(), None);
    loop {
        let Ok((stream, address)) = socket.accept().await else {
            sleep(GRACE).await; // out of file descriptors
            continue;
        };
        loop {
            while tasks.try_join_next().is_some() {}
            open.retain(|(_, task)| !task.is_finished());
            if open.len() < CONNECTIONS_MAX {
                break;
            }
            match open.iter().enumerate().filter_map(|(at, (peer, _))| Some((peer.rank()?, at))).min() {
                Some((_, at)) => open.swap_remove(at).1.abort(),
                None => drop(timeout(GRACE / 10, tasks.join_next()).await),
            }
        }
        // Built late, so that a broker without visitors has no memory for routes.
        let (router, peer) = (router.get_or_insert_with(|| api::router(&app)).clone(), Peer::new(address));
        open.push((Arc::clone(&peer), tasks.spawn(connect(Arc::clone(&app), router, stream, peer))));
    }
}

async fn connect(app: Arc<App>, router: Router, stream: TcpStream, peer: Arc<Peer>) {
    let _only_slower = stream.set_nodelay(true);
    #[cfg(target_os = "linux")]
    let _only_later = socket2::SockRef::from(&stream).set_tcp_user_timeout(Some(crate::limits::ANSWER_TIME));
    let Some(tls) = app.entrance.tls() else { return serve(router, Box::new(stream), peer).await };
    match timeout(HEAD_TIME, tls.accept(stream)).await.unwrap_or_else(|late| Err(late.into())) {
        Ok((stream, _)) => serve(router, Box::new(stream), peer).await,
        Err(error) => tracing::debug!(%error, peer = %peer.address, "no TLS for HTTP"),
    }
}

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

async fn serve(router: Router, stream: Box<dyn Stream>, peer: Arc<Peer>) {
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
        tracing::debug!(%error, "an HTTP connection has ended");
    }
}
