//! A cluster's tasks: one drives the timers, one accepts connections, and each connection has its own.

use std::{
    future::Future,
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use primer_diagnostic::Diagnostic;
use primer_mesh::{
    limits::{LOST_MS, MESH_TICK_MS},
    link::{
        endpoint::{DialTarget, LogLine, LogSeverity, NodeFrame},
        wire::{FrameEncoder, WireError},
    },
};
use tokio::{
    io::AsyncWriteExt,
    time::{sleep, sleep_until, timeout},
};
use tracing::{Instrument, field::display};

use super::{Cluster, ClusterState, PeerStream, host::NodeDeparture, link::LinkTask, row_sync};

/// Timeout for one connection attempt to one address.
const DIAL_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a hello may wait for startup to finish. Writes that are a second apart must keep their order.
const HELLO_WAIT_MAX: Duration = Duration::from_millis(500);

/// Pause after a failed accept.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Starts the tasks once `is_numbered` completes. They stop when the node does.
pub(super) fn run(shared: &Arc<ClusterState>, is_numbered: impl Future<Output = ()> + Send + 'static) {
    let own = Arc::clone(shared);
    spawn(shared, async move {
        tokio::select! {
            biased;
            () = is_numbered => {}
            () = follow_wall_clock(&own) => {}
            () = close_connections(&own) => {}
        }
        tokio::join!(run_timers(Arc::clone(&own)), row_sync::run(Cluster(Arc::clone(&own))), accept(own));
    });
}

/// Spawns a task that ends when the node stops.
pub(super) fn spawn(shared: &Arc<ClusterState>, task: impl Future<Output = ()> + Send + 'static) {
    let shared = Arc::clone(shared);
    crate::system::spawn(async move {
        let ended = shared.ended.notified();
        if shared.has_ended.load(Ordering::Acquire) {
            return;
        }
        tokio::select! {
            biased; // a task does nothing more once the node has stopped
            () = ended => {}
            () = task => {}
        }
    });
}

/// Syncs the state machine with the store and the wall clock, and the node's clock with the cluster's agreed time.
pub(super) fn sync_members_and_clocks(shared: &Arc<ClusterState>) {
    shared.host.persist_members(&Cluster(Arc::clone(shared)));
    // A node that was forcibly removed may still be connected and have announced itself again.
    let mut removed: Vec<_> = shared.endpoint.lock().mesh.members().peers().map(|(node, _)| node).collect();
    removed.retain(|node| shared.host.departure(*node) == Some(NodeDeparture::Removed));
    let clock = &shared.clock;
    shared.act_now(|endpoint, now_ms| {
        removed.into_iter().for_each(|node| endpoint.mesh.members_mut().forget(now_ms, node));
        endpoint.mesh.advance_alone(now_ms, clock.cluster_time_by_wall_clock());
        shared.compare_clocks(endpoint, now_ms);
        endpoint.check_links(now_ms);
    });
}

/// Watches for the wall clock being set, and never returns. Clients can write rows even while startup is waiting for a
/// hung disk, and those rows need the time that the node will report to the others.
async fn follow_wall_clock(shared: &Arc<ClusterState>) {
    loop {
        sleep(Duration::from_millis(MESH_TICK_MS)).await;
        shared
            .act_now(|endpoint, now_ms| endpoint.mesh.advance_alone(now_ms, shared.clock.cluster_time_by_wall_clock()));
    }
}

/// Closes connections that arrive during a long startup, and never returns. Their hellos would otherwise wait and then
/// report a stale time, which the node would use to restamp the rows it has written so far.
async fn close_connections(shared: &ClusterState) {
    sleep(HELLO_WAIT_MAX).await;
    loop {
        if shared.transport.accept().await.is_err() {
            sleep(ACCEPT_PAUSE).await;
        }
    }
}

async fn run_timers(shared: Arc<ClusterState>) {
    loop {
        let has_slept = shared.view.update(|membership| membership.handle_tick(shared.clock.now_ms()));
        sync_members_and_clocks(&shared);
        let (next_ms, replaced) =
            shared.act_now(|endpoint, now_ms| (endpoint.handle_tick(now_ms), endpoint.forget_predecessors(now_ms)));
        shared.act_now(|endpoint, _| endpoint.end_long_waits());
        // A backlog can end, and an unsteady node can regain trust, through the passage of time alone.
        let has_new_view = shared.observe(&shared.endpoint.lock());
        if has_slept || has_new_view {
            shared.host.handle_view_change();
        }
        replaced.into_iter().for_each(|node| shared.host.set_departure(node, Some(NodeDeparture::Replaced)));
        sleep_until(shared.clock.instant(next_ms.saturating_sub(shared.base_ms)).into()).await;
    }
}

async fn accept(shared: Arc<ClusterState>) {
    loop {
        match shared.transport.accept().await {
            Ok(peer) => begin(&shared, peer, None),
            Err(error) => {
                tracing::debug!(%error, "failed to accept cluster connection");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Opens a connection to a node or a configured address, unless several attempts are already in progress.
pub(super) fn dial(shared: &Arc<ClusterState>, target: DialTarget) {
    let Some(addresses) = shared.endpoint.lock().begin_dial(target, &shared.seeds) else { return };
    let own = Arc::clone(shared);
    spawn(shared, async move {
        let shared = own;
        let peer = match try_addresses(&shared, target, &addresses).await {
            Ok(peer) => Some(peer),
            Err(why) => {
                // The loss of a node has already been logged.
                why.filter(|_| matches!(target, DialTarget::Seed(_)))
                    .into_iter()
                    .for_each(|line| log_line(&shared, *line));
                None
            }
        };
        shared.endpoint.lock().end_dial(target);
        if let Some(peer) = peer {
            begin(&shared, peer, Some(target));
        }
    });
}

/// Connects to the first address that works. Returns the last error if none does.
async fn try_addresses(
    shared: &ClusterState,
    target: DialTarget,
    addresses: &[String],
) -> Result<PeerStream, Option<Box<LogLine>>> {
    let mut last = None;
    for address in addresses {
        let error = match connect(shared, address).await {
            Ok(peer) if shared.endpoint.lock().is_wrong_node(target, peer.node) => continue,
            Ok(peer) => return Ok(peer),
            Err(error) => error,
        };
        let line = failure("failed to connect to node; retrying every second", &error);
        last = Some(Box::new(LogLine { peer: Some(address.clone()), ..line }));
    }
    Err(last)
}

async fn connect(shared: &ClusterState, address: &str) -> io::Result<PeerStream> {
    let attempt = timeout(DIAL_TIMEOUT, shared.transport.dial(address)).await;
    attempt.unwrap_or_else(|_| Err(io::Error::other("connection timed out")))
}

/// Connects to the member at an operator-provided address, and returns its name.
pub(super) async fn reconnect(shared: &Arc<ClusterState>, address: &str) -> Result<String, Diagnostic> {
    let peer = connect(shared, address).await.map_err(|error| {
        let hint = hint_of(&error)
            .unwrap_or_else(|| "check that the other node is running, and that its cluster port is open".to_owned());
        Diagnostic::new(format!("failed to connect to a cluster node at {address}: {error}")).with_hint(hint)
    })?;
    let node = peer.node;
    if node == shared.transport.node() {
        return Err(Diagnostic::new(format!("address {address} belongs to this node"))
            .with_hint("run the command on the other node, or pass the other node's address"));
    }
    if shared.host.departure(node) == Some(NodeDeparture::Removed) {
        return Err(Diagnostic::new(format!("node at {address} was removed from the cluster"))
            .with_hint(format!("to let the node rejoin, run `primer cluster forget --undo {node}`")));
    }
    begin(shared, peer, Some(DialTarget::Node(node)));
    Ok(shared.endpoint.lock().name_of(node))
}

/// Logs a line from the state machine. The line names its own node, which may differ from the current span's.
pub(super) fn log(line: &LogLine) {
    let LogLine { severity, message, node, node_id, peer, error, hint } = line;
    let (node, hint) = (node.as_deref(), hint.as_deref());
    let (node_id, peer, error) = (node_id.map(display), peer.as_ref().map(display), error.as_deref());
    match severity {
        LogSeverity::Debug => tracing::debug!(parent: None, node, node_id, peer, error, hint, "{message}"),
        LogSeverity::Info => tracing::info!(parent: None, node, node_id, peer, error, hint, "{message}"),
        LogSeverity::Warning => tracing::warn!(parent: None, node, node_id, peer, error, hint, "{message}"),
        LogSeverity::Error => tracing::error!(parent: None, node, node_id, peer, error, hint, "{message}"),
    }
}

/// Returns the hint for a connection error.
pub(crate) fn hint_of(error: &io::Error) -> Option<String> {
    let cause = error.get_ref()?;
    if let Some(WireError::Version(_)) = cause.downcast_ref() {
        return Some("upgrade the older node".to_owned());
    }
    cause.downcast_ref::<Diagnostic>()?.hint.clone()
}

fn failure(message: &'static str, error: &io::Error) -> LogLine {
    LogLine { error: Some(error.to_string()), hint: hint_of(error), ..LogLine::new(LogSeverity::Warning, message) }
}

/// Logs an error once for a connection that is retried every second. Errors in the first few seconds are not logged,
/// because nodes that start at the same time do not find each other immediately.
fn log_line(shared: &Arc<ClusterState>, line: LogLine) {
    let is_early = shared.clock.now_ms() < shared.started_ms + LOST_MS;
    if !is_early {
        shared.act_now(|endpoint, _| endpoint.warn_once(line));
    }
}

/// Starts the task for a new connection. `dialled` is the target if this node opened the connection.
fn begin(shared: &Arc<ClusterState>, peer: PeerStream, dialled: Option<DialTarget>) {
    match shared.host.departure(peer.node) {
        Some(NodeDeparture::Removed) => return reject_removed_node(shared, peer),
        Some(NodeDeparture::Replaced) => shared.host.set_departure(peer.node, None),
        None => {}
    }
    let id = shared.act_now(|endpoint, now_ms| {
        if shared.has_ended.load(Ordering::Acquire) {
            return None;
        }
        if let Some(address) = &peer.reached_at {
            endpoint.learn_address(now_ms, address);
        }
        Some(endpoint.handle_opened(now_ms, peer.node, peer.address.clone(), dialled))
    });
    let Some(id) = id else { return };
    let own = Arc::clone(shared);
    // Use the error level, so that the span is enabled at any log level.
    let span = tracing::error_span!(parent: None, "peer", node_id = %peer.node, address = %peer.address);
    let task = async move {
        let shared = own;
        let node = peer.node;
        let error = LinkTask::new(Arc::clone(&shared), id, peer).await;
        if error.kind() == io::ErrorKind::InvalidData {
            let line = failure("cluster protocol error; reconnecting every second", &error);
            let line = line.about(&shared.endpoint.lock().mesh, node);
            log_line(&shared, line);
        } else {
            tracing::debug!(%error, "cluster connection closed");
        }
        shared.act_now(|endpoint, _| endpoint.handle_closed(id));
    };
    spawn(shared, task.instrument(span));
}

/// Tells a node that an operator has removed it. Anything that the node sends is discarded.
fn reject_removed_node(shared: &Arc<ClusterState>, PeerStream { mut stream, node, .. }: PeerStream) {
    let warning =
        LogLine { node_id: Some(node), ..LogLine::new(LogSeverity::Warning, "rejected connection from removed node") }
            .with_hint(format!("to let the node rejoin, run `primer cluster forget --undo {node}`"));
    shared.act_now(|endpoint, _| endpoint.warn_once(warning));
    let mut encoder = FrameEncoder::default();
    let mut bytes = Vec::new();
    encoder.push(0, &NodeFrame::Removed);
    encoder.take(&mut bytes, usize::MAX);
    spawn(shared, async move {
        let exchange = async {
            stream.write_all(&bytes).await?;
            stream.flush().await?;
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
        };
        // If this times out, the node dials again.
        let _ = timeout(DIAL_TIMEOUT, exchange).await;
    });
}
