//! Reloading on SIGHUP or by command: rereads all files and applies the changes (docs/design/operation.md#reload).
//!
//! An invalid configuration changes nothing. A valid one is applied in [parts](SettingsGroup), each of which is applied
//! either completely or not at all.

use std::{sync::Arc, time::Duration};

use anyhow::bail;
use primer::frontend::{
    command::{CommandError, CommandRouter},
    definitions::DefinitionKind,
};
use primer_broker::{
    Broker,
    access::{AccessFiles, AccessGuard},
    commands::config::{KeyChange, Reload, Reloaded},
};
use primer_config::{AccessSettings, Flags, SettingChange, Settings};
use primer_diagnostic::{Diagnostic, with_inline_hint};
use primer_login::LoginCache;
use tokio::sync::{mpsc, oneshot};

#[cfg(feature = "http")]
use super::http;
use super::{RunningServices, access, log::LogOutput, options::ProcessResources, startup_log};
use crate::{
    config, report,
    site::plan::{self, ApplyTrigger, SitePlan},
    systemd,
};

/// The channel for replying to the command's caller.
pub(super) type ReloadReplySender = oneshot::Sender<Result<Reloaded, CommandError>>;

/// Returns the command handler and a receiver for the requests it forwards. Reloads run one at a time.
pub(super) fn router() -> (CommandRouter<mpsc::Sender<ReloadReplySender>>, mpsc::Receiver<ReloadReplySender>) {
    let (sender, requests) = mpsc::channel(1);
    (CommandRouter::new(move || Some(sender.clone())).on(request_reload), requests)
}

async fn request_reload(requests: mpsc::Sender<ReloadReplySender>, _: Reload) -> Result<Reloaded, CommandError> {
    let (reply, answer) = oneshot::channel();
    requests.send(reply).await.map_err(|_| CommandError::stopping())?;
    answer.await.map_err(|_| CommandError::stopping())?
}

/// A group of keys that are applied together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SettingsGroup {
    /// Listeners and access rules. Each may depend on the other: for example, a listener may be exposed to the network
    /// only because passwords are now required.
    Admission,
    /// Limits and policies for the broker, the store and the registry.
    Limits,
    /// Logging and HTTP.
    Rest,
}

impl SettingsGroup {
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

/// The configurations that the current values come from.
pub(super) struct ActiveSettings {
    /// The source of the keys that require a restart.
    started: Arc<Settings>,
    /// The source of all other keys, indexed by [`SettingsGroup`].
    parts: [Arc<Settings>; 3],
}

impl ActiveSettings {
    pub(super) fn new(started: &Settings) -> Self {
        let started = Arc::new(started.clone());
        Self { parts: std::array::from_fn(|_| Arc::clone(&started)), started }
    }

    /// Records that `part` now uses the values from `new`, and returns the changes.
    fn advance(&mut self, part: SettingsGroup, new: &Arc<Settings>) -> Vec<KeyChange> {
        let changes = self.changes(part, new);
        self.parts[part as usize] = Arc::clone(new);
        changes
    }

    pub(super) fn drain_timeout(&self) -> Duration {
        self.of(SettingsGroup::Rest).drain_timeout
    }

    fn of(&self, part: SettingsGroup) -> &Settings {
        &self.parts[part as usize]
    }

    fn changes(&self, part: SettingsGroup, new: &Settings) -> Vec<KeyChange> {
        let differences = self.of(part).differences(new).into_iter();
        differences.filter(|diff| diff.is_live && SettingsGroup::of(&diff.name) == part).map(key_change).collect()
    }

    /// Returns all keys with their effective values.
    #[cfg(feature = "http")]
    fn settings(&self) -> Vec<primer_http::Setting> {
        let entries = self.of(SettingsGroup::Admission).effective.entries();
        let settings = entries.map(|(key, entry)| {
            let source = if entry.key.is_live { self.of(SettingsGroup::of(&key)) } else { &*self.started };
            let entry = source.effective.get(&key).unwrap_or(entry);
            http::setting(key, entry)
        });
        settings.collect()
    }
}

/// Returns an entry for [`Reloaded::failed`], which has no separate field for hints.
fn failure(what: &str, error: impl Into<anyhow::Error>) -> String {
    with_inline_hint(&report::diagnose(&error.into()).context(what))
}

fn key_change(difference: SettingChange) -> KeyChange {
    KeyChange { key: difference.name, change: difference.description }
}

/// The components of the running broker that a reload updates.
pub(super) struct ReloadContext<'b> {
    pub(super) broker: &'b Broker,
    pub(super) guard: &'b AccessGuard,
    pub(super) memory: &'b LoginCache,
    pub(super) services: &'b RunningServices,
    pub(super) log: &'b LogOutput,
    pub(super) process: &'b ProcessResources,
    pub(super) flags: &'b Flags,
}

impl ReloadContext<'_> {
    /// Reloads the configuration and reports the outcome to the log and the caller. `reply` is `None` for a signal.
    pub(super) async fn reload(&self, in_effect: &mut ActiveSettings, cause: &str, reply: Option<ReloadReplySender>) {
        systemd::notify_reloading();
        let guard = self.services.site.lock.lock().await;
        let outcome = tokio::task::block_in_place(|| self.apply(in_effect));
        drop(guard);
        let mut outcome = match outcome {
            Ok((mut reloaded, plan)) => {
                reloaded.warnings.extend(plan.flush().await.err().map(|error| with_inline_hint(&error.into())));
                Ok(reloaded)
            }
            Err(error) => Err(error),
        };
        match &mut outcome {
            Ok(reloaded) => {
                self.log_outcome(reloaded, cause);
                // The rules log their own result.
                #[cfg(feature = "rules")]
                for (name, why) in &self.services.mapping.reload().await.failed {
                    reloaded.failed.push(format!("failed to load {name}: {why}"));
                }
            }
            Err(error) => {
                let Diagnostic { message, hint } = report::diagnose(error);
                tracing::error!(error = %message, hint, "failed to reload configuration; keeping current settings");
            }
        }
        startup_log::notify_ready(self.broker);
        if let Some(reply) = reply {
            // The caller may be gone, but the outcome has already been logged.
            let explain = |error| report::diagnose(&error).context("configuration not reloaded").into();
            let _ = reply.send(outcome.map_err(explain));
        }
    }

    /// Reads the configuration and the files it refers to, and applies the changes. Blocks on disk I/O.
    fn apply(&self, in_effect: &mut ActiveSettings) -> anyhow::Result<(Reloaded, SitePlan)> {
        let new = Arc::new(config::load(self.flags)?);
        reject_accidental_open_access(in_effect.of(SettingsGroup::Admission), &new, self.guard)?;
        #[cfg(feature = "http")]
        let policy = self.services.admin.as_ref().map(|_| http::policy(&in_effect.started, &new)).transpose()?;
        let plan = SitePlan::for_configuration(
            &self.broker.node(),
            &self.services.site.catalogs,
            &new.effective.definitions,
            ApplyTrigger::Reload,
        )?;
        tokio::runtime::Handle::current().block_on(plan.check_cluster()).map_err(Diagnostic::from)?;
        // Definitions come first, because a new listener may rely on new users.
        plan.commit()?;
        let applied =
            plan.report.changes.iter().map(|it| KeyChange { key: it.key.to_string(), change: plan::summarize(it) });
        let mut reloaded =
            Reloaded { applied: applied.collect(), warnings: plan.report.warnings.clone(), ..Reloaded::default() };
        self.log.set(&new.log);
        // Apply the limits first, so that they cover the first clients of a new listener.
        if !in_effect.changes(SettingsGroup::Limits, &new).is_empty() {
            match self.set_limits(&new, &mut reloaded) {
                Ok(()) => reloaded.applied.extend(in_effect.advance(SettingsGroup::Limits, &new)),
                Err(error) => {
                    reloaded.failed.push(failure("failed to apply new limits; keeping current limits", error));
                }
            }
        }
        if self.update_listeners_and_access(in_effect.of(SettingsGroup::Admission), &new, &mut reloaded) {
            reloaded.applied.extend(in_effect.advance(SettingsGroup::Admission, &new));
        }
        self.reload_certificates(&mut reloaded);
        reloaded.applied.extend(in_effect.advance(SettingsGroup::Rest, &new));
        #[cfg(feature = "http")]
        if let Some((admin, mut policy)) = self.services.admin.as_ref().zip(policy) {
            policy.settings = in_effect.settings();
            admin.set_policy(policy);
        }
        let since_start = in_effect.started.differences(&new).into_iter();
        reloaded.needs_restart = since_start.filter(|diff| !diff.is_live).map(key_change).collect();
        reloaded.warnings.extend(self.guard.unused_files());
        reloaded.warnings.extend(new.warnings.iter().map(|warning| with_inline_hint(&warning.into())));
        Ok((reloaded, plan))
    }

    fn set_limits(&self, new: &Settings, reloaded: &mut Reloaded) -> anyhow::Result<()> {
        let sessions = self.broker.set_limits(self.process.options(new)?)?;
        if sessions > 0 {
            reloaded.warnings.push(format!(
                "the new queue limits are exceeded by {}; a session keeps its messages and previous limits until its \
                 backlog drains",
                crate::units::count_of(sessions, "session")
            ));
        }
        if let Some((registry, devices)) = self.services.registry.as_ref().zip(new.devices.as_ref()) {
            registry.set_options(&devices.options);
        }
        Ok(())
    }

    /// Updates the listeners and access rules. Returns false if the new ones could not be applied.
    fn update_listeners_and_access(&self, old: &Settings, new: &Settings, reloaded: &mut Reloaded) -> bool {
        let before = self.broker.entrances();
        let listeners = self.process.listeners(old, new);
        let change = match listeners.and_then(|listeners| Ok(self.broker.change_listeners(&listeners)?)) {
            Ok(change) => change,
            Err(error) => {
                reloaded
                    .failed
                    .push(failure("failed to update listeners; keeping current listeners and access settings", error));
                // Reload the files anyway: a user who was removed must not keep access just because a port is in use.
                self.reload_access(&old.access, reloaded);
                return false;
            }
        };
        if !self.reload_access(&with_removed_listener_realms(&old.access, &new.access), reloaded) {
            return false;
        }
        change.commit();
        let after = self.broker.entrances();
        for closed in before.iter().filter(|endpoint| !after.contains(endpoint)) {
            tracing::info!(listener = %closed.name, address = %closed.place, "closed listener");
        }
        after
            .iter()
            .filter(|endpoint| !before.contains(endpoint))
            .for_each(|opened| startup_log::log_listener(new, self.guard, opened));
        true
    }

    fn reload_access(&self, new: &AccessSettings, reloaded: &mut Reloaded) -> bool {
        let options = access::options(new, self.memory);
        let loaded = options.and_then(|options| self.guard.reload_with(options).map_err(anyhow::Error::from));
        if let Err(error) = loaded {
            let what = "failed to reload users and ACLs; keeping current users, ACLs and listeners";
            reloaded.failed.push(failure(what, error));
            return false;
        }
        self.broker.access_changed();
        true
    }

    fn reload_certificates(&self, reloaded: &mut Reloaded) {
        for (listener, outcome) in self.broker.reload_certificates() {
            match outcome {
                Ok(true) => tracing::info!(listener, "reloaded TLS certificates"),
                Ok(false) => {}
                Err(error) => reloaded.failed.push(failure(
                    &format!("failed to reload certificates of listener {listener:?}; keeping current certificates"),
                    error,
                )),
            }
        }
    }

    /// Logs the outcome and records the changed keys in the audit log.
    fn log_outcome(&self, reloaded: &Reloaded, cause: &str) {
        let mut what = format!("configuration reload ({cause})");
        for KeyChange { key, change } in &reloaded.applied {
            tracing::info!(setting = %key, %change, "applied new setting");
            what = format!("{what}, {key}");
        }
        self.broker.console().note_reload(&what);
        reloaded.failed.iter().for_each(|error| tracing::error!(%error, "failed to apply part of the configuration"));
        for KeyChange { key, change } in &reloaded.needs_restart {
            tracing::warn!(setting = %key, %change, "new setting requires a restart");
        }
        reloaded.warnings.iter().for_each(|warning| tracing::warn!(%warning, "configuration warning"));
        if reloaded.failed.is_empty() {
            tracing::info!(access = self.guard.loaded().to_string(), "reloaded configuration");
        } else {
            tracing::warn!("reloaded configuration with errors; some changes were not applied");
        }
    }
}

/// Rejects new settings that would admit all clients where the old ones had users or rules. An accidentally deleted
/// line must not leave the broker open.
fn reject_accidental_open_access(old: &Settings, new: &Settings, guard: &AccessGuard) -> anyhow::Result<()> {
    let login = new.effective.definitions.get(&DefinitionKind::Requirement.key("login"));
    let stays_closed = new.has_authentication() || login.map_or(guard.requires_login(), |login| login.value == true);
    if old.has_authentication() && !stays_closed && !new.sets_allow_anonymous() {
        bail!(
            Diagnostic::new("new configuration has no users and would allow anonymous access")
                .with_hint("if this is intended, set `access.allow_anonymous = true`")
        );
    }
    let stays = |name: &str| new.broker.listeners.iter().any(|listener| listener.name == name);
    for (name, before) in old.access.realms.iter().filter(|(name, _)| stays(name)) {
        match new.access.realms.get(name) {
            None => bail!("removing the separate access settings of listener {name:?} requires a restart"),
            Some(after) if before.has_users() && !after.has_users() => bail!(
                Diagnostic::new(format!("new configuration has no users for listener {name:?}"))
                    .with_hint("if this is intended, restart the broker")
            ),
            Some(_) => {}
        }
    }
    Ok(())
}

/// Returns `new` plus the per-listener rules of listeners that are being removed, so those rules apply until their
/// clients are gone. Files that have already been deleted cannot be read; in that case the broker stops reading packets
/// from those clients.
fn with_removed_listener_realms(old: &AccessSettings, new: &AccessSettings) -> AccessSettings {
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
