//! The task behind one bridge connection. It waits, connects, runs the link and follows the supervisor's instructions.

use std::{future::pending, hash::BuildHasher, sync::Arc, time::Duration};

use primer_diagnostic::{Diagnostic, with_inline_hint};
use primer_mqtt::codec::packet::QoS;
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until},
};

use crate::{
    bridge::{Bridge, BridgeLinkState, LinkDirectives, RunRequest},
    definition::BridgeDefinition,
    handshake::{ConnectAttempt, OpenedConnection, ProtocolVariant},
    limits::{DRAIN, FAILBACK},
    link::{BridgeLink, GracefulClose, Memory},
    outbox,
    plan::BridgePlan,
    reconnect::{LinkFailure, ReconnectPolicy},
    sink::{Batcher, RemoteHistory},
    status::Phase,
    triage::Triage,
};

/// How often a lazy bridge checks its outbox.
const LAZY_POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) struct ConnectionRunner {
    bridge: Arc<Bridge>,
    index: usize,
    changes: watch::Receiver<LinkDirectives>,
    orders: LinkDirectives,
    redial: ReconnectPolicy,
    memory: Memory,
    triage: Triage,
    /// The dialect that last worked for each address.
    dialects: Vec<Option<ProtocolVariant>>,
    /// Interval between probes of the first address.
    failback: Duration,
    /// What has been learned about a sink's remote.
    history: RemoteHistory,
}

/// How new instructions affect a connection.
#[derive(Debug, Clone, Copy)]
enum ConnectionChange {
    /// The connection can stay open. The flag is true if an operator requested an immediate retry.
    Minor(bool),
    Close(GracefulClose),
}

impl ConnectionRunner {
    pub(crate) fn new(bridge: &Arc<Bridge>, index: usize, seed: u64) -> Self {
        let mut changes = bridge.orders.subscribe();
        let orders = changes.borrow_and_update().clone();
        let redial =
            ReconnectPolicy::new(foldhash::quality::FixedState::with_seed(seed).hash_one((&bridge.name, index)));
        let bridge = Arc::clone(bridge);
        let memory = Memory::default();
        Self {
            triage: Triage::new(&bridge),
            bridge,
            index,
            changes,
            orders,
            redial,
            memory,
            dialects: Vec::new(),
            failback: FAILBACK.first,
            history: RemoteHistory::default(),
        }
    }

    pub(crate) async fn run(mut self) {
        let mut plan = Arc::clone(&self.orders.plan);
        while self.index < self.orders.plan.definition.connections {
            if !plan.connects_like(&self.orders.plan) {
                self.redial.reset();
                self.dialects.clear();
                self.triage.reset();
            }
            plan = Arc::clone(&self.orders.plan);
            self.dialects.resize(plan.endpoints.len(), None);
            match self.orders.request {
                RunRequest::Stop { .. } | RunRequest::Remove => break,
                RunRequest::Rest(phase) => {
                    self.bridge
                        .show(self.index, |state| *state = BridgeLinkState { phase, ..BridgeLinkState::default() });
                    self.memory = Memory::default(); // another node may use the session
                    self.triage.reset();
                    self.redial.reset();
                    next_change(&mut self.changes, &mut self.orders, self.index).await;
                }
                RunRequest::Run => {
                    if let Some((why, failure, least)) = self.attempt(&plan).await {
                        self.back_off(&plan, why, failure, least).await;
                    }
                }
            }
        }
        self.bridge.links.lock().remove(&self.index);
    }

    /// Connects and runs until the connection ends. Returns the reason and the minimum delay that the remote requested.
    async fn attempt(&mut self, plan: &Arc<BridgePlan>) -> Option<(Diagnostic, LinkFailure, Duration)> {
        self.await_messages(plan).await?;
        let bridge = Arc::clone(&self.bridge);
        let endpoint = &plan.endpoints[self.redial.address];
        bridge.show(self.index, |state| {
            state.phase = Phase::Connecting;
            state.retry_at = None;
            state.address.clone_from(&endpoint.shown);
        });
        if !plan.is_mqtt() {
            return self.write_batches(plan).await;
        }
        // Without a site ID, a bridge that has connected would look like one from store format 5.
        bridge.store_site_id();
        let client_id = bridge.client_id(plan, self.index);
        let connecting =
            self.caller(&bridge, plan, self.redial.address, &client_id).connect(self.dialects[self.redial.address]);
        let mut opened = match self.unless_closed(connecting).await? {
            Ok(opened) => opened,
            Err(why) => return Some((why, LinkFailure::Failed, Duration::ZERO)),
        };
        loop {
            match self.serve(plan, &client_id, opened).await {
                (_, Some(first)) if self.orders.request == RunRequest::Run && plan.connects_like(&self.orders.plan) => {
                    opened = first;
                }
                (end, _) => return end.map(|(why, failure)| (why.into(), failure, Duration::ZERO)),
            }
            self.redial.reset();
            self.failback = FAILBACK.after(self.failback);
        }
    }

    /// Runs a link. Returns why it ended, and a new connection if the first address is reachable again.
    async fn serve(
        &mut self,
        plan: &BridgePlan,
        client_id: &str,
        opened: OpenedConnection,
    ) -> (Option<(String, LinkFailure)>, Option<OpenedConnection>) {
        let bridge = Arc::clone(&self.bridge);
        let address = self.redial.address;
        let terms = opened.terms;
        let begun = Instant::now();
        let shown = &plan.endpoints[address].shown;
        self.dialects[address] = Some(terms.dialect);
        tracing::info!(address = shown, client = client_id, details = terms.to_string(), "connected to remote");
        bridge.counters.lock().connects += 1;
        bridge.show(self.index, |state| {
            let address = shown.clone();
            let version = Some(terms.dialect.version);
            let window = terms.window.into();
            *state = BridgeLinkState {
                phase: state.phase,
                address,
                version,
                window,
                terms: terms.to_string(),
                ..BridgeLinkState::default()
            };
            if terms.qos_max == QoS::AtMostOnce && plan.out.iter().any(|route| route.qos != QoS::AtMostOnce) {
                let why = "remote only supports QoS 0, so in-flight messages are lost if the connection drops";
                state.problems.insert("qos".to_owned(), why.to_owned());
            }
        });
        let is_wanted = address > 0 && plan.definition.prefer_first;
        let returning =
            await_primary_address(self.caller(&bridge, plan, 0, client_id), self.dialects[0], self.failback);
        let mut returning = std::pin::pin!(returning);
        let mut first = None;
        let mut is_closing = false;
        let session = format!("{shown} {client_id}");
        let mut link =
            BridgeLink::new(&bridge, self.index, &self.orders, opened, session, &mut self.memory, &mut self.triage);
        let ending = loop {
            tokio::select! {
                biased;
                change = next_change(&mut self.changes, &mut self.orders, self.index) => match change {
                    ConnectionChange::Minor(is_retry) if !is_closing => link.follow(&self.orders, is_retry),
                    ConnectionChange::Minor(_) => {}
                    ConnectionChange::Close(closing) => {
                        is_closing = true;
                        link.close(closing);
                    }
                },
                ending = link.run() => break ending,
                opened = &mut returning, if is_wanted && !is_closing && first.is_none() => {
                    first = Some(opened);
                    link.close(GracefulClose::soon());
                }
            }
        };
        let end = link.end(ending).await;
        if address == 0 && begun.elapsed() > FAILBACK.max {
            self.failback = FAILBACK.first;
        }
        self.bridge.show(self.index, |state| (state.phase, state.in_flight) = (Phase::Connecting, 0));
        (end.filter(|_| !is_closing), first)
    }

    /// Sends to a sink until a write fails.
    async fn write_batches(&mut self, plan: &BridgePlan) -> Option<(Diagnostic, LinkFailure, Duration)> {
        let bridge = Arc::clone(&self.bridge);
        let begun = Instant::now();
        let mut batcher =
            Batcher::new(&bridge, self.index, &self.orders, self.redial.address, self.history, &mut self.triage);
        let is_stand_in = self.redial.address > 0 && plan.definition.prefer_first;
        let result = loop {
            tokio::select! {
                biased;
                change = next_change(&mut self.changes, &mut self.orders, self.index) => match change {
                    ConnectionChange::Minor(is_retry) => batcher.follow(&self.orders, is_retry),
                    ConnectionChange::Close(closing) => break batcher.finish(closing).await,
                },
                failure = batcher.run() => break Err(failure),
                () = sleep_until(begun + 4 * FAILBACK.first), if is_stand_in => {
                    self.redial.reset(); // a write is the only probe that a sink has
                    break batcher.finish(GracefulClose::soon()).await;
                }
            }
        };
        self.history = batcher.history;
        let failure = if batcher.has_progress() { LinkFailure::Interrupted } else { LinkFailure::Failed };
        result.err().filter(|_| plan.connects_like(&self.orders.plan)).map(|(why, least)| (why, failure, least))
    }

    async fn back_off(&mut self, plan: &BridgePlan, why: Diagnostic, failure: LinkFailure, least: Duration) {
        let shown = &plan.endpoints[self.redial.address].shown;
        // `retry` may have changed since the connection was opened with `plan`.
        let retry = self.orders.plan.definition.retry.clone();
        let pause = self.redial.handle(failure, &BridgeDefinition { retry: retry.clone(), ..plan.definition.clone() });
        let retry_at = Instant::now() + pause.max(least);
        self.bridge.show(self.index, |state| {
            state.problems.clear();
            let Diagnostic { message: error, hint } = &why;
            if state.logged.insert(shown.clone(), error.clone()).as_ref() != Some(error) {
                tracing::warn!(address = shown, error, hint, "connection to remote failed; retrying");
            }
            state.phase = Phase::Disconnected;
            state.error = Some(with_inline_hint(&why));
            state.retry_at = Some(retry_at);
        });
        while self.orders.request == RunRequest::Run && plan.connects_like(&self.orders.plan) {
            tokio::select! {
                biased;
                change = next_change(&mut self.changes, &mut self.orders, self.index) => {
                    if let ConnectionChange::Minor(true) = change {
                        self.triage.reset();
                        return self.redial.reset();
                    }
                    if self.orders.plan.definition.retry != retry {
                        return self.redial.reset();
                    }
                }
                () = sleep_until(retry_at) => return,
            }
        }
    }

    /// Waits until a lazy bridge has a reason to connect. Returns `None` if new instructions arrive first.
    async fn await_messages(&mut self, plan: &BridgePlan) -> Option<()> {
        let Some(lazy) = plan.definition.lazy else { return Some(()) };
        let mut first_seen = None;
        loop {
            let backlog = outbox::backlog(&self.orders.lanes);
            first_seen = (backlog > 0).then(|| first_seen.unwrap_or_else(Instant::now));
            let has_failed =
                self.bridge.links.lock().get(&self.index).is_some_and(|state| state.phase == Phase::Disconnected);
            if backlog >= lazy.messages || first_seen.is_some_and(|at| has_failed || at.elapsed() >= lazy.age.0) {
                return Some(());
            }
            self.bridge.show(self.index, |state| (state.phase, state.error) = (Phase::Idle, None));
            tokio::select! {
                biased;
                change = next_change(&mut self.changes, &mut self.orders, self.index) => match change {
                    ConnectionChange::Minor(true) => return Some(()),
                    ConnectionChange::Minor(false) => {}
                    ConnectionChange::Close(_) => return None,
                },
                () = sleep(LAZY_POLL_INTERVAL) => {}
            }
        }
    }

    /// Runs a future, unless new instructions close the connection first.
    async fn unless_closed<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                biased;
                change = next_change(&mut self.changes, &mut self.orders, self.index) => {
                    if let ConnectionChange::Close(_) = change {
                        return None;
                    }
                }
                done = &mut work => return Some(done),
            }
        }
    }

    fn caller<'c>(
        &self,
        bridge: &'c Bridge,
        plan: &'c BridgePlan,
        address: usize,
        client_id: &'c str,
    ) -> ConnectAttempt<'c> {
        let endpoint = &plan.endpoints[address];
        let is_first = self.index == 0;
        ConnectAttempt {
            bridge,
            plan,
            endpoint,
            client_id,
            keeps_session: plan.keeps_session(is_first),
            has_will: is_first,
        }
    }
}

/// Waits for new instructions. Cancel safe.
async fn next_change(
    changes: &mut watch::Receiver<LinkDirectives>,
    orders: &mut LinkDirectives,
    index: usize,
) -> ConnectionChange {
    if changes.changed().await.is_err() {
        return pending().await; // each runner has its bridge, and so the sender
    }
    let before = std::mem::replace(orders, changes.borrow_and_update().clone());
    let soon = GracefulClose::soon();
    match orders.request {
        RunRequest::Run if before.plan.connects_like(&orders.plan) => {
            ConnectionChange::Minor(orders.retries != before.retries)
        }
        RunRequest::Run => {
            ConnectionChange::Close(GracefulClose { ends_session: index >= orders.plan.definition.connections, ..soon })
        }
        // The node that takes over won't wait for us.
        RunRequest::Rest(Phase::Standby) => {
            ConnectionChange::Close(GracefulClose { until: soon.until - DRAIN.mul_f64(0.9), ..soon })
        }
        RunRequest::Rest(_) => ConnectionChange::Close(soon),
        RunRequest::Stop { until, sends_backlog } => {
            ConnectionChange::Close(GracefulClose { until, sends_backlog, ends_session: false })
        }
        RunRequest::Remove => ConnectionChange::Close(GracefulClose { ends_session: true, ..soon }),
    }
}

/// Returns a connection to the first address once it has answered two consecutive probes and accepted CONNECT. The link
/// to the fallback address keeps running in the meantime.
async fn await_primary_address(
    caller: ConnectAttempt<'_>,
    dialect: Option<ProtocolVariant>,
    interval: Duration,
) -> OpenedConnection {
    let mut has_answered = false;
    loop {
        sleep(if has_answered { FAILBACK.first } else { interval }).await;
        if !has_answered {
            has_answered = (caller.bridge.dialer)(caller.endpoint.server.clone()).await.is_ok();
        } else if let Ok(opened) = caller.connect(dialect).await {
            return opened;
        } else {
            has_answered = false;
        }
    }
}
