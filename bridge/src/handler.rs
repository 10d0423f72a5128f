//! Handlers for the bridge [commands](crate::commands).

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak, atomic::Ordering},
};

use primer::frontend::{
    command::{CommandError, CommandRouter, stored},
    definitions::{DefinitionAuthor, DefinitionKind},
    system::spawn_blocking,
};
use primer_broker::diagnostics::{expiry::CertificateExpiry, model::Finding};
use primer_diagnostic::Diagnostic;
use serde_json::{Map, Value};

use crate::{
    bridge::Bridge,
    catalog,
    cluster_stats::BridgeStatusQuery,
    commands::{
        BridgeDetails, BridgeList, BridgeRetried, BridgeSynced, BridgeTrial, CreateBridge, DeleteBridge, GetBridge,
        ListAlarms, ListBridges, ListPinned, PauseBridge, ResumeBridge, RetryBridge, SyncBridge, TestBridge,
        UpdateBridge, WithBridge,
    },
    connection_check,
    definition::{BridgeDefinition, HIDDEN},
    limits::BRIDGES_MAX,
    registry::BridgeRegistry,
    stats,
    supervisor::{self, PAUSED},
};

pub(crate) fn router(registry: Weak<BridgeRegistry>) -> CommandRouter<Arc<BridgeRegistry>> {
    CommandRouter::new(move || registry.upgrade())
        .on(list)
        .on(list_alarms)
        .on(list_pinned)
        .on(get)
        .on(create)
        .on(update)
        .on(delete)
        .on(pause)
        .on(resume)
        .on(retry)
        .on(sync)
        .on(test)
}

async fn list(registry: Arc<BridgeRegistry>, request: ListBridges) -> Result<BridgeList, CommandError> {
    BridgeStatusQuery { name: None }.in_cluster(&registry, request.node.as_deref()).await
}

async fn list_alarms(registry: Arc<BridgeRegistry>, _: ListAlarms) -> Result<Vec<Finding>, CommandError> {
    let mut alarms: Vec<Finding> = registry.statuses(|_| true).await.iter().flat_map(stats::alarms).collect();
    alarms.extend(certificate_alarms(&registry).await);
    Ok(alarms)
}

async fn list_pinned(registry: Arc<BridgeRegistry>, _: ListPinned) -> Result<BTreeMap<String, String>, CommandError> {
    let state = registry.state.lock();
    let pinned = state.running.iter().filter_map(|(name, running)| {
        Some((name.to_string(), running.supervisor.orders().plan.definition.node.clone()?))
    });
    Ok(pinned.collect())
}

/// Rereads the certificate files on every call, just as a bridge does on every connection.
async fn certificate_alarms(registry: &BridgeRegistry) -> Vec<Finding> {
    let mut files = Vec::new();
    for (name, running) in &registry.state.lock().running {
        let BridgeDefinition { certfile, cafile, .. } = &running.supervisor.orders().plan.definition;
        if certfile.is_some() || cafile.is_some() {
            files.push((name.clone(), certfile.clone(), cafile.clone()));
        }
    }
    let mut alarms = Vec::new();
    for (name, certfile, cafile) in files {
        let expiries =
            spawn_blocking(move || CertificateExpiry::from_files(certfile.as_deref(), cafile.as_deref())).await;
        let now_unix_ms = registry.node().backend().clock().unix_ms();
        let raised =
            expiries.iter().flatten().filter_map(|expiry| expiry.alarm(&format!("bridge {name:?}"), now_unix_ms));
        alarms.extend(raised.map(|alarm| Finding { bridge: Some(name.clone()), ..alarm }));
    }
    alarms
}

async fn get(
    registry: Arc<BridgeRegistry>,
    GetBridge { name, node }: GetBridge,
) -> Result<BridgeDetails, CommandError> {
    let bridge = find(&registry, &name)?;
    details(&bridge, BridgeStatusQuery { name: Some(name) }.in_cluster(&registry, node.as_deref()).await?)
}

async fn create(registry: Arc<BridgeRegistry>, request: CreateBridge) -> Result<BridgeDetails, CommandError> {
    define(&registry, &request.name, request.definition, true)?;
    release(&registry, &request.name)?;
    changed(&registry, &request.name).await
}

async fn update(registry: Arc<BridgeRegistry>, request: UpdateBridge) -> Result<BridgeDetails, CommandError> {
    define(&registry, &request.name, request.definition, false)?;
    changed(&registry, &request.name).await
}

async fn delete(
    registry: Arc<BridgeRegistry>,
    DeleteBridge { name }: DeleteBridge,
) -> Result<BridgeDetails, CommandError> {
    let last = at_this_node(&registry, &name).await?;
    check_unmanaged(&registry, &name)?;
    registry.define(&mut registry.state.lock(), &name, None)?;
    stored(registry.node()).await?;
    Ok(last)
}

async fn pause(
    registry: Arc<BridgeRegistry>,
    PauseBridge { name }: PauseBridge,
) -> Result<BridgeDetails, CommandError> {
    find(&registry, &name)?.remember(PAUSED, &true);
    registry.tick(&mut registry.state.lock());
    changed(&registry, &name).await
}

async fn resume(
    registry: Arc<BridgeRegistry>,
    ResumeBridge { name }: ResumeBridge,
) -> Result<BridgeDetails, CommandError> {
    if registry.state.lock().running.get(&name).is_some_and(|running| running.supervisor.lacks_secrets) {
        return Err(CommandError::invalid(format!(
            "cannot resume bridge {name:?}: it was restored from a dump without its secrets"
        ))
        .with_hint(format!("set the secrets again with `primer bridge update {name}`")));
    }
    find(&registry, &name)?.remember(PAUSED, &false);
    release(&registry, &name)?;
    changed(&registry, &name).await
}

async fn retry(registry: Arc<BridgeRegistry>, request: RetryBridge) -> Result<WithBridge<BridgeRetried>, CommandError> {
    let bridge = find(&registry, &request.name)?;
    bridge.orders.send_modify(|orders| orders.retries += 1);
    let moved = if request.dead_letters == Some(true) { requeue_dead_letters(&bridge).await } else { 0 };
    Ok(WithBridge { outcome: BridgeRetried { moved }, bridge: changed(&registry, &request.name).await? })
}

async fn sync(registry: Arc<BridgeRegistry>, request: SyncBridge) -> Result<WithBridge<BridgeSynced>, CommandError> {
    let name = &request.name;
    let bridge = find(&registry, name)?;
    bridge.wants_replay.store(true, Ordering::Relaxed);
    bridge.orders.send_modify(|_| ()); // wakes the link
    let outlet = registry.state.lock().running.get(name).map(|running| Arc::clone(&running.supervisor.outlet));
    let outlet = outlet.ok_or_else(|| unknown(name))?;
    let queued = supervisor::copy_retained(&bridge, &outlet, 0..outlet.routes.len()).await;
    let queued = queued.ok_or_else(CommandError::not_stored)?;
    Ok(WithBridge { outcome: BridgeSynced { queued }, bridge: changed(&registry, name).await? })
}

async fn test(registry: Arc<BridgeRegistry>, TestBridge { name }: TestBridge) -> Result<BridgeTrial, CommandError> {
    let steps = connection_check::run(&*find(&registry, &name)?).await;
    Ok(BridgeTrial { name, steps })
}

fn unknown(name: &str) -> CommandError {
    CommandError::not_found(format!("bridge {name:?} not found")).with_hint("run `primer bridge ls` to list bridges")
}

fn check_unmanaged(registry: &BridgeRegistry, name: &str) -> Result<(), CommandError> {
    registry.node().backend().definition_files().check_unmanaged(&DefinitionKind::Bridge.key(name))
}

fn find(registry: &BridgeRegistry, name: &str) -> Result<Arc<Bridge>, CommandError> {
    registry
        .state
        .lock()
        .running
        .get(name)
        .map(|running| Arc::clone(&running.supervisor.bridge))
        .ok_or_else(|| unknown(name))
}

/// Allows a bridge that was restored from a dump to connect.
fn release(registry: &BridgeRegistry, name: &str) -> Result<(), Diagnostic> {
    primer_broker::restore_hold::release_bridge(registry.node(), name).map_err(|error| error.to_string())?;
    registry.tick(&mut registry.state.lock());
    Ok(())
}

/// Waits until a change is durable and has taken effect on all responding nodes, then returns the bridge.
async fn changed(registry: &BridgeRegistry, name: &str) -> Result<BridgeDetails, CommandError> {
    stored(registry.node()).await?;
    let replies =
        registry.node().backend().call_after_changes(&BridgeStatusQuery { name: Some(name.to_owned()) }).await;
    Ok(BridgeDetails { missing: replies.missing, ..at_this_node(registry, name).await? })
}

async fn at_this_node(registry: &BridgeRegistry, name: &str) -> Result<BridgeDetails, CommandError> {
    let bridge = find(registry, name)?;
    details(&bridge, BridgeStatusQuery { name: Some(name.to_owned()) }.at_this_node(registry).await)
}

/// Combines a bridge's definition with the single status in `list`.
fn details(bridge: &Bridge, mut list: BridgeList) -> Result<BridgeDetails, CommandError> {
    let status = list.bridges.pop().ok_or_else(|| unknown(&bridge.name))?;
    let definition = bridge.orders.borrow().plan.definition.without_secrets().to_keys();
    Ok(BridgeDetails { status, definition, missing: list.missing })
}

/// Creates a bridge, or updates the given keys of an existing one. `null` resets a key to its default.
fn define(
    registry: &BridgeRegistry,
    name: &str,
    changes: Map<String, Value>,
    is_new: bool,
) -> Result<(), CommandError> {
    let mut state = registry.state.lock();
    let present = state.running.get(name);
    check_unmanaged(registry, name)?;
    let present = present.map(|running| running.supervisor.orders().plan.definition.clone());
    if present.is_none() && !is_new {
        return Err(unknown(name));
    } else if present.is_none() && state.running.len() >= BRIDGES_MAX {
        return Err(format!("bridge limit reached ({BRIDGES_MAX})").into());
    }
    let mut keys = present.as_ref().filter(|_| !is_new).map(BridgeDefinition::to_keys).unwrap_or_default();
    let shown = present.as_ref().map(|present| present.without_secrets().to_keys()).unwrap_or_default();
    for (key, value) in changes {
        if value.is_null() {
            keys.remove(&key);
        } else if is_new || shown.get(&key) != Some(&value) {
            // The output of `getBridge` can be sent back as is: redacted secrets keep their stored values.
            if value.to_string().contains(&format!("{HIDDEN}\"")) {
                return Err(CommandError::invalid(format!("{key}: value contains the redaction placeholder {HIDDEN}"))
                    .with_hint("provide the complete value, including its secrets"));
            }
            let single_key = Map::from_iter([(key.clone(), value.clone())]);
            serde_json::from_value::<BridgeDefinition>(single_key.into()).map_err(|error| format!("{key}: {error}"))?;
            keys.insert(key, value);
        }
    }
    let definition: BridgeDefinition = serde_json::from_value(keys.into()).map_err(|error| error.to_string())?;
    catalog::check(registry, name, &definition, DefinitionAuthor::Client)?;
    if is_new && present.is_some_and(|present| present != definition) {
        return Err(CommandError::exists(format!("bridge {name:?} already exists with a different definition"))
            .with_hint(format!("change it with `primer bridge update {name}`")));
    }
    Ok(registry.define(&mut state, name, Some(&definition))?)
}

/// Moves dead letters back into their lanes and returns how many were moved.
async fn requeue_dead_letters(bridge: &Bridge) -> usize {
    let lanes = Arc::clone(&bridge.orders.borrow().lanes);
    let mut moved = 0;
    for lane in &*lanes {
        if let Some(letters) = bridge.broker.node().find_queue(&format!("$dead/{}", lane.queue.name())) {
            match letters.move_to(Some(&lane.queue), usize::MAX).await {
                Ok(done) => moved += done.moved,
                Err(error) => {
                    tracing::warn!(bridge = bridge.name, %error, "failed to move dead letters back to the outbox");
                }
            }
        }
    }
    moved
}
