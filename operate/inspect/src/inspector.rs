//! Answers cluster-wide queries (docs/design/operation.md#cluster-wide-queries). A standalone broker is treated as a
//! cluster of one.

use std::{cmp::Reverse, sync::Arc};

use futures_util::future::join;
use primer::frontend::{
    cluster::{Call, Replies},
    command::{self, CommandError},
    system::{spawn, spawn_blocking},
};
use primer_broker::{
    SysSnapshot,
    admin::view::{BrokerView, TRACES_MAX},
    bridging::{BridgeHandle, WeakBridging},
    commands::client::DisconnectClients,
    diagnostics::model::{Finding, Incident, cut},
};

use crate::{
    alarm_topics, alarms, commands,
    flows::merge_grouped_names,
    merge,
    model::{AuditPage, AuditSelection, Flow, LiveTopics, Overview, OverviewSelection, TraceOutput, Why},
    overview::OverviewCache,
    queries::{
        self, DiagnoseClient, GetOverview, ListAuditEntries, ListIncidents, ListSubscribers, ListTopics, TraceRequest,
        WhyReply,
    },
};

/// Queries all brokers in a cluster, and answers their queries about this one.
///
/// The broker's node owns the inspector, so there is no need to keep the handle or to stop it. Once the broker has been
/// shut down and dropped, queries fail and lists are empty.
#[derive(Debug)]
pub struct Inspector {
    /// Weak, because the node's command handler holds the inspector.
    broker: WeakBridging,
    pub(crate) overviews: OverviewCache,
}

impl Inspector {
    /// Registers the commands of `$CONTROL/broker/v1`, and starts answering queries from other nodes. Call this once,
    /// from the `prepare` callback of [`Broker::start_bridging`](primer_broker::Broker::start_bridging).
    pub fn serve(bridging: &BridgeHandle) -> Arc<Self> {
        let inspector = Arc::new(Self { broker: bridging.downgrade(), overviews: OverviewCache::default() });
        queries::serve_all(bridging.node(), &inspector);
        bridging.node().backend().set_commands("broker", Arc::new(commands::router(Arc::clone(&inspector))));
        inspector
    }

    /// Starts a task that publishes the alarms under `$SYS/brokers/NODE/alarms` until the broker stops. Call this once.
    ///
    /// # Panics
    /// Panics outside of a tokio runtime.
    pub fn start_publishing_alarms(&self) {
        spawn(alarm_topics::run(self.broker.clone()));
    }

    /// Returns this node's active alarms, most severe first. Queue growth is derived from the two snapshots.
    pub async fn alarms(&self, now: &SysSnapshot, before: &SysSnapshot) -> Vec<Finding> {
        let Ok(broker) = self.view() else { return Vec::new() };
        alarms::between(&broker, &now.queues, &before.queues, now.uptime.saturating_sub(before.uptime)).await
    }

    /// Returns the `uptime_ms` that an [overview](Self::overview) would report now, without querying other nodes.
    pub async fn overview_ms(&self) -> u64 {
        let Ok(broker) = self.view() else { return 0 };
        self.overviews.overview(&broker).await.uptime_ms
    }

    /// Returns the latest overview, and samples publishes for the next 10 seconds. The first call takes a second.
    ///
    /// # Errors
    /// Returns an error if the selected node is unknown or does not respond.
    pub async fn overview(self: &Arc<Self>, selection: &OverviewSelection) -> Result<Overview, CommandError> {
        let broker = self.view()?;
        let question = GetOverview(selection.clone());
        let Replies { mut by_node, missing } =
            broker.node().backend().gather(question, self, selection.node.as_deref()).await?;
        if broker.node().cluster().is_none() && !by_node.is_empty() {
            return Ok(by_node.remove(0).1);
        }
        self.add_subscribers(&mut by_node, &missing).await?;
        let parts = by_node.into_iter().map(|(_, part)| part).collect();
        let all = merge::overviews(parts).ok_or_else(CommandError::stopping)?;
        // Each node has already applied the filter, and grouped names may no longer contain it.
        Ok(Overview { missing, ..all.page(&OverviewSelection { filter: String::new(), ..selection.clone() }) })
    }

    /// Returns the active topics that contain `filter`, and samples publishes for the next 10 seconds.
    ///
    /// # Errors
    /// Returns an error if `node` is unknown or does not respond.
    pub async fn live_topics(
        self: &Arc<Self>,
        filter: String,
        limit: usize,
        node: Option<&str>,
    ) -> Result<LiveTopics, CommandError> {
        let filter = filter.to_lowercase();
        let Replies { by_node, missing } = self.ask(ListTopics { filter: filter.clone(), limit }, node).await?;
        let broker = self.view()?;
        let unix_ms = broker.clock().unix_ms();
        let mut parts: Vec<_> = by_node.into_iter().map(|(_, part)| part).collect();
        // Retained messages belong to the cluster, and every node has all of them.
        if node.is_none() {
            parts.extend(spawn_blocking(move || LiveTopics::from(broker.retained_topics(&filter))).await);
        }
        Ok(LiveTopics { unix_ms, missing, ..merge::topics(parts, limit) })
    }

    /// Returns the diagnosis from the node with the best match. Ties go to the node with the latest incident.
    pub(crate) async fn why(self: &Arc<Self>, question: DiagnoseClient) -> Result<Why, CommandError> {
        let Replies { mut by_node, missing } = self.ask(question, None).await?;
        by_node.sort_by_key(|(_, WhyReply { found, why })| {
            let last = why.incidents.iter().find(|incident| incident.client == why.client);
            Reverse((*found, last.map(|last| last.unix_ms)))
        });
        let mut parts = by_node.into_iter().map(|(_, reply)| reply.why);
        let mut all = parts.next().ok_or_else(CommandError::stopping)?;
        all.incidents.extend(parts.flat_map(|part| part.incidents));
        all.incidents.sort_by_key(|incident| Reverse(incident.unix_ms));
        Ok(Why { missing, ..all })
    }

    /// Returns the latest incidents, newest first, and the nodes that did not respond.
    pub(crate) async fn incidents(
        self: &Arc<Self>,
        question: ListIncidents,
        node: Option<&str>,
    ) -> Result<(Vec<Incident>, Vec<String>), CommandError> {
        let limit = question.limit;
        let Replies { by_node, missing } = self.ask(question, node).await?;
        // A single node's incident order is more reliable than its wall clock.
        let needs_sorting = by_node.len() > 1;
        let mut all = Vec::new();
        for (node, part) in by_node {
            all.extend(part.into_iter().map(|incident| Incident { node: node.clone(), ..incident }));
        }
        if needs_sorting {
            all.sort_by_key(|incident| Reverse(incident.unix_ms));
        }
        all.truncate(limit);
        Ok((all, missing))
    }

    /// Returns a page of the cluster's audit trail.
    ///
    /// # Errors
    /// Returns an error if the selected node is unknown or does not respond.
    pub async fn audit(self: &Arc<Self>, selection: &AuditSelection) -> Result<AuditPage, CommandError> {
        let own = self.view()?.node_name();
        let changes_from = selection.node.clone().unwrap_or(own);
        let question = ListAuditEntries { selection: selection.clone(), changes_from };
        let Replies { by_node, missing } = self.ask(question, selection.node.as_deref()).await?;
        let count = by_node.iter().map(|(_, part)| part.count).fold(0, usize::saturating_add);
        let mut all: Vec<_> = by_node.into_iter().flat_map(|(_, part)| part.entries).collect();
        all.sort_by(|(a, _), (b, _)| b.cmp(a));
        let entries = all.into_iter().skip(selection.skip).take(selection.limit).map(|(_, entry)| entry).collect();
        Ok(AuditPage { entries, count, missing })
    }

    pub(crate) async fn trace(self: &Arc<Self>, question: TraceRequest) -> Result<TraceOutput, CommandError> {
        let mut parts = self.ask(question, None).await?.by_node.into_iter().map(|(_, part)| part);
        let mut all = parts.next().ok_or_else(|| {
            CommandError::invalid(format!("trace limit reached ({TRACES_MAX})"))
                .with_hint("stop another trace, then wait 10 seconds")
        })?;
        for part in parts {
            all.lines.extend(part.lines);
            all.skipped = all.skipped.saturating_add(part.skipped);
        }
        all.lines.sort_by_key(|(unix_ms, _)| *unix_ms);
        Ok(all)
    }

    pub(crate) async fn disconnect(&self, client: &str) -> Result<(), CommandError> {
        let request = DisconnectClients { ids: vec![client.to_owned()], wait: Some(false) };
        let disconnected = command::call(self.view()?.node(), request, usize::MAX).await?;
        if !disconnected.ids.is_empty() {
            return Ok(());
        }
        let client = cut(client);
        Err(match disconnected.missing.first() {
            Some(node) => CommandError::unavailable(format!("client {client:?} may be on unreachable node {node:?}")),
            None => CommandError::not_found(format!("client {client:?} is not connected")),
        })
    }

    pub(crate) fn bridging(&self) -> Result<BridgeHandle, CommandError> {
        self.broker.upgrade().ok_or_else(CommandError::stopping)
    }

    pub(crate) fn view(&self) -> Result<BrokerView, CommandError> {
        Ok(self.bridging()?.view())
    }

    /// Queries all brokers, or only the one named `node`.
    async fn ask<C: Call<State = Self>>(
        self: &Arc<Self>,
        call: C,
        node: Option<&str>,
    ) -> Result<Replies<C::Reply>, CommandError> {
        self.view()?.node().backend().gather(call, self, node).await
    }

    /// Adds the other nodes' subscribers to each node's flows.
    async fn add_subscribers(
        self: &Arc<Self>,
        parts: &mut [(String, Overview)],
        missing: &[String],
    ) -> Result<(), CommandError> {
        let topics: Vec<_> = parts.iter().flat_map(|(_, part)| &part.flows).map(representative_topics).collect();
        if topics.is_empty() {
            return Ok(());
        }
        let question = ListSubscribers(topics);
        let broker = self.view()?;
        let own = question.clone().answer(self);
        let others = broker.node().backend().call_others(&question, |node| missing.iter().all(|absent| absent != node));
        let (own, others) = join(own, others).await;
        let own = own.map(|lists| (broker.node_name(), lists));
        for (node, lists) in own.into_iter().chain(others.by_node) {
            let mut lists = lists.iter();
            for (origin, part) in &mut *parts {
                for (flow, subscribers) in part.flows.iter_mut().zip(&mut lists) {
                    if *origin != node {
                        flow.subscribers = merge_grouped_names(&flow.subscribers, subscribers);
                    }
                }
            }
        }
        Ok(())
    }
}

/// Returns topics that represent a flow. A flow with only losses has no samples.
fn representative_topics(flow: &Flow) -> Vec<String> {
    if flow.samples.is_empty() {
        return vec![flow.topic.replace(['+', '#'], "_")];
    }
    flow.samples.iter().map(|sample| sample.topic.clone()).collect()
}
