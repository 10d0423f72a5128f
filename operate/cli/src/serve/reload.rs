//! Reload on SIGHUP or by command: reads all files again, and applies the changes (docs/design/operation.md#reload).
//!
//! An invalid configuration changes nothing. A valid one has [parts](Part), and each part changes as a whole or stays
//! as it was.

use std::{net::Ipv4Addr, sync::Arc, time::Duration};

#[cfg(feature = "http")]
use anyhow::Context;
use anyhow::bail;
use primer::internal::frontend::{CommandError, Router};
use primer_broker::{
    Broker,
    access::{AccessFiles, Guard},
    admin::console::Actor,
    commands::config::{KeyChange, Reload, Reloaded},
};
use primer_config::{Access, Difference, Flags, Settings};
use primer_login::HookMemory;
use tokio::sync::{mpsc, oneshot};

#[cfg(feature = "http")]
use super::http;
use super::{Services, access, log::Output, options::Process, startup_log};
use crate::{config, systemd};

/// Way back to the caller of the command.
pub(super) type Reply = oneshot::Sender<Result<Reloaded, CommandError>>;

/// Returns the handler of the command, and the requests that it passes on. Reloads run one after another.
pub(super) fn router() -> (Router<mpsc::Sender<Reply>>, mpsc::Receiver<Reply>) {
    let (sender, requests) = mpsc::channel(1);
    (Router::new(move || Some(sender.clone())).on(request_reload), requests)
}

async fn request_reload(requests: mpsc::Sender<Reply>, _: Reload) -> Result<Reloaded, CommandError> {
    let (reply, answer) = oneshot::channel();
    requests.send(reply).await.map_err(|_| CommandError::stopping())?;
    answer.await.map_err(|_| CommandError::stopping())?
}

/// Keys that change together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    /// Listeners and access rules. Either may rely on the other: a listener opens to the network because there are
    /// passwords now.
    Admission,
    /// Limits and policies of the broker, its store and its registry.
    Limits,
    /// Log, HTTP, and the definitions of queues, logs and bridges.
    Rest,
}

impl Part {
    fn of(key: &str) -> Self {
        match key.split_once('.').unwrap_or_default() {
            ("access", "denied_publish" | "reveal_denials")
            | ("node", "memory_limit")
            | ("mqtt" | "sessions" | "storage" | "cluster" | "devices" | "sys", _) => Self::Limits,
            ("listeners" | "access" | "jwt" | "hook", _) => Self::Admission,
            _ => Self::Rest,
        }
    }
}

/// The configurations from which the values in effect come.
pub(super) struct InEffect {
    /// Source of the keys that need a restart.
    started: Arc<Settings>,
    /// Source of the other keys, by [`Part`].
    parts: [Arc<Settings>; 3],
}

impl InEffect {
    pub(super) fn new(started: &Settings) -> Self {
        let started = Arc::new(started.clone());
        Self { parts: std::array::from_fn(|_| Arc::clone(&started)), started }
    }

    /// Notes that a part has the values of `new` now. Returns the changes.
    fn advance(&mut self, part: Part, new: &Arc<Settings>) -> Vec<KeyChange> {
        let changes = self.changes(part, new);
        self.parts[part as usize] = Arc::clone(new);
        changes
    }

    pub(super) fn drain_timeout(&self) -> Duration {
        self.of(Part::Rest).drain_timeout
    }

    fn of(&self, part: Part) -> &Settings {
        &self.parts[part as usize]
    }

    fn changes(&self, part: Part, new: &Settings) -> Vec<KeyChange> {
        let differences = self.of(part).differences(new).into_iter();
        differences.filter(|one| one.is_live && Part::of(&one.name) == part).map(key_change).collect()
    }

    /// Returns all keys with their values in effect.
    #[cfg(feature = "http")]
    fn settings(&self) -> Vec<primer_admin::Setting> {
        let entries = self.of(Part::Admission).effective.entries();
        let settings = entries.map(|(key, entry)| {
            let source = if entry.key.is_live { self.of(Part::of(&key)) } else { &*self.started };
            let entry = source.effective.get(&key).unwrap_or(entry);
            http::setting(key, entry)
        });
        settings.collect()
    }
}

fn key_change(difference: Difference) -> KeyChange {
    KeyChange { key: difference.name, change: difference.says }
}

/// Parts of the running program that a reload changes.
pub(super) struct Running<'b> {
    pub(super) broker: &'b Broker,
    pub(super) guard: &'b Guard,
    pub(super) memory: &'b HookMemory,
    pub(super) services: &'b Services,
    pub(super) log: &'b Output,
    pub(super) process: &'b Process,
    pub(super) flags: &'b Flags,
}

impl Running<'_> {
    /// Reloads, and tells the outcome to the log and to the caller of the command. A signal has no `reply`.
    pub(super) async fn reload(&self, in_effect: &mut InEffect, reply: Option<Reply>) {
        systemd::tell_reloading();
        let mut outcome = tokio::task::block_in_place(|| self.apply(in_effect));
        match &mut outcome {
            Ok(reloaded) => {
                self.tell(reloaded, if reply.is_some() { "reload" } else { "SIGHUP" });
                // The rules log their own result.
                #[cfg(feature = "rules")]
                for (name, why) in &self.services.mapping.reload().await.failed {
                    reloaded.failed.push(format!("{name} is not loaded: {why}"));
                }
            }
            Err(error) => tracing::error!("{error:#}"),
        }
        startup_log::tell_ready(self.broker);
        if let Some(reply) = reply {
            // The caller may have gone; the log has the outcome.
            let _ = reply.send(outcome.map_err(|error| format!("{error:#}").into()));
        }
    }

    /// Reads the configuration and the files that it names, and applies the changes. Blocks on the disk.
    fn apply(&self, in_effect: &mut InEffect) -> anyhow::Result<Reloaded> {
        const WRONG: &str = "the configuration is wrong and stays as it was";
        let new = Arc::new(config::load(self.flags).map_err(|error| anyhow::anyhow!("{WRONG}:\n{error}"))?);
        check_opening(in_effect.of(Part::Admission), &new, self.guard)?;
        #[cfg(feature = "http")]
        let policy =
            self.services.admin.as_ref().map(|_| http::policy(&in_effect.started, &new)).transpose().context(WRONG)?;
        let mut reloaded = Reloaded::default();
        self.log.set(&new.log);
        // The limits come first, so that they hold for the first clients of a new listener.
        if !in_effect.changes(Part::Limits, &new).is_empty() {
            match self.set_limits(&new, &mut reloaded) {
                Ok(()) => reloaded.applied.extend(in_effect.advance(Part::Limits, &new)),
                Err(error) => reloaded.failed.push(format!("the old limits stay in effect: {error:#}")),
            }
        }
        if self.change_admission(in_effect.of(Part::Admission), &new, &mut reloaded) {
            reloaded.applied.extend(in_effect.advance(Part::Admission, &new));
        }
        self.reload_certificates(&mut reloaded);
        self.define(in_effect.of(Part::Rest), &new, &mut reloaded);
        reloaded.applied.extend(in_effect.advance(Part::Rest, &new));
        #[cfg(feature = "http")]
        if let Some((admin, mut policy)) = self.services.admin.as_ref().zip(policy) {
            policy.settings = in_effect.settings();
            admin.set_policy(policy);
        }
        let since_start = in_effect.started.differences(&new).into_iter();
        reloaded.needs_restart = since_start.filter(|one| !one.is_live).map(key_change).collect();
        reloaded.warnings.extend(self.guard.unused_files());
        reloaded.warnings.extend(new.warnings.iter().map(ToString::to_string));
        Ok(reloaded)
    }

    fn set_limits(&self, new: &Settings, reloaded: &mut Reloaded) -> anyhow::Result<()> {
        let sessions = self.broker.set_limits(self.process.options(new)?)?;
        if sessions > 0 {
            reloaded.warnings.push(format!(
                "{sessions} sessions have more messages than the new limits of their queues allow; each keeps its \
                 messages and its former limits until its client has taken enough"
            ));
        }
        if let Some((registry, devices)) = self.services.registry.as_ref().zip(new.devices.as_ref()) {
            registry.set_options(&devices.options);
        }
        Ok(())
    }

    /// Changes the listeners and the access rules. Returns false if both stay as they were.
    fn change_admission(&self, old: &Settings, new: &Settings, reloaded: &mut Reloaded) -> bool {
        let before = self.broker.entrances();
        let listeners = self.process.listeners(old, new);
        let change = match listeners.and_then(|listeners| Ok(self.broker.change_listeners(&listeners)?)) {
            Ok(change) => change,
            Err(error) => {
                reloaded.failed.push(format!("the old listeners and access settings stay in effect: {error:#}"));
                // A user who was taken out of a file must not stay because of a port that is in use.
                self.reload_access(&old.access, reloaded);
                return false;
            }
        };
        if !self.reload_access(&with_leaving_realms(&old.access, &new.access), reloaded) {
            return false;
        }
        change.commit();
        let after = self.broker.entrances();
        for closed in before.iter().filter(|entrance| !after.contains(entrance)) {
            tracing::info!("Listener {} has closed {}", closed.name, closed.place);
        }
        after
            .iter()
            .filter(|entrance| !before.contains(entrance))
            .for_each(|opened| startup_log::tell_entrance(new, self.guard, opened));
        true
    }

    fn reload_access(&self, new: &Access, reloaded: &mut Reloaded) -> bool {
        let options = access::options(new, self.memory);
        let loaded = options.and_then(|options| self.guard.reload_with(options).map_err(anyhow::Error::from));
        if let Err(error) = loaded {
            let what = "cannot reload users and ACLs; the old ones stay in effect, with the old listeners";
            reloaded.failed.push(format!("{what}: {error:#}"));
            return false;
        }
        self.broker.access_changed();
        true
    }

    fn reload_certificates(&self, reloaded: &mut Reloaded) {
        for (listener, outcome) in self.broker.reload_certificates() {
            match outcome {
                Ok(true) => tracing::info!(listener, "serves new certificates"),
                Ok(false) => {}
                Err(error) => reloaded.failed.push(format!(
                    "listener {listener}: the new certificates cannot be used; the old ones stay in use: {error}"
                )),
            }
        }
    }

    /// Applies the definitions of queues, logs and bridges.
    fn define(&self, old: &Settings, new: &Settings, reloaded: &mut Reloaded) {
        let node = self.broker.node();
        for (pattern, definition) in &new.broker.queues {
            if let Err(error) = node.define(pattern, definition.clone()) {
                reloaded.failed.push(format!("cannot change the definition of the queues {pattern}: {error}"));
            }
        }
        for (name, definition) in new.broker.logs.iter().filter(|log| !old.broker.logs.contains(log)) {
            if let Err(error) = node.backend().define_log(name, definition.clone()) {
                reloaded.failed.push(format!("cannot change the definition of the log {name}: {error}"));
            }
        }
        self.services.bridges.reconfigure(new.bridges.clone());
    }

    /// Writes the outcome to the log, and the changed keys to the audit trail.
    fn tell(&self, reloaded: &Reloaded, cause: &str) {
        let mut what = "reload of the configuration".to_owned();
        for KeyChange { key, change } in &reloaded.applied {
            tracing::info!("{key}: {change}");
            what = format!("{what}, {key}");
        }
        let actor = Actor { name: cause.into(), peer: (Ipv4Addr::LOCALHOST, 0).into() };
        self.broker.console().note_change(&actor, &what);
        reloaded.failed.iter().for_each(|error| tracing::error!("{error}"));
        for KeyChange { key, change } in &reloaded.needs_restart {
            tracing::warn!("{key}: {change}; it needs a restart");
        }
        reloaded.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        if reloaded.failed.is_empty() {
            tracing::info!("Reloaded; {}", self.guard.loaded());
        } else {
            tracing::warn!("Reloaded in part: see the errors above");
        }
    }
}

/// Refuses new settings that admit all clients where the old ones have users or rules. A line that is missing by
/// mistake must not open the broker.
fn check_opening(old: &Settings, new: &Settings, guard: &Guard) -> anyhow::Result<()> {
    let stays_closed = new.asks_for_passwords() || guard.requires_login();
    if old.asks_for_passwords() && !stays_closed && !new.says_allow_anonymous() {
        bail!(
            "the configuration names no users any more and would admit all clients; the old one stays in effect. To \
             admit all clients, set access.allow_anonymous = true"
        );
    }
    let stays = |name: &str| new.broker.listeners.iter().any(|listener| listener.name == name);
    for (name, before) in old.access.realms.iter().filter(|(name, _)| stays(name)) {
        match new.access.realms.get(name) {
            None => bail!(
                "the listener {name} has no access settings of its own any more, and that needs a restart; the old \
                 configuration stays in effect"
            ),
            Some(after) if before.has_users() && !after.has_users() => bail!(
                "the listener {name} names no users any more; the old configuration stays in effect. Restart the \
                 broker if that is wanted"
            ),
            Some(_) => {}
        }
    }
    Ok(())
}

/// Returns `new` with the own rules of the listeners that go away, so that these rules bind their clients to the end.
/// Files that are deleted already cannot be read; the broker then reads no more packets of those clients.
fn with_leaving_realms(old: &Access, new: &Access) -> Access {
    let exist = |files: &AccessFiles| {
        let paths = [&files.password_file, &files.acl_file, &files.dynamic_security_file];
        paths.into_iter().flatten().all(|path| path.is_file())
    };
    let mut access = new.clone();
    for (name, files) in old.realms.iter().filter(|(_, files)| exist(files)) {
        access.realms.entry(name.clone()).or_insert_with(|| files.clone());
    }
    access
}
