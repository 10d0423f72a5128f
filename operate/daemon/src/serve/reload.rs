//! Reload on SIGHUP: reads all files again and applies the changes that a running broker supports. An invalid file
//! leaves its settings unchanged.

use std::net::Ipv4Addr;

use primer_admin::Admin;
use primer_bridge::Bridges;
use primer_broker::{Broker, access::Guard, console::Actor};
use primer_config::{Difference, Flags, Settings};
use primer_login::HookMemory;

use super::{access, log::Output};
use crate::config;

/// Parts of the running program that a reload changes.
pub(super) struct Running<'b> {
    pub(super) broker: &'b Broker,
    pub(super) guard: &'b Guard,
    pub(super) memory: &'b HookMemory,
    pub(super) bridges: &'b Bridges,
    pub(super) log: &'b Output,
    pub(super) admin: Option<&'b Admin>,
    /// Settings at the start of the program.
    pub(super) started: &'b Settings,
}

/// Returns the reason for refusing new settings that admit all clients where the old ones have users. A line that is
/// missing by mistake must not open the broker.
fn opening(old: &Settings, new: &Settings) -> Option<String> {
    if old.asks_for_passwords() && !new.asks_for_passwords() && !new.says_allow_anonymous() {
        let why = "the configuration names no users any more and would admit all clients; the old one stays in effect. \
                   To admit all clients, set access.allow_anonymous = true";
        return Some(why.to_owned());
    }
    // A connected client knows only whether its listener had files of its own when the client came.
    if !old.access.realms.keys().eq(new.access.realms.keys()) {
        let why = "other listeners have access settings of their own than before, and that needs a restart; the old \
                   configuration stays in effect";
        return Some(why.to_owned());
    }
    let mut realms = old.access.realms.iter().zip(new.access.realms.values());
    let ((name, _), _) = realms.find(|((_, before), after)| before.has_users() && !after.has_users())?;
    Some(format!(
        "the listener {name} names no users any more; the old configuration stays in effect. Restart the broker if \
         that is wanted"
    ))
}

impl Running<'_> {
    /// Reads the configuration and the files that it names, and applies the changes. Returns true if the configuration
    /// is valid. Blocks on the disk.
    pub(super) fn reload(&self, settings: &mut Settings, flags: &Flags) -> bool {
        let new = match config::load(flags) {
            Ok(new) => new,
            Err(error) => {
                tracing::error!("the configuration is wrong and stays as it was:\n{error}");
                return false;
            }
        };
        if let Some(why) = opening(settings, &new) {
            tracing::error!("{why}");
            return false;
        }
        if let Some(admin) = self.admin {
            match super::http::policy(self.started, &new) {
                Ok(policy) => admin.set_policy(policy),
                Err(error) => {
                    tracing::error!("the configuration is wrong and stays as it was: {error:#}");
                    return false;
                }
            }
        }
        for (pattern, definition) in &new.broker.queues {
            if let Err(error) = self.broker.node().define(pattern, definition.clone()) {
                tracing::error!(%error, "cannot change the definition of the queues {pattern}");
            }
        }
        for (name, definition) in new.broker.logs.iter().filter(|log| !settings.broker.logs.contains(log)) {
            if let Err(error) = self.broker.node().backend().define_log(name, definition.clone()) {
                tracing::error!(%error, "cannot change the definition of the log {name}");
            }
        }
        self.bridges.reconfigure(new.bridges.clone());
        self.log.set(&new.log);
        let has_access = self.reload_access(&new);
        let is_whole = self.reload_certificates() && has_access;
        // Only applied changes are logged. A change that needs a restart is logged at each reload until then.
        let is_of_access = |name: &str| ["access.", "jwt.", "hook."].iter().any(|table| name.starts_with(table));
        let is_taken = |difference: &&Difference| difference.is_live && (has_access || !is_of_access(&difference.name));
        let mut change = "reload of the configuration".to_owned();
        for difference in settings.differences(&new).iter().filter(is_taken) {
            tracing::info!("{}: {}", difference.name, difference.says);
            change = format!("{change}, {}", difference.name);
        }
        let signal = Actor { name: "SIGHUP".into(), peer: (Ipv4Addr::LOCALHOST, 0).into() };
        self.broker.console().note_change(&signal, &change);
        for difference in self.started.differences(&new).iter().filter(|difference| !difference.is_live) {
            tracing::warn!("{}: {}; it needs a restart", difference.name, difference.says);
        }
        for warning in &new.warnings {
            tracing::warn!("{warning}");
        }
        if is_whole {
            tracing::info!("Reloaded; {}", self.guard.loaded());
        } else {
            tracing::warn!("Reloaded in part: see the errors above");
        }
        if has_access {
            *settings = new; // otherwise the next reload compares these changes again
        }
        true
    }

    fn reload_access(&self, new: &Settings) -> bool {
        let options = access::options(&new.access, self.memory);
        let loaded = options.and_then(|options| self.guard.reload_with(options).map_err(anyhow::Error::from));
        match loaded {
            Ok(_) => {
                self.broker.access_changed();
                true
            }
            Err(error) => {
                tracing::error!("cannot reload users and ACLs; the old ones stay in effect: {error:#}");
                false
            }
        }
    }

    fn reload_certificates(&self) -> bool {
        let mut is_whole = true;
        for (listener, outcome) in self.broker.reload_certificates() {
            match outcome {
                Ok(true) => tracing::info!(listener, "serves new certificates"),
                Ok(false) => {}
                Err(error) => {
                    is_whole = false;
                    tracing::error!(listener, "the new certificates cannot be used; the old ones stay in use: {error}");
                }
            }
        }
        is_whole
    }
}
