//! Commands about bridges: `$CONTROL/bridge/v1`.

use std::sync::{Arc, Weak, atomic::Ordering};

use primer::face::{Carrying, CommandError, Commands, Fields};
use primer_broker::bridging::Repeat;
use serde_json::{Map, Value, json};

use crate::{
    bridge::Bridge,
    definition::{BridgeDefinition, HIDDEN},
    limits::BRIDGES_MAX,
    registry::Registry,
    report,
    supervisor::{self, PAUSED},
    trial,
};

const COMMANDS: [&str; 11] = [
    "listBridges",
    "listAlarms",
    "getBridge",
    "createBridge",
    "updateBridge",
    "deleteBridge",
    "pauseBridge",
    "resumeBridge",
    "retryBridge",
    "syncBridge",
    "testBridge",
];

/// Extension that a password file needs in a command. A command could otherwise send any file to any address.
const PASSWORD_EXTENSION: &str = "password";

#[derive(Debug)]
pub(crate) struct BridgeCommands(pub(crate) Weak<Registry>);

impl Commands for BridgeCommands {
    fn unaudited(&self) -> &'static [&'static str] {
        &["listBridges", "listAlarms", "getBridge"]
    }

    fn carry_out<'c>(&'c self, command: &'c str, fields: Fields, _: usize) -> Carrying<'c> {
        Box::pin(
            async move { carry_out(&*self.0.upgrade().ok_or_else(CommandError::stopping)?, command, fields).await },
        )
    }
}

async fn carry_out(registry: &Registry, command: &str, mut fields: Fields) -> Result<Value, CommandError> {
    if !COMMANDS.contains(&command) {
        return Err(format!("there is no command `{command}`: it is one of {}", COMMANDS.join(", ")).into());
    } else if command.starts_with("list") {
        fields.finish()?;
        let all = registry.statuses(|_| true).await;
        let count = |repeat| registry.around.broker.repeats(repeat);
        let repeats =
            json!({"looped": count(Repeat::Looped), "seen": count(Repeat::Seen), "ring": count(Repeat::Ring)});
        let alarms = || json!(all.iter().flat_map(report::alarms).collect::<Vec<_>>());
        return Ok(if command == "listAlarms" { alarms() } else { json!({"bridges": all, "repeats": repeats}) });
    }
    let name = fields.text("name")?;
    let keys = matches!(command, "createBridge" | "updateBridge").then(|| fields.object("definition")).transpose()?;
    let takes_letters = command == "retryBridge" && fields.flag("dead_letters")?;
    fields.finish()?;
    let lacks_secrets = || registry.state.lock().running.get(&name).is_some_and(|one| one.supervisor.lacks_secrets);
    if command == "resumeBridge" && lacks_secrets() {
        return Err(
            format!("a dump has left out the secrets of this bridge: `primer bridge update {name}` sets them").into()
        );
    }
    let mut more = json!({});
    match (command, keys) {
        (_, Some(keys)) => define(registry, &name, keys, command == "createBridge")?,
        ("deleteBridge", _) => {
            let status = show(registry, &name).await?;
            let mut state = registry.state.lock();
            refuse_configured(state.configured.contains_key(&name), &name)?;
            registry.define(&mut state, &name, None)?;
            more = status;
        }
        ("pauseBridge" | "resumeBridge", _) => {
            find(registry, &name)?.remember(PAUSED, &(command == "pauseBridge"));
            registry.tick(&mut registry.state.lock());
        }
        ("retryBridge", _) => more["moved"] = retry(&*find(registry, &name)?, takes_letters).await.into(),
        ("syncBridge", _) => {
            let bridge = find(registry, &name)?;
            bridge.wants_replay.store(true, Ordering::Relaxed);
            bridge.orders.send_modify(|_| ()); // wakes the link
            let outlet = registry.state.lock().running.get(&name).map(|one| Arc::clone(&one.supervisor.outlet));
            let outlet = outlet.ok_or_else(|| unknown(&name))?;
            more["queued"] = supervisor::copy_retained(&bridge, &outlet, 0..outlet.routes.len()).await.into();
        }
        ("testBridge", _) => return Ok(json!({"name": name, "steps": trial::run(&*find(registry, &name)?).await})),
        _ => return show(registry, &name).await,
    }
    if matches!(command, "createBridge" | "resumeBridge") {
        primer_broker::restored::release_bridge(registry.node(), &name).map_err(|error| error.to_string())?;
        registry.tick(&mut registry.state.lock());
    }
    if !registry.node().sync().await {
        return Err(CommandError::not_stored());
    } else if command == "deleteBridge" {
        return Ok(more);
    }
    let mut all = show(registry, &name).await?;
    more.as_object().into_iter().flatten().for_each(|(key, value)| all[key] = value.clone());
    Ok(all)
}

fn unknown(name: &str) -> CommandError {
    CommandError::not_found(format!("there is no bridge {name:?}: `primer bridge ls` lists them"))
}

fn refuse_configured(is_configured: bool, name: &str) -> Result<(), String> {
    let why =
        format!("the bridge {name:?} is in the configuration: change [bridges.{name}] there, and reload (SIGHUP)");
    if is_configured { Err(why) } else { Ok(()) }
}

fn find(registry: &Registry, name: &str) -> Result<Arc<Bridge>, CommandError> {
    registry.state.lock().running.get(name).map(|one| Arc::clone(&one.supervisor.bridge)).ok_or_else(|| unknown(name))
}

/// Returns the status and the definition of a bridge.
async fn show(registry: &Registry, name: &str) -> Result<Value, CommandError> {
    let keys = find(registry, name)?.orders.borrow().plan.definition.without_secrets().to_keys();
    let status =
        registry.statuses(|one| one.supervisor.bridge.name == name).await.pop().ok_or_else(|| unknown(name))?;
    let mut all = json!(status);
    all["definition"] = keys.into();
    Ok(all)
}

/// Creates a bridge, or changes the given keys of a bridge. `null` stands for the default.
fn define(registry: &Registry, name: &str, changes: Map<String, Value>, is_new: bool) -> Result<(), CommandError> {
    let mut state = registry.state.lock();
    let present = state.running.get(name);
    refuse_configured(present.is_some_and(|one| one.is_configured), name)?;
    let present = present.map(|one| one.supervisor.orders().plan.definition.clone());
    if present.is_none() && !is_new {
        return Err(unknown(name));
    } else if present.is_none() && state.running.len() >= BRIDGES_MAX {
        return Err(format!("a broker has {BRIDGES_MAX} bridges at most").into());
    }
    let mut keys = present.as_ref().filter(|_| !is_new).map(BridgeDefinition::to_keys).unwrap_or_default();
    let shown = present.as_ref().map(|present| present.without_secrets().to_keys()).unwrap_or_default();
    for (key, value) in changes {
        if value.is_null() {
            keys.remove(&key);
        } else if is_new || shown.get(&key) != Some(&value) {
            // The output of `getBridge` can be sent back: a hidden secret stays as it is.
            if value.to_string().contains(&format!("{HIDDEN}\"")) {
                return Err(format!(
                    "{key}: {HIDDEN} stands for a hidden secret; give the whole value with its secrets"
                )
                .into());
            }
            let one = Map::from_iter([(key.clone(), value.clone())]);
            serde_json::from_value::<BridgeDefinition>(one.into()).map_err(|error| format!("{key}: {error}"))?;
            keys.insert(key, value);
        }
    }
    let mut definition: BridgeDefinition = serde_json::from_value(keys.into()).map_err(|error| error.to_string())?;
    definition.check(name).map_err(|error| error.to_string())?;
    if let Some(why) = definition.conflict_with_twins().filter(|_| registry.around.broker.has_twins()) {
        return Err(why.into());
    }
    for (key, file) in definition.files_mut() {
        if file.is_relative() {
            return Err(format!("{key}: give the whole path of {} at the broker's machine", file.display()).into());
        } else if key == "password_file" && file.extension().is_none_or(|extension| extension != PASSWORD_EXTENSION) {
            return Err(format!("{key}: in a command, the name of the file ends with .{PASSWORD_EXTENSION}").into());
        }
    }
    if is_new && present.is_some_and(|present| present != definition) {
        return Err(CommandError::exists(format!(
            "the bridge {name:?} exists, with another definition: use `primer bridge update`"
        )));
    }
    Ok(registry.define(&mut state, name, Some(&definition))?)
}

/// Ends the pauses of a bridge. Returns the number of dead letters moved back into the lanes.
async fn retry(bridge: &Bridge, takes_letters: bool) -> usize {
    bridge.orders.send_modify(|orders| orders.retries += 1);
    let lanes = Arc::clone(&bridge.orders.borrow().lanes);
    let mut moved = 0;
    for lane in lanes.iter().filter(|_| takes_letters) {
        if let Some(letters) = bridge.broker.node().find_queue(&format!("$dead/{}", lane.queue.name())) {
            match letters.move_to(Some(&lane.queue), usize::MAX).await {
                Ok(done) => moved += done.moved,
                Err(error) => tracing::warn!("Dead letters of a bridge may not have returned: {error}"),
            }
        }
    }
    moved
}
