//! Converts each listener's authentication settings and ACL rules.
//!
//! mosquitto has these settings globally, per listener, and in plugins. They are first resolved for each listener.
//! Whatever all listeners have in common goes into `[access]`, and the rest into the individual listeners.

use std::{collections::BTreeMap, path::Path};

use primer_access::{Acl, DynamicSecurity, Passwords};
use primer_diagnostic::{Diagnostic, with_inline_hint};

use super::{
    convert::{boolean, path},
    listener::ListenerSection,
    plugins::Plugin,
    reader::OptionLine,
    report::{Advice, ImportReport},
    writer::ConfigWriter,
};
use crate::{Machine, problem::hinted, values::quoted};

const NOBODY: Advice = Advice(
    "listener disabled: it has no users and does not allow anonymous clients, so mosquitto 2 rejects all clients \
     (mosquitto 1 accepted them)",
    "add users or set `allow_anonymous = true`, then remove `enabled = false`",
);
const UNCHECKED_NAMES: Advice = Advice(
    "the ACL file has per-user rules, but usernames are not authenticated, so Primer treats all clients as anonymous",
    "add a `password_file`",
);
const SHARED_RULES: Advice = Advice(
    "listeners disabled: Primer applies rules for `$share/GROUP/FILTER` to every subscription to FILTER, shared or not",
    "review these rules, then remove `enabled = false`",
);

/// One listener's users and rules.
#[derive(Debug, Default)]
pub(super) struct ListenerSecurity {
    /// Lines that name files, indexed by the corresponding Primer key.
    files: BTreeMap<&'static str, OptionLine>,
    /// The `[hook]` keys and their values.
    pub(super) hook: Vec<(&'static str, String)>,
    allows_anonymous: bool,
    /// True if the listener would be more permissive than in mosquitto, or would accept nothing at all.
    pub(super) is_off: bool,
    /// Keys to write into the listener, with their values.
    pub(super) own_keys: Vec<(&'static str, String)>,
}

/// The lines and plugins that the listeners' settings are derived from.
pub(super) struct AccessSources<'s> {
    pub(super) global: &'s [OptionLine],
    pub(super) plugins: &'s [Plugin<'s>],
    pub(super) machine: &'s dyn Machine,
}

impl ListenerSecurity {
    pub(super) fn add_file(&mut self, key: &'static str, line: &OptionLine, report: &mut ImportReport) {
        if let Some(first) = self.files.insert(key, line.clone()).filter(|first| first.value != line.value) {
            let message =
                format!("listener disabled: only one `{key}` is supported, but {} is also configured", first.value);
            self.block(line, hinted(message, "merge the two files"), report);
        }
    }

    /// Disables the listener because of a line.
    pub(super) fn block(&mut self, line: &OptionLine, message: impl Into<Diagnostic>, report: &mut ImportReport) {
        report.different(&line.origin, line.key(), message);
        self.is_off = true;
    }

    /// Resolves the settings for the listener at `index`.
    fn of(
        index: usize,
        listener: &ListenerSection,
        from: &AccessSources<'_>,
        written: &mut ConfigWriter,
        report: &mut ImportReport,
    ) -> Self {
        let last = |word: &str| listener.get(word).or(from.global.iter().rev().find(|line| line.word == word));
        let mut security = Self::default();
        for key in ["password_file", "acl_file"] {
            last(key).into_iter().for_each(|line| security.add_file(key, line, report));
        }
        for plugin in from.plugins.iter().filter(|plugin| plugin.is_used_by(index)) {
            plugin.apply(&mut security, from.machine, written, report);
        }
        // Only mosquitto's implicit localhost listener accepts anonymous clients by default.
        let configured =
            last("listener_allow_anonymous").or(last("allow_anonymous")).and_then(|line| boolean(line, report));
        security.allows_anonymous = configured.map_or(!listener.is_explicit(), |configured| configured == "true");
        let checks_names = security.has_users() || listener.uses_certificate_username();
        if !security.is_off && !security.allows_anonymous && !checks_names {
            report.different(&listener.origin(), "listener", NOBODY);
            security.is_off = true;
        }
        let has_shares =
            |line: &&OptionLine| from.machine.read(Path::new(&line.value)).is_ok_and(|text| text.contains("$share/"));
        if let Some(line) = security.files.get("dynamic_security_file").filter(has_shares).cloned() {
            security.block(&line, SHARED_RULES, report);
        }
        for (key, line) in &security.files {
            check_file(key, line, checks_names, from.machine, report);
        }
        security
    }

    fn has_users(&self) -> bool {
        !self.hook.is_empty() || self.files.keys().any(|key| *key != "acl_file")
    }

    fn has_rules(&self) -> bool {
        self.files.keys().any(|key| *key != "password_file")
    }

    fn has_same_sources(&self, other: &Self) -> bool {
        let named = |(key, line): (&&'static str, &OptionLine)| (*key, line.value.clone());
        self.hook == other.hook && self.files.iter().map(named).eq(other.files.iter().map(named))
    }

    fn file_keys(&self, report: &mut ImportReport) -> Vec<(&'static str, String)> {
        self.files.iter().filter_map(|(key, line)| Some((*key, path(line, report)?))).collect()
    }
}

/// Writes the broker-wide settings, and returns each listener's own. Listeners are passed with their index in the file.
pub(super) fn convert(
    listeners: &[(usize, &ListenerSection)],
    from: &AccessSources<'_>,
    written: &mut ConfigWriter,
    report: &mut ImportReport,
) -> Vec<ListenerSecurity> {
    let mut all: Vec<ListenerSecurity> = listeners
        .iter()
        .map(|(index, listener)| ListenerSecurity::of(*index, listener, from, written, report))
        .collect();
    let Some(first) = all.first() else { return all };
    if all.iter().any(ListenerSecurity::has_rules) {
        // Pre-5.0 clients written for mosquitto expect a denied publish to be acknowledged and dropped.
        written.set("access.denied_publish", quoted("drop"));
    }
    // A hook can only be configured broker-wide.
    let is_common = all.iter().all(|security| security.has_same_sources(first));
    let general = if is_common { Some(first) } else { all.iter().find(|security| !security.hook.is_empty()) };
    if let Some(general) = general {
        general.file_keys(report).into_iter().for_each(|(key, value)| written.set(&format!("access.{key}"), value));
        general.hook.iter().for_each(|(key, value)| written.set(key, value.clone()));
        if general.has_rules() && !written.bridges.is_empty() {
            written.set("access.restrict_bridges", "false".to_owned());
        }
    }
    let is_anonymous_common =
        is_common && all.iter().all(|security| security.allows_anonymous == first.allows_anonymous);
    let is_default =
        first.allows_anonymous && !first.has_users() && listeners.iter().all(|(_, listener)| !listener.is_explicit());
    if is_anonymous_common && !is_default {
        written.set("access.allow_anonymous", first.allows_anonymous.to_string());
    }
    let is_general: Vec<bool> =
        all.iter().map(|security| general.is_some_and(|general| security.has_same_sources(general))).collect();
    for ((security, is_general), (_, listener)) in all.iter_mut().zip(is_general).zip(listeners) {
        if !is_general {
            security.own_keys = security.file_keys(report);
            security.own_keys.push(("separate_access", "true".to_owned()));
        }
        if !is_general && !security.hook.is_empty() {
            let message =
                "listener disabled: Primer supports only one hook, and an earlier listener configures it differently";
            report.different(&listener.origin(), "listener", message);
            security.is_off = true;
        }
        if !is_anonymous_common {
            security.own_keys.push(("allow_anonymous", security.allows_anonymous.to_string()));
        }
    }
    all
}

/// Reports a file that Primer would reject, or would interpret differently from mosquitto.
fn check_file(key: &str, line: &OptionLine, checks_names: bool, machine: &dyn Machine, report: &mut ImportReport) {
    let text = match machine.read(Path::new(&line.value)) {
        Ok(text) if text.len() as u64 > crate::limits::FILE_BYTES_MAX => return, // only its beginning was read
        Ok(text) => text,
        Err(error) => return report.other(&line.origin, line.key(), format!("could not check the file: {error}")),
    };
    let fault = match key {
        "password_file" => Passwords::parse(text.as_bytes()).err().map(Diagnostic::from),
        "acl_file" => Acl::parse(text.as_bytes()).err().map(Diagnostic::from),
        _ => DynamicSecurity::parse(text.as_bytes()).err().map(Diagnostic::from),
    };
    if let Some(fault) = fault {
        let fault = with_inline_hint(&fault);
        report.different(&line.origin, line.key(), format!("Primer will not start with this file: {fault}"));
    }
    let is_version_2_1 = text.contains("\"changeIndex\"");
    if key == "dynamic_security_file" && !is_version_2_1 && (text.contains("%u") || text.contains("%c")) {
        let message = "Primer expands %u and %c in these rules, which mosquitto does only since version 2.1";
        report.different(&line.origin, line.key(), message);
    }
    let mut rules = text.lines().map(str::trim_start).filter(|rule| key == "acl_file" && !rule.starts_with('#'));
    if !checks_names && rules.any(|rule| rule.starts_with("user ") || rule.contains("%u")) {
        report.different(&line.origin, line.key(), UNCHECKED_NAMES);
    }
}
