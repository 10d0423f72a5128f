//! Control commands for rules; see [`primer::face::Commands`]. Over MQTT, their topic is `$CONTROL/rules/v1`.
//!
//! ```text
//! listRules       {}                                  lists rules, scripts, tables and errors
//! getScript       name, version?                      returns the text of a script
//! applyScript     name, text, check?                  activates a new version, or only checks the text
//! dryRun          name, text, last?, messages?        compares a text with the active version, on the last messages
//! rollbackScript  name, version?                      activates an older version: the previous version by default
//! removeScript    name                                removes a script and its rules
//! reload          {}                                  reads the directory now
//! stats           rule?                               returns counters
//! listResting     {}                                  lists the resting rules
//! history         rule, last?                         returns the last messages of a rule, for a dry run
//! trace           rule?, topic?, calls?, seconds?     returns the next calls, step by step
//! getState        rule                                returns the state of a rule
//! resetState      rule                                clears the state of a rule
//! ```

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use primer::face::{Carrying, CommandError, Commands, Fields};
use primer_core::{address::queue_topic, topic};
use serde_json::{Map, Value, json};

use super::{
    Shared,
    active::{Candidate, Switched, UNKEPT, Wish},
    difference::Trial,
    folder, history,
    library::From,
    member::Member,
    reload,
    trace::Wanted,
    view,
};
use crate::{edges::Destination, record, state};

/// Maximum number of calls in one trace.
const CALLS_MAX: usize = 100;
/// Maximum duration of a trace in seconds.
const SECONDS_MAX: u64 = 300;
/// Bytes reserved in a response for everything except its largest part.
const SPARE: usize = 4_096;

/// Handler of the commands.
#[derive(Debug)]
pub(crate) struct Taker(pub(crate) Weak<Shared>);

impl Commands for Taker {
    fn unaudited(&self) -> &'static [&'static str] {
        &["listRules", "getScript", "stats", "history", "dryRun", "listResting", "trace", "getState"]
    }

    fn carry_out<'c>(&'c self, command: &'c str, fields: Fields, room: usize) -> Carrying<'c> {
        Box::pin(async move {
            let shared =
                self.0.upgrade().ok_or_else(|| CommandError::unavailable("the rules of this node have ended"))?;
            carry_out(&shared, command, fields, room).await
        })
    }
}

#[expect(clippy::too_many_lines, reason = "a table with one short arm for each command")]
async fn carry_out(
    shared: &Arc<Shared>,
    command: &str,
    mut fields: Fields,
    room: usize,
) -> Result<Value, CommandError> {
    match command {
        "listRules" => {
            fields.finish()?;
            beside(shared, |shared| list(shared)).await
        }
        "getScript" => {
            let name = folder::name(&fields.text("name")?)?;
            let version = version(&mut fields)?;
            fields.finish()?;
            beside(shared, move |shared| script(shared, &name, version)).await?
        }
        "applyScript" => {
            let name = fields.text("name")?;
            let text = fields.text("text")?;
            let is_check = fields.flag("check")?;
            fields.finish()?;
            apply(shared, &name, &text, is_check).await
        }
        "rollbackScript" => {
            let name = folder::name(&fields.text("name")?)?;
            let version = version(&mut fields)?;
            fields.finish()?;
            rollback(shared, name, version).await
        }
        "removeScript" => {
            let name = folder::name(&fields.text("name")?)?;
            fields.finish()?;
            remove(shared, name).await
        }
        "reload" => {
            fields.finish()?;
            reload_now(shared).await
        }
        "stats" => {
            let rule = fields.text_if_any("rule")?;
            fields.finish()?;
            stats(shared, rule.as_deref())
        }
        "history" => {
            let rule = fields.text("rule")?;
            let last = fields.count("last", 100, history::MESSAGES_MAX)?;
            fields.finish()?;
            history_of(&*shared.member(&rule)?, last, room)
        }
        "dryRun" => {
            let trial = Trial::read(fields)?;
            Ok(beside(shared, move |shared| trial.run(shared)).await??)
        }
        "listResting" => {
            fields.finish()?;
            let members = shared.members();
            let now_ms = shared.node.backend().clock().now_ms();
            let resting: Vec<_> = members.iter().filter(|one| one.breaker.is_on(now_ms)).map(|one| &*one.id).collect();
            Ok(json!({"rules": resting}))
        }
        "trace" => trace(shared, fields, room).await,
        "getState" => {
            let rule = fields.text("rule")?;
            fields.finish()?;
            remembered(&*shared.member(&rule)?, room)
        }
        "resetState" => {
            let rule = fields.text("rule")?;
            fields.finish()?;
            forget(shared, &rule).await
        }
        other => Err(format!(
            "there is no command {other:?} about rules; there are listRules, getScript, applyScript, rollbackScript, \
             removeScript, dryRun, listResting, reload, stats, history, trace, getState and \
             resetState"
        )
        .into()),
    }
}

fn version(fields: &mut Fields) -> Result<Option<u32>, String> {
    let given = fields.number_if_any("version", &(1..=u64::from(u32::MAX)))?;
    Ok(given.and_then(|given| u32::try_from(given).ok()))
}

/// Waits until all changes so far are durable.
async fn durable(shared: &Shared) -> Result<(), CommandError> {
    match shared.node.sync().await {
        true => Ok(()),
        false => Err(CommandError::not_stored()),
    }
}

/// Runs blocking work, such as compiling scripts, on a thread where it delays no other task.
async fn beside<R: Send + 'static>(
    shared: &Arc<Shared>,
    act: impl FnOnce(&Arc<Shared>) -> R + Send + 'static,
) -> Result<R, CommandError> {
    let its = Arc::clone(shared);
    let done = primer::system::spawn_blocking(move || act(&its)).await;
    done.map_err(|_| "it ended in a panic".into())
}

/// Activates a single candidate and waits until the change is durable.
async fn switch(shared: &Arc<Shared>, one: Candidate) -> Result<Switched, CommandError> {
    let switched = beside(shared, move |shared| shared.active.lock().switch(shared, vec![one])).await?;
    if let Some((_, why)) = switched.failed.first() {
        return Err(why.clone().into());
    }
    if let Some(why) = &switched.unkept {
        return Err(CommandError::unavailable(format!("{UNKEPT}: {why}")));
    }
    durable(shared).await?;
    Ok(switched)
}

/// Activates a text as the next version of a script. With `is_check`, the text is only checked.
pub(crate) async fn apply(shared: &Arc<Shared>, name: &str, text: &str, is_check: bool) -> Result<Value, CommandError> {
    let name = folder::name(name)?;
    let one = Candidate { name: name.clone(), wish: Wish::Text(text.to_owned(), From::Applied) };
    if is_check {
        let checked = beside(shared, move |shared| shared.active.lock().check(shared, &[one])).await?;
        let ruleset = checked.map_err(|errors| errors.to_string())?;
        return Ok(applied(&name, None, &ruleset));
    }
    let switched = switch(shared, one).await?;
    let version = switched.loaded.first().map(|(_, version)| *version);
    let ruleset = beside(shared, |shared| Arc::clone(&shared.active.lock().ruleset)).await?;
    Ok(applied(&name, version, &ruleset))
}

fn applied(name: &str, version: Option<u32>, ruleset: &crate::Ruleset) -> Value {
    let rules = ruleset.rules().iter().filter(|rule| rule.file() == name).map(|rule| rule.id());
    let warnings = ruleset.warnings().iter().filter(|warning| warning.file == name).map(ToString::to_string);
    json!({"version": version, "rules": rules.collect::<Vec<&str>>(), "warnings": warnings.collect::<Vec<String>>()})
}

fn unknown(name: &str) -> CommandError {
    CommandError::not_found(format!("there is no script {name:?}: `primer rules ls` shows those that there are"))
}

fn script(shared: &Shared, name: &str, version: Option<u32>) -> Result<Value, CommandError> {
    let active = shared.active.lock();
    let (current, before) = active.library.standing(name).ok_or_else(|| unknown(name))?;
    let Some(number) = version.or(current).or(before) else { return Err(unknown(name)) };
    let text = active.library.text(name, number);
    let text = text.ok_or_else(|| format!("the script {name:?} has no version {number}, or not any more"))?;
    Ok(json!({"name": name, "version": number, "text": text}))
}

/// Returns the given version, or by default the version before the active version.
fn older(shared: &Shared, name: &str, version: Option<u32>) -> Result<(u32, String), CommandError> {
    let active = shared.active.lock();
    let (_, before) = active.library.standing(name).ok_or_else(|| unknown(name))?;
    let number = version.or(before);
    let number = number.ok_or_else(|| format!("the script {name:?} has no version before the one that acts"))?;
    let text = active.library.text(name, number);
    Ok((number, text.ok_or_else(|| format!("the script {name:?} has no version {number}, or not any more"))?))
}

async fn rollback(shared: &Arc<Shared>, name: String, version: Option<u32>) -> Result<Value, CommandError> {
    let wanted = name.clone();
    let found = beside(shared, move |shared| older(shared, &wanted, version)).await?;
    let (number, text) = found?;
    switch(shared, Candidate { name, wish: Wish::Version(number, text) }).await?;
    Ok(json!({"version": number}))
}

async fn remove(shared: &Arc<Shared>, name: String) -> Result<Value, CommandError> {
    let wanted = name.clone();
    let standing = beside(shared, move |shared| shared.active.lock().library.standing(&wanted)).await?;
    if standing.and_then(|(active, _)| active).is_none() {
        return Err(unknown(&name));
    }
    switch(shared, Candidate { name, wish: Wish::Gone }).await?;
    Ok(json!({}))
}

async fn reload_now(shared: &Arc<Shared>) -> Result<Value, CommandError> {
    if shared.folder.lock().is_none() {
        return Err("the node has no directory of rules: start it with --rules DIR, or apply scripts".into());
    }
    let reloaded = reload::beside(shared).await;
    reload::tell(&reloaded);
    durable(shared).await?;
    let failed: Vec<Value> =
        reloaded.failed.iter().map(|(name, error)| json!({"name": name, "error": error})).collect();
    Ok(json!({"loaded": reloaded.loaded, "removed": reloaded.removed, "failed": failed}))
}

fn list(shared: &Shared) -> Value {
    let active = shared.active.lock();
    let rules = shared.members().iter().map(|member| Value::Object(shown(shared, member))).collect::<Vec<Value>>();
    let warnings: Vec<String> = active.ruleset.warnings().iter().map(ToString::to_string).collect();
    let directory = shared.folder.lock().as_ref().map(|folder| folder.directory().display().to_string());
    let wrong = shared.table_errors.lock().clone();
    let table_errors: Vec<String> = wrong.iter().map(|(file, why)| format!("{file}: {why}")).collect();
    json!({
        "rules": rules,
        "scripts": active.library.view(),
        "tables": shared.lookups.names(),
        "table_errors": table_errors,
        "warnings": warnings,
        "directory": directory,
    })
}

/// Returns a rule with its figures.
fn shown(shared: &Shared, member: &Member) -> Map<String, Value> {
    let mut all = view::rule(&member.rule());
    all.extend(figures(shared, member));
    let current = Arc::clone(&shared.guards.current.read());
    let targets = current.ruleset.destinations.get(&*member.id).into_iter().flatten().map(|one| match one {
        Destination::Topic(topic) => topic.clone(),
        Destination::Queue(queue) => queue_topic(queue),
    });
    all.insert("targets".to_owned(), targets.collect());
    all
}

fn figures(shared: &Shared, member: &Member) -> Map<String, Value> {
    let place = super::rule_queue::RuleQueue::of(&member.rule());
    let waiting = place.and_then(|place| {
        let info = shared.node.find_queue(&place.queue)?.info();
        let group = info.groups.into_iter().find(|group| group.name == place.group)?;
        Some(group.figures.pending)
    });
    Map::from_iter([
        ("waiting".to_owned(), json!(waiting)),
        ("is_resting".to_owned(), json!(member.breaker.is_on(shared.node.backend().clock().now_ms()))),
        ("stats".to_owned(), member.stats.view()),
        ("last_failure".to_owned(), json!(*member.last_failure.lock())),
    ])
}

fn stats(shared: &Shared, rule: Option<&str>) -> Result<Value, CommandError> {
    let members = match rule {
        Some(rule) => vec![shared.member(rule)?],
        None => shared.members(),
    };
    let all = members.iter().map(|member| (member.id.to_string(), Value::Object(figures(shared, member))));
    Ok(json!({"rules": all.collect::<Map<String, Value>>()}))
}

/// Returns the last messages of a rule, as many as fit into `room` bytes.
fn history_of(member: &Member, last: usize, room: usize) -> Result<Value, CommandError> {
    let messages = member.history.lock().last(last);
    let mut shown = Vec::new();
    let mut bytes = SPARE;
    for message in messages.iter().rev() {
        let one = record::to_json(message);
        bytes += one.to_string().len();
        if bytes > room && !shown.is_empty() {
            break;
        }
        shown.push(one);
    }
    shown.reverse();
    Ok(json!({"messages": shown}))
}

async fn trace(shared: &Arc<Shared>, mut fields: Fields, room: usize) -> Result<Value, CommandError> {
    let rule = fields.text_if_any("rule")?;
    let filter = fields.text_if_any("topic")?;
    let calls_max = fields.count("calls", 10, CALLS_MAX)?;
    let seconds = fields.number_if_any("seconds", &(1..=SECONDS_MAX))?.unwrap_or(30);
    fields.finish()?;
    if let Some(rule) = &rule {
        shared.member(rule)?;
    }
    if let Some(filter) = &filter {
        topic::check_filter(filter).map_err(|error| format!("`topic` is to be a topic filter: {filter:?} {error}"))?;
    }
    let wanted = Wanted { rule, topic: filter, calls_max, bytes_max: room.saturating_sub(SPARE) };
    let calls = shared.tracers.watch(wanted, Duration::from_secs(seconds)).await?;
    Ok(json!({"calls": calls}))
}

fn remembered(member: &Member, room: usize) -> Result<Value, CommandError> {
    let all = member.entries();
    let size: usize = all.iter().map(|(key, value)| key.len() + value.len()).sum();
    let mut entries = Map::new();
    let mut bytes = SPARE;
    let mut left_out = 0_usize;
    for (key, value) in &all {
        let shown = state::shown(key, value);
        bytes += key.len() + shown.to_string().len();
        if bytes > room {
            left_out += 1;
        } else {
            entries.insert(key.to_owned(), shown);
        }
    }
    Ok(json!({"entries": entries, "left_out": left_out, "bytes": size}))
}

async fn forget(shared: &Arc<Shared>, rule: &str) -> Result<Value, CommandError> {
    let member = shared.member(rule)?;
    let entries = beside(shared, move |_| member.forget()).await?;
    durable(shared).await?;
    Ok(json!({"entries": entries}))
}
