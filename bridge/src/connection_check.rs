//! Tests the connection to each of a bridge's addresses and reports every step. The bridge's live connection and
//! session are not affected.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use primer_diagnostic::{Diagnostic, with_inline_hint};
use primer_dial::Server;
use tokio::time::{Instant, timeout_at};

use crate::{
    bridge::Bridge,
    endpoint::RemoteKind,
    handshake::{self, ConnectAttempt},
    plan::BridgePlan,
    sink::SinkTarget,
    status::{Phase, TrialStep},
};

/// Total timeout for all addresses, short enough that the command client is still waiting for the result.
const TIMEOUT: Duration = Duration::from_secs(24);

pub(crate) async fn run(bridge: &Bridge) -> Vec<TrialStep> {
    let plan = bridge.orders.borrow().plan.clone();
    let mut steps = Vec::new();
    for (address, endpoint) in plan.endpoints.iter().enumerate() {
        let mut descriptions = Vec::new();
        let until = Instant::now() + TIMEOUT / plan.endpoints.len() as u32;
        let tried = timeout_at(until, try_address(bridge, &plan, address, &mut descriptions)).await;
        let fault = tried.unwrap_or_else(|_| Err("timed out".into())).err();
        let all = descriptions
            .into_iter()
            .map(|text| (true, text))
            .chain(fault.map(|error| (false, with_inline_hint(&error))));
        steps.extend(all.map(|(is_ok, text)| TrialStep { address: endpoint.shown.clone(), is_ok, text }));
    }
    steps
}

async fn try_address(
    bridge: &Bridge,
    plan: &Arc<BridgePlan>,
    address: usize,
    steps: &mut Vec<String>,
) -> Result<(), Diagnostic> {
    let endpoint = &plan.endpoints[address];
    if handshake::password(plan).await?.is_some() {
        steps.push("password loaded".to_owned());
    }
    let whole = &endpoint.server;
    let tcp = Server {
        websocket: false,
        tls: primer_dial::ClientTlsOptions { is_off: true, ..whole.tls.clone() },
        ..whole.clone()
    };
    let layers = [
        Some((tcp, if whole.proxy.is_some() { "connected through the proxy" } else { "TCP connection established" })),
        // PostgreSQL negotiates TLS within its own protocol.
        (whole.is_tls() && !matches!(endpoint.remote, RemoteKind::Postgres(_))).then(|| {
            (Server { websocket: false, ..whole.clone() }, "TLS handshake completed and certificate verified")
        }),
        whole.websocket.then(|| (whole.clone(), "WebSocket handshake completed")),
    ];
    for (server, text) in layers.into_iter().flatten() {
        let begun = Instant::now();
        (bridge.dialer)(server).await?;
        steps.push(format!("{text} ({} ms)", begun.elapsed().as_millis()));
    }
    let text = match endpoint.remote {
        RemoteKind::Broker => return try_broker(bridge, plan, address, steps).await,
        RemoteKind::Http { .. } => return Ok(()),
        RemoteKind::Postgres(_) => "logged in to the database and verified that the table is writable",
        RemoteKind::Kafka { .. } => "connected to Kafka and fetched the broker list",
    };
    SinkTarget { plan: Arc::clone(plan), address, dialer: Arc::clone(&bridge.dialer), patience: TIMEOUT }
        .open()
        .await?;
    steps.push(text.to_owned());
    Ok(())
}

async fn try_broker(
    bridge: &Bridge,
    plan: &BridgePlan,
    address: usize,
    steps: &mut Vec<String>,
) -> Result<(), Diagnostic> {
    let endpoint = &plan.endpoints[address];
    let live = bridge
        .links
        .lock()
        .values()
        .find(|link| link.phase == Phase::Connected && link.address == endpoint.shown)
        .cloned();
    let own = bridge.client_id(plan, 0);
    // If this broker was restored, the original may still be using the session.
    let is_in_use = bridge.outlet.is_connected.load(Ordering::Relaxed)
        || primer_broker::restore_hold::holds_bridge(bridge.broker.node(), &bridge.name);
    let (client_id, keeps_session) =
        if is_in_use { (format!("{own}-test"), false) } else { (own, plan.keeps_session(true)) };
    let problems: Vec<String> = live.iter().flat_map(|link| link.problems.values().cloned()).collect();
    steps.push(match live {
        Some(link) => format!("bridge is already connected: {}", link.terms),
        None => {
            let opened =
                ConnectAttempt { bridge, plan, endpoint, client_id: &client_id, keeps_session, has_will: false }
                    .connect(None)
                    .await?;
            let text = format!("connected as {client_id:?}: {}", opened.terms);
            if keeps_session {
                // The bridge's own connection will resume this session.
                bridge.record_session(!opened.terms.is_resumed, false);
            }
            opened.leave().await;
            text
        }
    });
    let rate = plan.definition.rate.or(endpoint.cloud.rate);
    steps.extend(rate.map(|rate| format!("rate limited to {rate} messages per second")));
    if problems.is_empty() { Ok(()) } else { Err(problems.join("; ").into()) }
}
