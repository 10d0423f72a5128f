//! Broker options: the configured ones, adjusted to this process's resources. Used at startup and on every reload.

use primer_broker::{
    Options,
    options::{Bind, ListenerOptions},
};
use primer_config::Settings;
use primer_diagnostic::Diagnostic;

use crate::{machine, operator_socket, systemd};

/// Resources that the process acquired at startup.
pub(super) struct ProcessResources {
    /// The number of connections that the open file limit allows.
    connections_max: usize,
    /// Sockets passed by the service manager, with their names.
    given: Vec<(String, Bind)>,
    /// The default operator socket, unless one is configured.
    operators: Option<ListenerOptions>,
}

impl ProcessResources {
    /// Raises the open file limit and takes over the sockets passed by the service manager.
    pub(super) fn prepare(settings: &Settings) -> anyhow::Result<Self> {
        let connections_max = match machine::raise_descriptor_limit() {
            Ok(limit) => {
                tracing::debug!(limit, "raised open file limit");
                machine::max_connections_for_fd_limit(limit)
            }
            Err(error) => {
                tracing::warn!(%error, "failed to raise open file limit; the current limit may restrict connections");
                usize::MAX
            }
        };
        let operators = operator_socket::default_listener(settings).unwrap_or_else(|error| {
            tracing::warn!(
                error = %format_args!("{error:#}"),
                hint = "configure a Unix listener with `operators = true`",
                "failed to create operator socket; continuing without it"
            );
            None
        });
        Ok(Self { connections_max, given: systemd::activated_sockets()?, operators })
    }

    pub(super) fn options(&self, settings: &Settings) -> anyhow::Result<Options> {
        let mut options = settings.broker.clone();
        options.connections_max = options.connections_max.min(self.connections_max);
        systemd::give(&mut options.listeners, settings.has_default_listener(), self.given.clone())?;
        // Bind it first, so that the socket already exists when a script sees the port open.
        options.listeners.splice(..0, self.operators.clone());
        Ok(options)
    }

    /// Returns the listeners for `new`, given that the broker is currently running with `old`.
    ///
    /// Fails if a socket-activated listener would be removed, because its socket would stay open and serve plain MQTT
    /// without any of the listener's rules.
    pub(super) fn listeners(&self, old: &Settings, new: &Settings) -> anyhow::Result<Vec<ListenerOptions>> {
        let is_configured = |settings: &Settings, listener: &ListenerOptions| {
            !settings.has_default_listener()
                && settings.broker.listeners.iter().any(|configured| configured.name == listener.name)
        };
        let listeners = self.options(new)?.listeners;
        for before in self.options(old)?.listeners.iter().filter(|before| is_configured(old, before)) {
            let is_given = self.given.iter().any(|(_, socket)| *socket == before.bind);
            let is_orphaned = listeners.iter().any(|now| now.bind == before.bind && !is_configured(new, now));
            anyhow::ensure!(
                !(is_given && is_orphaned),
                Diagnostic::new(format!("cannot remove socket-activated listener {:?}", before.name))
                    .with_hint("remove the socket from its systemd unit, then restart the broker")
            );
        }
        Ok(listeners)
    }
}
