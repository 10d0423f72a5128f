//! Builds each crate's options from the effective configuration.

mod checks;
pub(crate) mod devices;
pub(crate) mod http;
mod listeners;
mod login;
mod memory;

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    time::Duration,
};

use primer::{ClusterOptions as NodeOptions, Redundancy, StoreOptions, StoreSync, UnderReplicated, frontend::storage};
use primer_bridge::BridgeDefinition;
use primer_broker::{
    DataOptions, Options,
    access::AccessFiles,
    cluster::{BrokerClusterOptions, Invitation},
    options::{FilterDialect, MEMORY_PER_BUDGET_BYTE, OverlapPolicy, ShareStrategy},
};
use primer_core::{backlog::OverflowPolicy, quantity::size_text};
use primer_diagnostic::Diagnostic;
use primer_login::{HookOptions, JwtOptions};
use primer_mqtt::codec::packet::QoS;

use self::memory::MemoryLimits;
use crate::{
    Machine,
    effective::{EffectiveConfig, EffectiveEntry, EffectiveListener, table_of},
    layers::{self, Flags, variables::VariableScope},
    problem::{Faults, Problem, Problems, ValueOrigin},
    schema::{
        ListenerTransport,
        tables::{ConfigTables, DeniedPublish, LogFormat, NetworkType, SessionOverflow, ShareSetting, SyncPoint},
    },
    site::{HOSTNAME, NODE_NAME},
    values::{FiltersValue, optional},
};

/// Default disk limit in bytes. Half of the free space is used instead if that is less.
const DISK_BYTES: u64 = 4 << 30;

/// Largest byte limit for a `usize` counter, chosen so that the counter can exceed the limit without overflowing.
const COUNTED_BYTES_MAX: usize = usize::MAX / 2;

/// Default `cluster.failover_timeout` on a WAN. This is long enough for a modem to switch cells or redial.
const WAN_TAKE_OVER: Duration = Duration::from_secs(30);

/// Default broker name. In a cluster, the hostname is used instead so that node names are distinct.
const DEFAULT_NAME: &str = "primer";

/// Access control options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessSettings {
    /// True if clients may connect without a username.
    pub allow_anonymous: bool,
    /// Files that define users and their permissions.
    pub files: AccessFiles,
    /// Access files of the listeners that have their own, keyed by listener name.
    pub realms: BTreeMap<String, AccessFiles>,
    /// True if ACL rules apply to bridges.
    pub restrict_bridges: bool,
    /// True if any listener is an operator socket.
    pub has_operators_socket: bool,
    /// Usernames and their passwords.
    pub users: Vec<(String, String)>,
    /// True if any user may resume a session by its client identifier.
    pub share_sessions: bool,
    /// JWT options, if a key is configured.
    pub jwt: Option<JwtOptions>,
    /// Authentication hook options, if its URL is configured.
    pub hook: Option<HookOptions>,
}

/// Logging options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoggingSettings {
    /// Log level: `error`, `warn`, `info`, `debug` or `trace`.
    pub level: String,
    /// True if each line is a JSON object.
    pub is_json: bool,
}

/// Limits for each rule invocation.
#[derive(Debug, Clone, Copy)]
pub struct RuleLimits {
    /// CPU time limit in the `queued` stage.
    pub timeout: Duration,
    /// CPU time limit in the `ingress` stage.
    pub ingress_timeout: Duration,
    /// Memory limit, in bytes.
    pub memory_bytes: usize,
}

/// A validated configuration.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Broker options.
    pub broker: Options,
    /// Access control options.
    pub access: AccessSettings,
    /// Bridge names and definitions, sorted by name.
    pub bridges: Vec<(String, BridgeDefinition)>,
    /// Device registry options, or `None` if the registry is disabled.
    pub devices: Option<devices::DeviceSettings>,
    /// Directory containing the mapping rules.
    pub rules: Option<PathBuf>,
    /// Limits for each rule invocation.
    pub rule_limits: RuleLimits,
    /// Maximum time to wait for a graceful shutdown.
    pub drain_timeout: Duration,
    /// Logging options.
    pub log: LoggingSettings,
    /// HTTP server options.
    pub http: http::HttpSettings,
    /// Values of the built-in variables.
    pub variables: BTreeMap<String, String>,
    /// Names of the variables referenced in the configuration files.
    pub used_variables: BTreeSet<String>,
    /// Problems that do not make the configuration invalid.
    pub warnings: Vec<Problem>,
    /// Effective value and origin of each key.
    pub effective: EffectiveConfig,
}

/// A key that differs between two configurations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettingChange {
    /// The key's full name, or `listeners.KIND.NAME` for an added or removed listener.
    pub name: String,
    /// True if a running broker applies the new value.
    pub is_live: bool,
    /// Describes the old and new values as TOML, with secrets hidden.
    pub description: String,
}

/// The merged values from all layers, before cross-key validation.
#[derive(Clone, Copy)]
struct MergedConfig<'a> {
    tables: &'a ConfigTables,
    listeners: &'a [EffectiveListener],
    /// Value origins for diagnostics, and the queue, log and bridge definitions.
    effective: &'a EffectiveConfig,
}

impl MergedConfig<'_> {
    fn fault(self, problems: &mut Problems, key: &str, message: impl Into<Diagnostic>) {
        problems.fault(&self.effective.origin(key), key, message);
    }

    fn warn(self, problems: &mut Problems, key: &str, message: impl Into<Diagnostic>) {
        problems.warn(&self.effective.origin(key), key, message);
    }
}

/// Loads the configuration by layering the defaults, the file and its includes, the environment and the command line.
/// `environment` must include [`HOSTNAME`].
///
/// # Errors
/// Returns every error found, one per line with its location.
pub fn load(flags: &Flags, environment: &BTreeMap<String, String>, machine: &dyn Machine) -> Result<Settings, Faults> {
    let used = RefCell::default();
    let read = |node_name: &str| {
        let mut variables = environment.clone();
        variables.insert(NODE_NAME.to_owned(), node_name.to_owned());
        let mut problems = Problems::default();
        let layers = layers::read(flags, VariableScope { variables: &variables, machine, used: &used }, &mut problems);
        (EffectiveConfig::new(layers, &mut problems), problems)
    };
    // Files can refer to the node name, which any layer can set, so a first pass finds that name.
    let host_name = environment.get(HOSTNAME).cloned().unwrap_or_default();
    let node_name = String::clone(&read(&host_name).0.tables().node.name);
    let node_name = if node_name == DEFAULT_NAME { host_name.clone() } else { node_name };
    let (effective, mut problems) = read(&node_name);
    let tables = effective.tables();
    let listeners = effective.enabled_listeners();
    let loaded = MergedConfig { tables: &tables, listeners: &listeners, effective: &effective };
    checks::run_local(loaded, machine, &mut problems);
    // These checks would report the settings of a misspelled table as missing.
    if !problems.has_unknown_table {
        checks::run_global(loaded, &mut problems);
        http::check(loaded, &mut problems);
        login::check(loaded, &mut problems);
        devices::check(loaded, &mut problems);
    }
    if !problems.faults.is_empty() {
        return Err(Faults(problems.faults));
    }
    let memory = MemoryLimits::of(&tables, machine);
    memory.check(loaded, &mut problems);
    Ok(Settings {
        broker: broker(loaded, machine),
        access: access(loaded),
        bridges: effective.bridges.iter().map(|(name, rule)| (name.clone(), rule.definition.clone())).collect(),
        devices: devices::options(&tables.devices),
        rules: optional(&tables.rules.directory),
        rule_limits: RuleLimits {
            timeout: *tables.rules.timeout,
            ingress_timeout: *tables.rules.ingress_timeout,
            memory_bytes: memory.rule_bytes(),
        },
        drain_timeout: *tables.node.drain_timeout,
        log: LoggingSettings {
            level: tables.log.level.name().to_owned(),
            is_json: tables.log.format == LogFormat::Json,
        },
        http: http::options(loaded),
        variables: [(HOSTNAME.to_owned(), host_name), (NODE_NAME.to_owned(), node_name)].into(),
        used_variables: used.take(),
        warnings: problems.warnings,
        effective,
    })
}

impl Settings {
    /// Returns the number of listeners whose addresses are set in a file.
    #[must_use]
    pub fn file_listener_count(&self) -> usize {
        let bind = |(transport, name)| self.effective.origin(&format!("{}.bind", table_of(transport, name)));
        self.effective.listeners().map(bind).filter(|origin| matches!(origin, ValueOrigin::File { .. })).count()
    }

    /// Returns true if a password file, users, JWT or a hook is configured.
    #[must_use]
    pub fn has_authentication(&self) -> bool {
        let access = &self.access;
        access.files.has_users() || !access.users.is_empty() || access.jwt.is_some() || access.hook.is_some()
    }

    /// Returns true if the configuration sets `access.allow_anonymous`.
    #[must_use]
    pub fn sets_allow_anonymous(&self) -> bool {
        self.effective.origin("access.allow_anonymous") != ValueOrigin::Default
    }

    /// Returns true if `tcp.default` is the only listener and its address was not set explicitly.
    #[must_use]
    pub fn has_default_listener(&self) -> bool {
        self.effective.listeners().eq([(ListenerTransport::Tcp, "default")])
            && self.effective.origin("listeners.tcp.default.bind") == ValueOrigin::Default
    }

    /// Returns a key's default if it is derived from the available memory.
    fn memory_default(&self, key: &str) -> Option<u64> {
        match key {
            "node.memory_limit" => Some((self.broker.node.memory_bytes_max * MEMORY_PER_BUDGET_BYTE) as u64),
            "mqtt.max_packet_size" => Some(self.broker.protocol.packet_bytes_max.into()),
            "rules.memory_limit" => Some(self.rule_limits.memory_bytes as u64),
            _ => None,
        }
    }

    /// Describes how a key changed, given its `entry` in `new`. A change in its derived default also counts.
    fn key_difference(&self, new: &Self, name: String, entry: &EffectiveEntry) -> Option<SettingChange> {
        let before = self.effective.get(&name)?;
        let change = if before.has_value(entry.value.as_ref()) {
            let (from, to) =
                self.memory_default(&name).zip(new.memory_default(&name)).filter(|(from, to)| from != to)?;
            format!("default changed from {} to {} with the memory limit", size_text(from), size_text(to))
        } else {
            let shown = |entry: &EffectiveEntry| entry.to_toml().unwrap_or_else(|| "(not set)".to_owned());
            format!("changed from {} to {}", shown(before), shown(entry))
        };
        let note = entry.key.reload_note.map(|note| format!("; {note}")).unwrap_or_default();
        Some(SettingChange { name, is_live: entry.key.is_live, description: change + &note })
    }

    /// Returns the differences between this configuration and `new`. Definitions are not compared, and neither are
    /// certificates with unchanged paths.
    #[must_use]
    pub fn differences(&self, new: &Self) -> Vec<SettingChange> {
        let mut differences: Vec<_> =
            new.effective.entries().filter_map(|(name, entry)| self.key_difference(new, name, entry)).collect();
        let old = &self.effective;
        let new = &new.effective;
        let listeners = [(old, new, "removed"), (new, old, "added")];
        for (those, others, message) in listeners {
            for (transport, name) in those.listeners().filter(|it| !others.listeners().any(|other| other == *it)) {
                let name = table_of(transport, name);
                differences.push(SettingChange { name, is_live: true, description: message.to_owned() });
            }
        }
        differences
    }
}

fn access(MergedConfig { tables, listeners, .. }: MergedConfig<'_>) -> AccessSettings {
    AccessSettings {
        allow_anonymous: allows_anonymous(tables),
        files: access_files(tables),
        realms: listeners::realms(listeners),
        has_operators_socket: listeners.iter().any(|listener| listener.keys.unix.operators),
        restrict_bridges: tables.access.restrict_bridges,
        users: tables.access.users.clone(),
        share_sessions: tables.access.share_sessions,
        jwt: login::jwt(&tables.jwt),
        hook: login::hook(&tables.hook),
    }
}

fn access_files(tables: &ConfigTables) -> AccessFiles {
    AccessFiles {
        password_file: optional(&tables.access.password_file),
        acl_file: optional(&tables.access.acl_file),
        dynamic_security_file: optional(&tables.access.dynamic_security_file),
    }
}

/// Returns true if users or an external authenticator (JWT or a hook) are configured.
fn has_logins(tables: &ConfigTables) -> bool {
    let has_users = !tables.access.users.is_empty() || access_files(tables).has_users();
    has_users || login::jwt(&tables.jwt).is_some() || tables.hook.url.is_some()
}

fn allows_anonymous(tables: &ConfigTables) -> bool {
    tables.access.allow_anonymous.unwrap_or_else(|| !has_logins(tables))
}

/// Pairs each filter with the policy of its list.
fn by_topic<P: Copy>(lists: [(&FiltersValue, P); 3]) -> Vec<(String, P)> {
    let pairs = lists.into_iter().flat_map(|(filters, policy)| filters.iter().map(move |it| (it.clone(), policy)));
    pairs.collect()
}

fn broker(MergedConfig { tables, listeners, .. }: MergedConfig<'_>, machine: &dyn Machine) -> Options {
    let ConfigTables { node, access, mqtt, sessions, storage, devices, .. } = tables;
    let mut options = Options {
        listeners: listeners.iter().flat_map(listeners::options).collect(),
        node_name: node.name.clone(),
        data: data(tables, machine),
        durability: by_topic([
            (&storage.topics_background, StoreSync::Background),
            (&storage.topics_batch, StoreSync::Batch),
            (&storage.topics_each, StoreSync::Each),
        ]),
        reveals_denials: access.reveal_denials,
        drops_denied: access.denied_publish == DeniedPublish::Drop,
        connections_max: to_usize(*mqtt.max_connections),
        connection_rate_max: to_u32(*mqtt.max_connection_rate),
        connect_timeout: *mqtt.connect_timeout,
        publish_rate_max: to_u32(*mqtt.max_publish_rate),
        byte_rate_max: to_u32(*mqtt.max_byte_rate),
        connection_quotas: devices.connection_quotas.clone(),
        publish_quotas: devices.publish_quotas.clone(),
        outbox_bytes_max: to_usize(*sessions.max_outbox),
        disconnect_slow_consumers: sessions.disconnect_slow_consumers,
        complex_filters_max: to_usize(*sessions.max_complex_filters),
        queue_qos0: sessions.queue_qos0,
        dialect: if mqtt.emqx_queues { FilterDialect::Emqx } else { FilterDialect::Standard },
        overlap: if mqtt.allow_duplicate_messages { OverlapPolicy::CopyEach } else { OverlapPolicy::OneCopy },
        share: match sessions.share_strategy {
            ShareSetting::RoundRobin => ShareStrategy::RoundRobin,
            ShareSetting::Sticky => ShareStrategy::StickyByPublisher,
        },
        overflow_to_dead_letters: sessions.overflow == SessionOverflow::DeadLetter,
        sys_interval: *tables.sys.interval,
        cluster: cluster(tables),
        ..Options::default()
    };
    let memory = MemoryLimits::of(tables, machine);
    options.node.memory_bytes_max = memory.budget_bytes();
    options.queue.messages_max = optional(&sessions.max_queued_messages).map_or(usize::MAX, to_usize);
    options.queue.bytes_max = optional(&sessions.max_queued_bytes).map_or(usize::MAX, to_usize).min(COUNTED_BYTES_MAX);
    options.queue.overflow = match sessions.overflow {
        SessionOverflow::DropOldest => OverflowPolicy::DropOldest,
        SessionOverflow::DeadLetter | SessionOverflow::Reject => OverflowPolicy::Reject,
    };
    let protocol = &mut options.protocol;
    protocol.packet_bytes_max = memory.packet_bytes();
    protocol.receive_maximum = to_u16(*mqtt.receive_maximum);
    protocol.inflight_max = to_u16(*mqtt.max_inflight);
    protocol.alias_maximum = to_u16(*mqtt.topic_alias_maximum);
    protocol.keep_alive_max_s = optional(&mqtt.max_keep_alive).map_or(0, |time| to_u16(time.as_secs()));
    protocol.session_expiry_max_s = optional(&mqtt.max_session_expiry).map_or(u32::MAX, |time| to_u32(time.as_secs()));
    protocol.qos_max = match *mqtt.max_qos {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        _ => QoS::ExactlyOnce,
    };
    protocol.retain_available = mqtt.retain_available;
    protocol.response_information = optional(&mqtt.response_information).map(Into::into);
    options
}

fn cluster(ConfigTables { cluster, node, .. }: &ConfigTables) -> BrokerClusterOptions {
    let (secret, seeds) = match optional(&cluster.join) {
        Some(Invitation { secret, seeds }) => (Some(secret), seeds),
        None => (optional(&cluster.secret), cluster.seeds.clone()),
    };
    let node = NodeOptions {
        name: if *node.name == DEFAULT_NAME { String::new() } else { node.name.clone() },
        zone: optional(&cluster.zone).unwrap_or_default(),
        addresses: optional(&cluster.advertise).unwrap_or_default(),
        seeds,
        is_witness: cluster.witness,
        is_wan: cluster.network == NetworkType::Wan,
        has_five_voters: *cluster.voters == 5,
        is_first: false, // the broker knows
        redundancy: Redundancy {
            copies: to_usize(*cluster.copies),
            under_replicated: cluster.under_replicated,
            copy_sync: cluster.copy_sync,
        },
    };
    let defaults = BrokerClusterOptions::default();
    let default_take_over = if node.is_wan { WAN_TAKE_OVER } else { defaults.failover_timeout };
    BrokerClusterOptions {
        failover_timeout: optional(&cluster.failover_timeout).unwrap_or(default_take_over),
        secret,
        is_remembered: cluster.join.is_some(),
        bind: cluster.bind.iter().flat_map(|address| address.sockets()).next().unwrap_or(defaults.bind),
        node,
        under_replicated_by_topic: by_topic([
            (&cluster.topics_accept, UnderReplicated::Accept),
            (&cluster.topics_wait, UnderReplicated::Wait),
            (&cluster.topics_reject, UnderReplicated::Reject),
        ]),
        synced_topics: cluster.topics_copy_sync.clone(),
    }
}

fn data(ConfigTables { storage, sessions, .. }: &ConfigTables, machine: &dyn Machine) -> Option<DataOptions> {
    let directory = optional(&storage.directory)?;
    let store = StoreOptions {
        sync: match storage.sync {
            SyncPoint::Background => StoreSync::Background,
            SyncPoint::Batch => StoreSync::Batch,
            SyncPoint::Each => StoreSync::Each,
        },
        budget_bytes: optional(&storage.disk_limit).unwrap_or_else(|| disk_bytes(machine, &directory)),
        sync_interval: *storage.sync_interval,
        delivery_wait: *storage.delivery_wait,
        gather: *storage.commit_delay,
        daily_write_budget_bytes: *storage.daily_write_budget,
        evicts: sessions.overflow == SessionOverflow::DropOldest,
        ..StoreOptions::default()
    };
    Some(DataOptions { directory, store })
}

/// Returns the default disk limit: 4 GiB, or half of the free space if that is less. Existing files in the directory
/// count as free space, so the limit stays the same across restarts. The limit is never less than the size of those
/// files, so messages are not evicted just because another program filled the disk.
#[must_use]
pub fn disk_bytes(machine: &dyn Machine, folder: &Path) -> u64 {
    let used = machine.used_bytes(folder);
    let Some(free) = machine.free_bytes(folder) else { return DISK_BYTES.max(used.saturating_mul(2)) };
    let half = used.saturating_add(free) / 2;
    // Logs discard their oldest records to keep an eighth of the limit free.
    let for_logs = used.div_ceil(7).min(machine.log_bytes(folder));
    let kept = used.saturating_add((used / 2).min(free / 4 * 3).max(for_logs));
    half.clamp(storage::BUDGET_BYTES_MIN, DISK_BYTES).max(kept)
}

// The key types already bound these numbers. If the target type is narrower, saturating at its maximum means no limit.

fn to_usize(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

fn to_u32(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

fn to_u16(number: u64) -> u16 {
    u16::try_from(number).unwrap_or(u16::MAX)
}

#[cfg(test)]
#[path = "../settings_tests.rs"]
mod tests;
