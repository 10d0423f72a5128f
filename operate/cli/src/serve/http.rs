//! Starts the HTTP server from the configuration.

use std::{path::Path, sync::Arc};

use anyhow::Context;
use primer_broker::{Broker, access::AccessGuard};
use primer_config::{EffectiveEntry, Machine, Settings, ValueOrigin};
use primer_http::{Admin, HttpStartError, KeyFile, Options, Policy, Role, Setting};
use primer_inspect::Inspector;

use crate::{machine::ThisMachine, report};

/// Starts the server, unless it is disabled or the default port is already in use.
pub(super) fn start(
    broker: &Broker,
    inspector: Arc<Inspector>,
    guard: &AccessGuard,
    settings: &Settings,
) -> anyhow::Result<Option<Admin>> {
    let Some(bind) = settings.http.bind else { return Ok(None) };
    let options = Options { bind, tls: settings.http.tls.clone() };
    match Admin::start(broker.console(), inspector, options, policy(settings, settings)?) {
        Ok(admin) => {
            // On a site that requires authentication, not everyone who can read the log is an administrator.
            let (url, hint) = if guard.is_open() && broker.console().has_accounts() {
                (
                    admin.sign_in_link(),
                    "this link works once and expires in 15 minutes; run `primer dashboard` for a new one",
                )
            } else {
                (admin.url(), "run `primer dashboard` to get a sign-in link")
            };
            tracing::info!(%url, hint, "dashboard started");
            Ok(Some(admin))
        }
        Err(HttpStartError::Bind(_, error)) if settings.http.has_default_address => {
            tracing::warn!(
                address = %bind,
                %error,
                hint = "use `--http-bind` to choose another address",
                "failed to bind HTTP listener; continuing without dashboard and metrics"
            );
            Ok(None)
        }
        Err(error) => {
            let mut error = report::diagnose(&error.into()).context("failed to start HTTP server");
            error.hint.get_or_insert_with(|| "check the [http] settings and `--http-bind`".to_owned());
            Err(error.into())
        }
    }
}

/// Loads the API keys and builds the policy from `now`, for a server that was started with `started`.
pub(crate) fn policy(started: &Settings, now: &Settings) -> anyhow::Result<Policy> {
    let http = now.http.clone();
    let read = |path: &Path| anyhow::Ok(KeyFile::parse(&ThisMachine.read(path)?)?);
    let keys = http
        .keys_file
        .map(|path| read(&path).with_context(|| format!("failed to load API keys from {}", path.display())));
    let roles = http.users.into_iter().zip([Role::Viewer, Role::Operator, Role::Administrator]);
    Ok(Policy {
        users: roles.flat_map(|(names, role)| names.into_iter().map(move |name| (name, role))).collect(),
        keys: keys.transpose()?.unwrap_or_default(),
        hosts: http.hosts,
        has_public_metrics: http
            .public_metrics
            .unwrap_or(started.http.bind.is_some_and(|bind| bind.ip().is_loopback())),
        settings: now.effective.entries().map(|(key, entry)| setting(key, entry)).collect(),
    })
}

/// Converts a configuration entry to its REST API representation.
pub(super) fn setting(key: String, entry: &EffectiveEntry) -> Setting {
    Setting {
        key,
        value: entry.to_toml(),
        origin: (entry.origin != ValueOrigin::Default).then(|| entry.origin.to_string()),
    }
}
