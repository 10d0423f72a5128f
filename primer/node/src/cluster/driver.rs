//! Tasks of a cluster: one keeps the time, one accepts connections, and each connection has one of its own.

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
        endpoint::{LogLine, NodeFrame, Severity, Target},
        wire::{Encoder, WireError},
    },
};
use tokio::{
    io::AsyncWriteExt,
    time::{sleep, sleep_until, timeout},
};
use tracing::{Instrument, field::display};

use super::{Cluster, PeerStream, Shared, host::Departure, link::LinkTask};

/// Time for one attempt to connect to one address.
const DIAL_TIMEOUT: Duration = Duration::from_secs(3);

/// Time for which a hello may wait for the start. Writes that are a second apart have to keep their order.
const HELLO_WAIT_MAX: Duration = Duration::from_millis(500);

/// Pause after a failed accept.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Starts the tasks when `is_numbered` ends. They end with the node.
pub(super) fn run(shared: &Arc<Shared>, is_numbered: impl Future<Output = ()> + Send + 'static) {
    let own = Arc::clone(shared);
    spawn(shared, async move {
        tokio::select! {
            biased;
            () = is_numbered => {}
            () = follow_wall_clock(&own) => {}
            () = close_connections(&own) => {}
        }
        tokio::join!(keep_time(Arc::clone(&own)), accept(own));
    });
}

/// Spawns a task that ends when the node stops.
fn spawn(shared: &Arc<Shared>, task: impl Future<Output = ()> + Send + 'static) {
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

/// Tells the state machine what the store and the wall clock know, and the node's clock what the cluster agrees on.
pub(super) fn look_around(shared: &Arc<Shared>) {
    shared.host.keep_members(&Cluster(Arc::clone(shared)));
    // A node that was removed by force is still connected, and has announced itself again.
    let mut removed: Vec<_> = shared.endpoint.lock().mesh.peers().map(|(node, _)| node).collect();
    removed.retain(|node| shared.host.departure(*node) == Some(Departure::Removed));
    let clock = &shared.clock;
    shared.act_now(|endpoint, now_ms| {
        removed.into_iter().for_each(|node| endpoint.mesh.forget(now_ms, node));
        endpoint.mesh.advance_alone(now_ms, clock.cluster_time_by_wall_clock());
        shared.compare_clocks(endpoint, now_ms);
        endpoint.check_links(now_ms);
    });
}

/// Notices for ever when the wall clock is set. Clients write rows also while the start waits for a hung disk, and the
/// rows need the time that the node will tell the others.
async fn follow_wall_clock(shared: &Arc<Shared>) {
    loop {
        sleep(Duration::from_millis(MESH_TICK_MS)).await;
        shared
            .act_now(|endpoint, now_ms| endpoint.mesh.advance_alone(now_ms, shared.clock.cluster_time_by_wall_clock()));
    }
}

/// Closes for ever the connections that come during a long start. Their hellos would wait, and then tell an old time,
/// by which the node dates the rows that it has written so far.
async fn close_connections(shared: &Shared) {
    sleep(HELLO_WAIT_MAX).await;
    loop {
        if shared.transport.accept().await.is_err() {
            sleep(ACCEPT_PAUSE).await;
        }
    }
}

async fn keep_time(shared: Arc<Shared>) {
    loop {
        let has_slept = shared.view.update(|membership| membership.handle_tick(shared.clock.now_ms()));
        look_around(&shared);
        let (next_ms, replaced) =
            shared.act_now(|endpoint, now_ms| (endpoint.handle_tick(now_ms), endpoint.forget_predecessors(now_ms)));
        shared.act_now(|endpoint, _| endpoint.end_long_waits());
        // The end of a backlog, and trust in an unsteady node, come with time alone.
        let has_new_view = shared.observe(&shared.endpoint.lock());
        if has_slept || has_new_view {
            shared.host.change_nodes();
        }
        replaced.into_iter().for_each(|node| shared.host.set_departure(node, Some(Departure::Replaced)));
        sleep_until(shared.clock.instant(next_ms.saturating_sub(shared.base_ms)).into()).await;
    }
}

async fn accept(shared: Arc<Shared>) {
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

/// Opens a connection to a node or to a configured address, unless several attempts are on their way.
pub(super) fn dial(shared: &Arc<Shared>, target: Target) {
    let Some(addresses) = shared.endpoint.lock().begin_dial(target, &shared.seeds) else { return };
    let own = Arc::clone(shared);
    spawn(shared, async move {
        let shared = own;
        let peer = match try_addresses(&shared, target, &addresses).await {
            Ok(peer) => Some(peer),
            Err(why) => {
                // The loss of a node is in the log already.
                why.filter(|_| matches!(target, Target::Seed(_))).into_iter().for_each(|line| tell(&shared, *line));
                None
            }
        };
        shared.endpoint.lock().end_dial(target);
        if let Some(peer) = peer {
            begin(&shared, peer, Some(target));
        }
    });
}

/// Connects to the first address that works. Returns the last error if there is none.
async fn try_addresses(
    shared: &Shared,
    target: Target,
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

async fn connect(shared: &Shared, address: &str) -> io::Result<PeerStream> {
    let attempt = timeout(DIAL_TIMEOUT, shared.transport.dial(address)).await;
    attempt.unwrap_or_else(|_| Err(io::Error::other("connection timed out")))
}

/// Connects to the member at an address that an operator has provided, and returns its name.
pub(super) async fn reconnect(shared: &Arc<Shared>, address: &str) -> Result<String, Diagnostic> {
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
    if shared.host.departure(node) == Some(Departure::Removed) {
        return Err(Diagnostic::new(format!("node at {address} was removed from the cluster"))
            .with_hint(format!("to let the node rejoin, run `primer cluster forget --undo {node}`")));
    }
    begin(shared, peer, Some(Target::Node(node)));
    Ok(shared.endpoint.lock().name_of(node))
}

/// Logs a line of the state machine. The line names its own node, which may not be that of the current span.
pub(super) fn log(line: &LogLine) {
    let LogLine { severity, message, node, node_id, peer, error, hint } = line;
    let (node, hint) = (node.as_deref(), hint.as_deref());
    let (node_id, peer, error) = (node_id.map(display), peer.as_ref().map(display), error.as_deref());
    match severity {
        Severity::Debug => tracing::debug!(parent: None, node, node_id, peer, error, hint, "{message}"),
        Severity::Info => tracing::info!(parent: None, node, node_id, peer, error, hint, "{message}"),
        Severity::Warning => tracing::warn!(parent: None, node, node_id, peer, error, hint, "{message}"),
        Severity::Error => tracing::error!(parent: None, node, node_id, peer, error, hint, "{message}"),
    }
}

/// Returns the hint that goes with the error of a connection.
pub(crate) fn hint_of(error: &io::Error) -> Option<String> {
    let cause = error.get_ref()?;
    if let Some(WireError::Version(_)) = cause.downcast_ref() {
        return Some("upgrade the older node".to_owned());
    }
    cause.downcast_ref::<Diagnostic>()?.hint.clone()
}

fn failure(message: &'static str, error: &io::Error) -> LogLine {
    LogLine { error: Some(error.to_string()), hint: hint_of(error), ..LogLine::new(Severity::Warning, message) }
}

/// Logs an error of a connection that is opened again every second, once. Nodes that start at the same time do not find
/// each other at once, so that errors of the first seconds are not logged.
fn tell(shared: &Arc<Shared>, line: LogLine) {
    let is_early = shared.clock.now_ms() < shared.started_ms + LOST_MS;
    if !is_early {
        shared.act_now(|endpoint, _| endpoint.warn_once(line));
    }
}

/// Starts the task of a new connection. `dialled` is the target if this node has opened the connection.
fn begin(shared: &Arc<Shared>, peer: PeerStream, dialled: Option<Target>) {
    match shared.host.departure(peer.node) {
        Some(Departure::Removed) => return turn_away(shared, peer),
        Some(Departure::Replaced) => shared.host.set_departure(peer.node, None),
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
    // At the error level, so that the span is enabled at any log level.
    let span = tracing::error_span!(parent: None, "peer", node_id = %peer.node, address = %peer.address);
    let task = async move {
        let shared = own;
        let node = peer.node;
        let error = LinkTask::new(Arc::clone(&shared), id, peer).await;
        if error.kind() == io::ErrorKind::InvalidData {
            let line = failure("cluster protocol error; reconnecting every second", &error);
            let line = line.about(&shared.endpoint.lock().mesh, node);
            tell(&shared, line);
        } else {
            tracing::debug!(%error, "cluster connection closed");
        }
        shared.act_now(|endpoint, _| endpoint.handle_closed(id));
    };
    spawn(shared, task.instrument(span));
}

/// Tells a node that an operator has removed it. Nothing that the node sends is used.
fn turn_away(shared: &Arc<Shared>, PeerStream { mut stream, node, .. }: PeerStream) {
    let warning =
        LogLine { node_id: Some(node), ..LogLine::new(Severity::Warning, "rejected connection from removed node") }
            .with_hint(format!("to let the node rejoin, run `primer cluster forget --undo {node}`"));
    shared.act_now(|endpoint, _| endpoint.warn_once(warning));
    let mut encoder = Encoder::default();
    let mut bytes = Vec::new();
    encoder.push(0, &NodeFrame::Removed);
    encoder.take(&mut bytes, usize::MAX);
    spawn(shared, async move {
        let told = async {
            stream.write_all(&bytes).await?;
            stream.flush().await?;
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
        };
        // If the time runs out, the node dials again.
        let _ = timeout(DIAL_TIMEOUT, told).await;
    });
}
