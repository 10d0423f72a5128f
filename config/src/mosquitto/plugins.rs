//! Plugins in a mosquitto.conf: which listeners use them, and how the known ones are converted.

use std::path::Path;

use primer_diagnostic::Diagnostic;

use super::{
    access::ListenerSecurity,
    options,
    reader::OptionLine,
    report::{Advice, ImportReport},
    writer::ConfigWriter,
};
use crate::{Machine, problem::hinted, values::quoted};

const REPLACE_PLUGIN: &str =
    "configure a `password_file` and an `acl_file`, or a [hook], then remove `enabled = false`";
const UNKNOWN: Advice =
    Advice("listeners disabled: Primer cannot load this plugin, which may restrict access", REPLACE_PLUGIN);
const ASKS_TOPICS: Advice = Advice(
    "listeners disabled: Primer uses the HTTP service for authentication only, so clients could access all topics",
    "add an `acl_file`, then remove `enabled = false`",
);

/// A plugin and its options.
#[derive(Debug)]
pub(super) struct Plugin<'l> {
    line: &'l OptionLine,
    options: Vec<&'l OptionLine>,
    /// Indexes of the listeners that use the plugin; `None` for all listeners.
    users: Option<Vec<usize>>,
}

/// Returns the plugins. With `per_listener`, a `plugin` line belongs to the listener before it.
pub(super) fn read<'l>(lines: &'l [OptionLine], per_listener: bool, report: &mut ImportReport) -> Vec<Plugin<'l>> {
    let mut plugins = Vec::<Plugin<'_>>::new();
    let mut listener = 0;
    for line in lines {
        let mut add = |users| plugins.push(Plugin { line, options: Vec::new(), users });
        match line.word.as_str() {
            "listener" => listener += 1,
            "plugin" | "auth_plugin" => add(per_listener.then(|| vec![listener])),
            "global_plugin" => add(None),
            "plugin_load" => add(Some(Vec::new())),
            "plugin_use" => match plugins.iter_mut().find(|plugin| plugin.name() == Some(&line.value)) {
                Some(plugin) => plugin.users.get_or_insert_default().push(listener),
                None => report.fault(&line.origin, line.key(), "no earlier `plugin_load` line defines this plugin"),
            },
            word if options::plugin_option_name(word).is_some() => {
                plugins.last_mut().into_iter().for_each(|plugin| plugin.options.push(line));
            }
            _ => {}
        }
    }
    plugins
}

impl Plugin<'_> {
    pub(super) fn is_used_by(&self, listener: usize) -> bool {
        self.users.as_ref().is_none_or(|users| users.contains(&listener))
    }

    /// Applies the plugin's effect to a listener's settings.
    pub(super) fn apply(
        &self,
        security: &mut ListenerSecurity,
        machine: &dyn Machine,
        written: &mut ConfigWriter,
        report: &mut ImportReport,
    ) {
        let mut take = |option: &str, key| match self.option(option) {
            Some(line) => security.add_file(key, line, report),
            None => {
                security.block(self.line, format!("listeners disabled: `plugin_opt_{option}` is missing"), report);
            }
        };
        match self.library().as_str() {
            "mosquitto_dynamic_security" => {
                take("config_file", "dynamic_security_file");
                let message = "Primer reads the plugin's file and reloads it on SIGHUP, but does not support \
                            mosquitto_ctrl; shared subscriptions only need permission for their topic filter";
                report.other(&self.line.origin, self.line.key(), message);
            }
            "mosquitto_password_file" => take("password_file", "password_file"),
            "mosquitto_acl_file" => take("acl_file", "acl_file"),
            "mosquitto_sparkplug_aware" => written.set("devices.sparkplug", "true".to_owned()),
            "mosquitto_persist_sqlite" => {} // see `convert::storage`
            "go_auth" | "mosquitto_go_auth" => self.apply_go_auth(security, machine, report),
            _ => security.block(self.line, UNKNOWN, report),
        }
    }

    /// Returns the plugin's line if it is a persistence plugin.
    pub(super) fn persistence_line(&self) -> Option<&OptionLine> {
        (self.library() == "mosquitto_persist_sqlite").then_some(self.line)
    }

    /// Returns the name by which `plugin_use` refers to the plugin.
    fn name(&self) -> Option<&str> {
        self.line.value.split_whitespace().next().filter(|_| self.line.word == "plugin_load")
    }

    /// Returns the library name without its directory or extension.
    fn library(&self) -> String {
        let file = self.line.value.rsplit(['/', '\\', ' ']).next().unwrap_or_default();
        file.split('.').next().unwrap_or_default().replace('-', "_")
    }

    fn option(&self, name: &str) -> Option<&OptionLine> {
        self.options.iter().rev().find(|line| options::plugin_option_name(&line.word) == Some(name)).copied()
    }

    fn value(&self, name: &str) -> Option<&str> {
        self.option(name).map(|line| line.value.as_str())
    }

    /// Converts the `files` and `http` backends of mosquitto-go-auth.
    fn apply_go_auth(&self, security: &mut ListenerSecurity, machine: &dyn Machine, report: &mut ImportReport) {
        let backends: Vec<&str> = self.value("backends").unwrap_or_default().split(',').map(str::trim).collect();
        if let Some(other) = backends.iter().find(|backend| !["files", "http"].contains(backend)) {
            let message =
                hinted(format!("listeners disabled: go-auth backend {other:?} is not supported"), REPLACE_PLUGIN);
            return security.block(self.option("backends").unwrap_or(self.line), message, report);
        }
        let defaults = [("check_prefix", "false"), ("hasher_salt_encoding", "base64"), ("http_params_mode", "json")];
        for (name, defaults) in
            defaults.into_iter().chain([("files_hasher_salt_encoding", "base64"), ("http_method", "POST")])
        {
            if let Some(line) = self.option(name).filter(|line| line.value != defaults) {
                security.block(line, format!("listeners disabled: only {defaults:?} is supported"), report);
            }
        }
        // A backend without `register` handles every kind of check.
        let answers = |backend: &str, question: &str| {
            backends.contains(&backend)
                && self.value(&format!("{backend}_register")).is_none_or(|all| all.contains(question))
        };
        let file = |name: &str| self.option(&format!("files_{name}")).or(self.option(name));
        if let Some(line) = file("password_path").filter(|_| answers("files", "user")) {
            security.add_file("password_file", line, report);
        }
        if let Some(line) = file("acl_path").filter(|_| answers("files", "acl")) {
            security.add_file("acl_file", line, report);
            if let Some(why) = check_go_auth_acl(machine, &line.value) {
                security.block(line, why.context("listeners disabled"), report);
            }
        }
        if answers("http", "user") {
            security.hook = self.hook();
        }
        if answers("http", "acl") {
            security.block(self.option("http_aclcheck_uri").unwrap_or(self.line), ASKS_TOPICS, report);
        } else if let Some(line) = self.option("http_superuser_uri").filter(|_| answers("http", "superuser")) {
            report.different(
                &line.origin,
                line.key(),
                "superuser checks are not supported, so the ACL applies to all users",
            );
        }
    }

    /// Returns the `[hook]` keys for the `http` backend.
    fn hook(&self) -> Vec<(&'static str, String)> {
        let value = |name| self.value(name).unwrap_or_default();
        let scheme = if value("http_with_tls") == "true" { "https" } else { "http" };
        let port = self.value("http_port").map(|port| format!(":{port}")).unwrap_or_default();
        let url = format!("{scheme}://{}{port}{}", value("http_host"), value("http_getuser_uri"));
        let response = self.value("http_response_mode").unwrap_or("status");
        vec![("hook.url", quoted(&url)), ("hook.style", quoted("go_auth")), ("hook.response", quoted(response))]
    }
}

/// Returns a diagnostic, with a hint, if a go-auth ACL file would mean something different in mosquitto's format.
fn check_go_auth_acl(machine: &dyn Machine, file: &str) -> Option<Diagnostic> {
    let text = match machine.read(Path::new(file)) {
        Ok(text) => text,
        Err(error) => {
            return Some(hinted(
                format!("failed to read the ACL file: {error}"),
                "check the file, then remove `enabled = false`",
            ));
        }
    };
    let mut has_user = false;
    for (number, line) in (1..).zip(text.lines()) {
        let mut words = line.split_whitespace();
        match (words.next(), words.next()) {
            (Some("user"), _) => has_user = true,
            (Some("topic" | "pattern"), Some("subscribe")) => {
                return Some(hinted(
                    format!("line {number} uses `subscribe`, which is part of `read` in Primer"),
                    "delete that line, then remove `enabled = false`",
                ));
            }
            (Some("topic"), _) if !has_user => {
                return Some(hinted(
                    format!("line {number} applies to all users, which requires `pattern` in Primer"),
                    "replace `topic` with `pattern`, then remove `enabled = false`",
                ));
            }
            _ => {}
        }
    }
    None
}
