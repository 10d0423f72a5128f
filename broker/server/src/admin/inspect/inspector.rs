//! Answers cluster-wide queries (docs/design/operation.md#cluster-wide-queries). A standalone broker is treated as a
//! cluster of one.

use std::{
    cmp::Reverse,
    collections::BTreeSet,
    sync::{Arc, Weak},
};

use futures_util::future::join;
use primer::internal::{
    cluster::{Call, Cluster, Peer, Replies},
    frontend::{self, CommandError},
};

use super::{
    flows::merge_grouped_names,
    merge,
    overview::OverviewCache,
    queries::{
        self, AskWhy, GetOverview, ListAuditEntries, ListIncidents, ListSubscribers, ListTopics, Trace, WhyReply,
    },
};
use crate::{
    commands::client::DisconnectClients,
    diagnostics::model::{
        AuditPage, AuditSelection, Flow, Incident, LiveTopics, Overview, Selection, TraceOutput, Why, cut,
    },
    limits::TRACES_MAX,
    session::hub::Hub,
};

/// Queries all brokers in a cluster.
#[derive(Debug)]
pub(crate) struct Inspector {
    hub: Weak<Hub>,
    pub(crate) observer: OverviewCache,
}

impl Inspector {
    /// Creates a broker's inspector and starts serving queries from other nodes.
    pub(crate) fn start(hub: &Arc<Hub>) -> Arc<Self> {
        let inspector = Arc::new(Self { hub: Arc::downgrade(hub), observer: OverviewCache::default() });
        hub.plane.node.backend().set_name(&hub.settings.options().node_name);
        queries::serve_all(hub, &inspector);
        inspector
    }

    pub(crate) async fn overview(self: &Arc<Self>, selection: &Selection) -> Result<Overview, CommandError> {
        let hub = self.hub()?;
        let question = GetOverview(selection.clone());
        let Replies { mut by_node, missing } =
            hub.plane.node.backend().gather(question, self, selection.node.as_deref()).await?;
        if hub.plane.node.cluster().is_none() && !by_node.is_empty() {
            return Ok(by_node.remove(0).1);
        }
        self.add_subscribers(&mut by_node, &missing).await?;
        let parts = by_node.into_iter().map(|(_, part)| part).collect();
        let all = merge::overviews(parts).ok_or_else(CommandError::stopping)?;
        // Each node has already applied the filter, and grouped names may no longer contain it.
        Ok(Overview { missing, ..all.page(&Selection { filter: String::new(), ..selection.clone() }) })
    }

    pub(crate) async fn topics(
        &self,
        filter: String,
        limit: usize,
        node: Option<&str>,
    ) -> Result<LiveTopics, CommandError> {
        let filter = filter.to_lowercase();
        let Replies { by_node, missing } = self.ask(ListTopics { filter: filter.clone(), limit }, node).await?;
        let hub = self.hub()?;
        let unix_ms = hub.plane.clock.unix_ms();
        let mut parts: Vec<_> = by_node.into_iter().map(|(_, part)| part).collect();
        // Retained messages belong to the cluster, and every node has all of them.
        if node.is_none() {
            parts.extend(
                primer::internal::system::spawn_blocking(move || {
                    crate::diagnostics::topics::retained(&hub.plane.retained, &hub.plane.clock, &filter)
                })
                .await,
            );
        }
        Ok(LiveTopics { unix_ms, missing, ..merge::topics(parts, limit) })
    }

    /// Returns the diagnosis from the node with the best match. Ties go to the node with the latest incident.
    pub(super) async fn why(&self, question: AskWhy) -> Result<Why, CommandError> {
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
    pub(super) async fn incidents(
        &self,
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

    pub(crate) async fn audit(&self, selection: &AuditSelection) -> Result<AuditPage, CommandError> {
        let own = self.hub()?.diagnostics.node_name();
        let changes_from = selection.node.clone().unwrap_or(own);
        let question = ListAuditEntries { selection: selection.clone(), changes_from };
        let Replies { by_node, missing } = self.ask(question, selection.node.as_deref()).await?;
        let count = by_node.iter().map(|(_, part)| part.count).fold(0, usize::saturating_add);
        let mut all: Vec<_> = by_node.into_iter().flat_map(|(_, part)| part.entries).collect();
        all.sort_by(|(a, _), (b, _)| b.cmp(a));
        let entries = all.into_iter().skip(selection.skip).take(selection.limit).map(|(_, entry)| entry).collect();
        Ok(AuditPage { entries, count, missing })
    }

    pub(crate) async fn trace(&self, question: Trace) -> Result<TraceOutput, CommandError> {
        let mut parts = self.ask(question, None).await?.by_node.into_iter().map(|(_, part)| part);
        let mut all = parts.next().ok_or_else(|| {
            CommandError::invalid(format!("trace limit reached ({TRACES_MAX})"))
                .with_hint("stop another trace, then wait 10 seconds")
        })?;
        for part in parts {
            all.lines.extend(part.lines);
            all.left_out = all.left_out.saturating_add(part.left_out);
        }
        all.lines.sort_by_key(|(unix_ms, _)| *unix_ms);
        Ok(all)
    }

    pub(super) async fn disconnect(&self, client: &str) -> Result<(), CommandError> {
        let request = DisconnectClients { ids: vec![client.to_owned()], wait: Some(false) };
        let disconnected = frontend::call(&self.hub()?.plane.node, request, usize::MAX).await?;
        if !disconnected.ids.is_empty() {
            return Ok(());
        }
        let client = cut(client);
        Err(match disconnected.missing.first() {
            Some(node) => CommandError::unavailable(format!("client {client:?} may be on unreachable node {node:?}")),
            None => CommandError::not_found(format!("client {client:?} is not connected")),
        })
    }

    pub(super) fn hub(&self) -> Result<Arc<Hub>, CommandError> {
        self.hub.upgrade().ok_or_else(CommandError::stopping)
    }

    /// Returns the names of all brokers, in order.
    pub(crate) fn node_names(&self) -> Vec<String> {
        let Some(hub) = self.hub.upgrade() else { return Vec::new() };
        let others = hub.plane.node.cluster().into_iter().flat_map(other_brokers).map(|peer| peer.member.name);
        let names: BTreeSet<String> = others.chain([hub.diagnostics.node_name()]).collect();
        names.into_iter().collect()
    }

    /// Queries all brokers, or only the one named `node`.
    async fn ask<C: Call<State = Hub>>(&self, call: C, node: Option<&str>) -> Result<Replies<C::Reply>, CommandError> {
        let hub = self.hub()?;
        hub.plane.node.backend().gather(call, &hub, node).await
    }

    /// Adds the other nodes' subscribers to each node's flows.
    async fn add_subscribers(&self, parts: &mut [(String, Overview)], missing: &[String]) -> Result<(), CommandError> {
        let topics: Vec<_> = parts.iter().flat_map(|(_, part)| &part.flows).map(representative_topics).collect();
        if topics.is_empty() {
            return Ok(());
        }
        let question = ListSubscribers(topics);
        let hub = self.hub()?;
        let own = question.clone().answer(&hub);
        let others =
            hub.plane.node.backend().call_others(&question, |node| missing.iter().all(|absent| absent != node));
        let (own, others) = join(own, others).await;
        let own = own.map(|lists| (hub.diagnostics.node_name(), lists));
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

/// Returns the other members that serve clients.
fn other_brokers(cluster: &Cluster) -> Vec<Peer> {
    let mut peers = if cluster.has_ended() { Vec::new() } else { cluster.brokers() };
    peers.retain(|peer| peer.id != cluster.node() && !peer.member.is_witness);
    peers
}

/// Returns topics that represent a flow. A flow with only losses has no samples.
fn representative_topics(flow: &Flow) -> Vec<String> {
    if flow.samples.is_empty() {
        return vec![flow.topic.replace(['+', '#'], "_")];
    }
    flow.samples.iter().map(|sample| sample.topic.clone()).collect()
}
