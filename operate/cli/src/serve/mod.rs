//! `primer serve`: the broker's configuration, runtime and signal handling.

mod access;
mod flags;
#[cfg(feature = "http")]
pub(crate) mod http;
mod log;
mod log_level;
mod options;
mod reload;
mod startup_log;

use std::{
    ops::RangeInclusive,
    pin::pin,
    process::ExitCode,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::Context;
use clap::Args;
use primer::{
    Node,
    frontend::definitions::{Catalog, DefinitionKey, DefinitionKind},
};
use primer_bridge::Bridges;
use primer_broker::{Broker, bridging::BridgeHandle, commands::site::ChangeAction};
use primer_config::{Flags, Settings, site::SiteDefinitions};
use primer_diagnostic::Diagnostic;
use primer_dump::backup::Backups;
use primer_inspect::Inspector;
use primer_login::LoginCache;
#[cfg(feature = "rules")]
use primer_mapping::{Host, Mapping};
use primer_registry::{CertificateAuthority, DeviceRegistry};
use tokio::signal::unix::{SignalKind, signal};

pub(crate) use self::{
    access::{authority, guard},
    flags::ConfigFlags,
};
use self::{
    log::LogOutput,
    options::ProcessResources,
    reload::{ActiveSettings, ReloadContext},
};
use crate::{
    config, config_files, features, report,
    site::{
        SiteService,
        plan::{self, ApplyTrigger, SitePlan},
    },
    systemd,
};

/// Extra shutdown time after the drain timeout, to close the store and write the last messages.
const STOP_MARGIN: Duration = Duration::from_secs(10);

/// Range for the maximum number of blocking threads, of which there is one for each MiB of the memory budget. Tokio's
/// default of 512 could take the whole memory of a small gateway.
const BLOCKING_THREADS: RangeInclusive<usize> = 32..=512;

/// How often a new node checks whether it can apply the rest of its configuration.
const ACCOUNTS_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Options of `primer serve`.
#[derive(Debug, Args)]
pub(crate) struct ServeArgs {
    /// Validate the configuration and exit, like `primer config check`.
    #[arg(long)]
    test_config: bool,
    #[command(flatten)]
    flags: ConfigFlags,
}

/// Parts of the program that run beside the broker. Dropping the value ends them.
struct RunningServices {
    bridges: Bridges,
    #[cfg(feature = "rules")]
    mapping: Mapping,
    registry: Option<DeviceRegistry>,
    #[cfg(feature = "http")]
    admin: Option<primer_http::Admin>,
    site: Arc<SiteService>,
    /// True if part of the configuration can only be applied by a reload, once the node has its cluster's accounts.
    needs_reload: bool,
    _levels: Arc<log_level::LevelService>,
}

impl RunningServices {
    /// Starts the services and applies the configuration's definitions, before any client can connect.
    fn start(
        bridging: &BridgeHandle,
        settings: &Settings,
        authority: Option<CertificateAuthority>,
        levels: Arc<log_level::LevelService>,
    ) -> Result<Self, Diagnostic> {
        let node = bridging.node();
        let bridges = Bridges::new(bridging);
        let registry = settings.devices.as_ref().map(|it| DeviceRegistry::start(bridging, &it.options, authority));
        let mut catalogs = Vec::from_iter(bridging.account_catalog());
        catalogs.extend(node.backend().catalogs());
        catalogs.push(bridges.catalog());
        let all = settings.effective.definitions.clone().into_iter();
        let (scripts, mut others): (_, SiteDefinitions) = all.partition(|(key, _)| key.kind == DefinitionKind::Rule);
        // A new node cannot apply devices yet, because it does not know which secrets they already have.
        let is_device = |key: &DefinitionKey, _: &mut _| key.kind == DefinitionKind::Device;
        let mut needs_reload = !bridging.has_accounts() && others.extract_if(.., is_device).count() > 0;
        catalogs.extend(registry.as_ref().map(|registry| registry.catalog(bridging)));
        // Bridges and rules act as soon as they start, so what they depend on is applied first: a bridge must not
        // connect to its old address, and a rule needs its queues and outboxes.
        apply_definitions(node, &catalogs, &others)?;
        bridges.run();
        let applied = catalogs.len();
        #[cfg(feature = "rules")]
        let mapping = Mapping::start(node, build_rule_host(settings.rule_limits), settings.rules.clone());
        #[cfg(feature = "rules")]
        catalogs.push(mapping.catalog());
        // A script that was moved to the rules directory has been rejected there as a duplicate.
        needs_reload |= apply_definitions(node, &catalogs[applied..], &scripts)? && settings.rules.is_some();
        Ok(Self {
            bridges,
            #[cfg(feature = "rules")]
            mapping,
            registry,
            #[cfg(feature = "http")]
            admin: None,
            site: SiteService::serve(node, catalogs, settings.variables.clone()),
            needs_reload,
            _levels: levels,
        })
    }
}

/// Applies definitions at startup. Returns true if any was removed.
fn apply_definitions(node: &Node, catalogs: &[Arc<dyn Catalog>], all: &SiteDefinitions) -> Result<bool, Diagnostic> {
    let plan = SitePlan::for_configuration(node, catalogs, all, ApplyTrigger::Startup)?;
    plan.commit()?;
    for Diagnostic { message, hint } in &plan.conflicts {
        tracing::error!(error = message, hint, "failed to apply definition; keeping the stored one, if any");
    }
    let mut has_removal = false;
    for change in &plan.report.changes {
        let summary = plan::summarize(change);
        if change.action == ChangeAction::Delete {
            tracing::warn!(definition = %change.key, change = summary, "definition is no longer in the configuration");
            has_removal = true;
        } else {
            tracing::info!(definition = %change.key, change = summary, "applied definition");
        }
    }
    plan.report.warnings.iter().for_each(|warning| tracing::warn!(%warning, "configuration warning"));
    // Clients don't need to wait for this, because the configuration is applied again on the next start.
    primer::frontend::system::spawn(async move {
        if let Err(error) = plan.flush().await {
            tracing::warn!(%error, hint = error.hint, "failed to confirm that definitions were applied");
        }
    });
    Ok(has_removal)
}

/// Runs the broker until SIGINT or SIGTERM.
pub(crate) fn run(arguments: ServeArgs) -> anyhow::Result<ExitCode> {
    let flags = arguments.flags.into_flags();
    if arguments.test_config {
        return config::check(&flags);
    }
    let settings = config::load(&flags)?;
    let log = log::start(&settings.log)?;
    tracing::info!(source = config::source(&flags), "loaded configuration");
    for warning in settings.warnings.iter().map(Diagnostic::from) {
        tracing::warn!(%warning, hint = warning.hint, "configuration warning");
    }
    if let Some(warning) = features::warning(&settings) {
        tracing::warn!(%warning, "configuration warning");
    }
    let budget_mib = settings.broker.node.memory_bytes_max >> 20;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .max_blocking_threads(budget_mib.clamp(*BLOCKING_THREADS.start(), *BLOCKING_THREADS.end()))
        .enable_all()
        .build()
        .context("failed to start async runtime")?;
    let served = runtime.block_on(serve(&settings, &flags, &log));
    runtime.shutdown_timeout(Duration::from_secs(1)); // a look-up of a name cannot be cancelled
    served.map(|()| ExitCode::SUCCESS).map_err(crate::system_service::explain_port_in_use)
}

async fn serve(settings: &Settings, flags: &Flags, log: &LogOutput) -> anyhow::Result<()> {
    let started = Instant::now();
    let process = ProcessResources::prepare(settings)?;
    let mut terminate = signal(SignalKind::terminate()).context("failed to install SIGTERM handler")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("failed to install SIGINT handler")?;
    let mut hangup = signal(SignalKind::hangup()).context("failed to install SIGHUP handler")?;
    // Without a handler, hitting the file size limit (`ulimit -f`) kills the process. With one, the write fails like
    // any other disk error.
    let too_large = SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw());
    let _ignored = signal(too_large).context("failed to install SIGXFSZ handler")?;
    let memory = &LoginCache::default();
    let guard = guard(&settings.access, memory).context("failed to start broker")?;
    let authority = authority(settings).context("failed to start broker")?;
    let (reload_router, mut reload_requests) = reload::router();
    let mut parts = None;
    let prepare = |bridging: &BridgeHandle| {
        let node = bridging.node();
        let inspector = Inspector::serve(bridging);
        crate::init::share_site_ca(node);
        bridging.set_certificate_renewer(Arc::new(crate::init::SiteCertRenewer::default()));
        let levels = log.level.serve(node);
        node.backend().set_commands("config", Arc::new(reload_router));
        parts = Some((inspector, RunningServices::start(bridging, settings, authority, levels)?));
        Ok(())
    };
    let options = process.options(settings)?;
    let broker =
        Broker::start_bridging(options, guard.clone(), guard.clone(), prepare).context("failed to start broker")?;
    let (inspector, services) = parts.context("failed to start broker")?;
    inspector.start_publishing_alarms();
    let _backups = start_backups(&broker, flags.clone());
    startup_log::log_startup(settings, &guard, &broker, started);
    #[cfg(feature = "http")]
    let services = match http::start(&broker, inspector, &guard, settings) {
        Ok(admin) => RunningServices { admin, ..services },
        Err(error) => {
            broker.shutdown(Duration::ZERO).await;
            return Err(error);
        }
    };
    startup_log::notify_ready(&broker);
    let watchdog = primer::frontend::system::spawn(systemd::feed_watchdog(broker.console()));
    let mut lost_lines = pin!(log.report_dropped_lines());
    let running =
        ReloadContext { broker: &broker, guard: &guard, memory, services: &services, log, process: &process, flags };
    let mut in_effect = ActiveSettings::new(settings);
    let mut needs_reload = services.needs_reload;
    let removed = loop {
        tokio::select! {
            _ = terminate.recv() => break Ok(()),
            _ = interrupt.recv() => break Ok(()),
            removed = broker.removed() => break removed,
            () = &mut lost_lines => {}
            _ = hangup.recv() => running.reload(&mut in_effect, "SIGHUP", None).await,
            () = tokio::time::sleep(ACCOUNTS_POLL_INTERVAL), if needs_reload => if broker.console().has_accounts() {
                needs_reload = false;
                running.reload(&mut in_effect, "startup", None).await;
            },
            Some(reply) = reload_requests.recv() => running.reload(&mut in_effect, "command", Some(reply)).await,
        }
    };
    drop(reload_requests); // answers the commands that wait
    let cut = stop(broker, services, in_effect.drain_timeout()).await;
    watchdog.abort();
    tracing::info!(force_closed_connections = cut, "broker stopped");
    removed.map_err(anyhow::Error::new)
}

fn start_backups(broker: &Broker, flags: Flags) -> Backups {
    let read_configuration = move || config_files::snapshot(&flags).map_err(|error| report::diagnose(&error));
    Backups::start(broker.console(), primer_bridge::entry_without_secrets, read_configuration)
}

/// Stops the broker. Returns the number of connections that were cut.
async fn stop(broker: Broker, services: RunningServices, drain: Duration) -> u64 {
    systemd::notify_stopping(2 * drain + STOP_MARGIN); // first the clients, then the bridges
    tracing::info!(timeout = ?drain, "shutting down; delivering pending messages to clients");
    let last = async {
        if let Some(registry) = &services.registry {
            registry.stop().await;
        }
        services.bridges.stop(drain).await;
        #[cfg(feature = "http")]
        if let Some(admin) = &services.admin {
            admin.save_history().await;
        }
    };
    broker.shutdown_with(drain, last).await
}

#[cfg(feature = "rules")]
fn build_rule_host(limits: primer_config::RuleLimits) -> Host {
    use primer_mapping::{Limits, RuleStage};
    let group = Limits { timeout: limits.timeout, memory_bytes: limits.memory_bytes, ..Limits::QUEUED };
    let ingress = Limits { timeout: limits.ingress_timeout, memory_bytes: limits.memory_bytes, ..Limits::INGRESS };
    Host::new().limits(RuleStage::Queued, group).limits(RuleStage::Ingress, ingress)
}
