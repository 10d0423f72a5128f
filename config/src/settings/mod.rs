//! Builds the options of the crates from the effective configuration.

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

use primer::internal::cluster::{ClusterOptions as NodeOptions, Redundancy, UnderReplicated};
use primer_bridge::BridgeDefinition;
use primer_broker::{
    DataOptions, Options,
    access::AccessFiles,
    cluster::{ClusterOptions, Invitation},
    options::{Dialect, MEMORY_PER_BUDGET_BYTE, Overlap, ShareStrategy},
    storage::{self, Sync},
};
use primer_core::{backlog::OverflowPolicy, quantity::size_text};
use primer_diagnostic::Diagnostic;
use primer_login::{HookOptions, JwtOptions};
use primer_mqtt::codec::packet::QoS;

use self::memory::MemoryLimits;
use crate::{
    Machine,
    effective::{Effective, Entry, Listener, table_of},
    layers::{self, Flags, variables::Scope},
    problem::{Faults, Origin, Problem, Problems},
    schema::{
        Transport,
        tables::{DeniedPublish, Links, LogFormat, Overflow, Share, SyncPoint, Tables},
    },
    site::{HOSTNAME, NODE_NAME},
    values::{Filters, optional},
};

/// Default limit of the disk in bytes, unless half of the free space is less.
const DISK_BYTES: u64 = 4 << 30;

/// Highest limit of bytes that are counted in a `usize`, so that the count can pass the limit without overflow.
const COUNTED_BYTES_MAX: usize = usize::MAX / 2;

/// Default of `cluster.failover_timeout` in a WAN. A modem that changes its cell or dials again is back by then.
const WAN_TAKE_OVER: Duration = Duration::from_secs(30);

/// Default name of the broker. In a cluster, the name of the machine is used instead, so that nodes have different
/// names.
const DEFAULT_NAME: &str = "primer";

/// Options for access control.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Access {
    /// True if clients without a user name may connect.
    pub allow_anonymous: bool,
    /// Files with users and their rights.
    pub files: AccessFiles,
    /// Listeners with files of their own, by name.
    pub realms: BTreeMap<String, AccessFiles>,
    /// True if the rules about topics apply to bridges.
    pub restrict_bridges: bool,
    /// True if a listener is a socket for operators.
    pub has_operators_socket: bool,
    /// Users with their passwords.
    pub users: Vec<(String, String)>,
    /// True if any user may resume a session by its client identifier.
    pub share_sessions: bool,
    /// Options for tokens, if a key is configured.
    pub jwt: Option<JwtOptions>,
    /// Options of the hook, if its URL is configured.
    pub hook: Option<HookOptions>,
}

/// Options of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Log {
    /// Log level: `error`, `warn`, `info`, `debug` or `trace`.
    pub level: String,
    /// True if each line is a JSON object.
    pub is_json: bool,
}

/// Limits for each call of a rule.
#[derive(Debug, Clone, Copy)]
pub struct RuleLimits {
    /// Processor time at stage `queued`.
    pub timeout: Duration,
    /// Processor time at stage `ingress`.
    pub ingress_timeout: Duration,
    /// Memory.
    pub memory_bytes: usize,
}

/// A valid configuration.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Options of the broker.
    pub broker: Options,
    /// Options for access control.
    pub access: Access,
    /// Names and definitions of the bridges, sorted by name.
    pub bridges: Vec<(String, BridgeDefinition)>,
    /// Options of the device registry; `None` if the registry is off.
    pub devices: Option<devices::Devices>,
    /// Folder of the mapping rules.
    pub rules: Option<PathBuf>,
    /// Limits for each call of a rule.
    pub rule_limits: RuleLimits,
    /// Maximum duration of a graceful stop.
    pub drain_timeout: Duration,
    /// Options of the log.
    pub log: Log,
    /// Options of the HTTP server.
    pub http: http::Http,
    /// Values of the built-in variables.
    pub variables: BTreeMap<String, String>,
    /// Names of the variables that the files have used.
    pub used_variables: BTreeSet<String>,
    /// Problems that do not make the configuration invalid.
    pub warnings: Vec<Problem>,
    /// Effective value and origin of each key.
    pub effective: Effective,
}

/// Difference between two configurations in one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// Full name of the key; `listeners.KIND.NAME` for an added or removed listener.
    pub name: String,
    /// True if a running broker applies the new value.
    pub is_live: bool,
    /// Old and new value as TOML, without secrets.
    pub says: String,
}

/// Values of all layers, before the checks that combine keys.
#[derive(Clone, Copy)]
struct Loaded<'a> {
    tables: &'a Tables,
    listeners: &'a [Listener],
    /// Origins, for messages, and the definitions of queues, logs and bridges.
    effective: &'a Effective,
}

impl Loaded<'_> {
    fn fault(self, problems: &mut Problems, key: &str, says: impl Into<Diagnostic>) {
        problems.fault(&self.effective.origin(key), key, says);
    }

    fn warn(self, problems: &mut Problems, key: &str, says: impl Into<Diagnostic>) {
        problems.warn(&self.effective.origin(key), key, says);
    }
}

/// Loads the configuration: the defaults, the file with its included files, the environment, the command line.
/// `environment` must include [`HOSTNAME`].
///
/// # Errors
/// All faults, each in one line with its place.
pub fn load(flags: &Flags, environment: &BTreeMap<String, String>, machine: &dyn Machine) -> Result<Settings, Faults> {
    let used = RefCell::default();
    let read = |node_name: &str| {
        let mut variables = environment.clone();
        variables.insert(NODE_NAME.to_owned(), node_name.to_owned());
        let mut problems = Problems::default();
        let layers = layers::read(flags, Scope { variables: &variables, machine, used: &used }, &mut problems);
        (Effective::new(layers, &mut problems), problems)
    };
    // Files can refer to the node name, which any layer can set, so a first pass finds that name.
    let host_name = environment.get(HOSTNAME).cloned().unwrap_or_default();
    let node_name = String::clone(&read(&host_name).0.tables().node.name);
    let node_name = if node_name == DEFAULT_NAME { host_name.clone() } else { node_name };
    let (effective, mut problems) = read(&node_name);
    let tables = effective.tables();
    let listeners = effective.enabled_listeners();
    let loaded = Loaded { tables: &tables, listeners: &listeners, effective: &effective };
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
        log: Log { level: tables.log.level.name().to_owned(), is_json: tables.log.format == LogFormat::Json },
        http: http::options(loaded),
        variables: [(HOSTNAME.to_owned(), host_name), (NODE_NAME.to_owned(), node_name)].into(),
        used_variables: used.take(),
        warnings: problems.warnings,
        effective,
    })
}

impl Settings {
    /// Returns the number of listeners whose addresses come from a file.
    #[must_use]
    pub fn listeners_of_file(&self) -> usize {
        let bind = |(transport, name)| self.effective.origin(&format!("{}.bind", table_of(transport, name)));
        self.effective.listeners().map(bind).filter(|origin| matches!(origin, Origin::File { .. })).count()
    }

    /// Returns true if a password file, users or an authority are configured.
    #[must_use]
    pub fn asks_for_passwords(&self) -> bool {
        let access = &self.access;
        access.files.has_users() || !access.users.is_empty() || access.jwt.is_some() || access.hook.is_some()
    }

    /// Returns true if the configuration sets `access.allow_anonymous`.
    #[must_use]
    pub fn says_allow_anonymous(&self) -> bool {
        self.effective.origin("access.allow_anonymous") != Origin::Default
    }

    /// Returns true if `tcp.default` is the only listener and no layer sets its address.
    #[must_use]
    pub fn has_default_listener(&self) -> bool {
        self.effective.listeners().eq([(Transport::Tcp, "default")])
            && self.effective.origin("listeners.tcp.default.bind") == Origin::Default
    }

    /// Returns the default of a key that is derived from the available memory.
    fn memory_default(&self, key: &str) -> Option<u64> {
        match key {
            "node.memory_limit" => Some((self.broker.node.memory_bytes_max * MEMORY_PER_BUDGET_BYTE) as u64),
            "mqtt.max_packet_size" => Some(self.broker.protocol.packet_bytes_max.into()),
            "rules.memory_limit" => Some(self.rule_limits.memory_bytes as u64),
            _ => None,
        }
    }

    /// Returns the change of one key, which has `entry` in `new`. A key also changes if its derived default does.
    fn key_difference(&self, new: &Self, name: String, entry: &Entry) -> Option<Difference> {
        let before = self.effective.get(&name)?;
        let change = if before.has_value(entry.value.as_ref()) {
            let (from, to) =
                self.memory_default(&name).zip(new.memory_default(&name)).filter(|(from, to)| from != to)?;
            format!("default changed from {} to {} with the memory limit", size_text(from), size_text(to))
        } else {
            let shown = |entry: &Entry| entry.to_toml().unwrap_or_else(|| "(not set)".to_owned());
            format!("changed from {} to {}", shown(before), shown(entry))
        };
        let note = entry.key.reload_note.map(|note| format!("; {note}")).unwrap_or_default();
        Some(Difference { name, is_live: entry.key.is_live, says: change + &note })
    }

    /// Returns the differences between this configuration and a new configuration. Definitions are not
    /// compared, and neither are certificates with unchanged paths.
    #[must_use]
    pub fn differences(&self, new: &Self) -> Vec<Difference> {
        let mut differences: Vec<_> =
            new.effective.entries().filter_map(|(name, entry)| self.key_difference(new, name, entry)).collect();
        let old = &self.effective;
        let new = &new.effective;
        let listeners = [(old, new, "removed"), (new, old, "added")];
        for (those, others, says) in listeners {
            for (transport, name) in those.listeners().filter(|it| !others.listeners().any(|other| other == *it)) {
                let name = table_of(transport, name);
                differences.push(Difference { name, is_live: true, says: says.to_owned() });
            }
        }
        differences
    }
}

fn access(Loaded { tables, listeners, .. }: Loaded<'_>) -> Access {
    Access {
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

fn access_files(tables: &Tables) -> AccessFiles {
    AccessFiles {
        password_file: optional(&tables.access.password_file),
        acl_file: optional(&tables.access.acl_file),
        dynamic_security_file: optional(&tables.access.dynamic_security_file),
    }
}

/// Returns true if the configuration has users, or an authority that can admit clients.
fn has_logins(tables: &Tables) -> bool {
    let has_users = !tables.access.users.is_empty() || access_files(tables).has_users();
    has_users || login::jwt(&tables.jwt).is_some() || tables.hook.url.is_some()
}

fn allows_anonymous(tables: &Tables) -> bool {
    tables.access.allow_anonymous.unwrap_or_else(|| !has_logins(tables))
}

/// Pairs each filter with the policy of its list.
fn by_topic<P: Copy>(lists: [(&Filters, P); 3]) -> Vec<(String, P)> {
    let pairs = lists.into_iter().flat_map(|(filters, policy)| filters.iter().map(move |it| (it.clone(), policy)));
    pairs.collect()
}

fn broker(Loaded { tables, listeners, .. }: Loaded<'_>, machine: &dyn Machine) -> Options {
    let Tables { node, access, mqtt, sessions, storage, devices, .. } = tables;
    let mut options = Options {
        listeners: listeners.iter().flat_map(listeners::options).collect(),
        node_name: node.name.clone(),
        data: data(tables, machine),
        durability: by_topic([
            (&storage.topics_background, Sync::Background),
            (&storage.topics_batch, Sync::Batch),
            (&storage.topics_each, Sync::Each),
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
        dialect: if mqtt.emqx_queues { Dialect::Emqx } else { Dialect::Standard },
        overlap: if mqtt.allow_duplicate_messages { Overlap::CopyEach } else { Overlap::OneCopy },
        share: match sessions.share_strategy {
            Share::RoundRobin => ShareStrategy::RoundRobin,
            Share::Sticky => ShareStrategy::StickyByPublisher,
        },
        overflow_to_dead_letters: sessions.overflow == Overflow::DeadLetter,
        sys_interval: *tables.sys.interval,
        cluster: cluster(tables),
        ..Options::default()
    };
    let memory = MemoryLimits::of(tables, machine);
    options.node.memory_bytes_max = memory.budget_bytes();
    options.queue.messages_max = optional(&sessions.max_queued_messages).map_or(usize::MAX, to_usize);
    options.queue.bytes_max = optional(&sessions.max_queued_bytes).map_or(usize::MAX, to_usize).min(COUNTED_BYTES_MAX);
    options.queue.overflow = match sessions.overflow {
        Overflow::DropOldest => OverflowPolicy::DropOldest,
        Overflow::DeadLetter | Overflow::Reject => OverflowPolicy::Reject,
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

fn cluster(Tables { cluster, node, .. }: &Tables) -> ClusterOptions {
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
        is_wan: cluster.network == Links::Wan,
        has_five_voters: *cluster.voters == 5,
        is_first: false, // the broker knows
        redundancy: Redundancy {
            copies: to_usize(*cluster.copies),
            under_replicated: cluster.under_replicated,
            copy_sync: cluster.copy_sync,
        },
    };
    let usual = ClusterOptions::default();
    let usual_take_over = if node.is_wan { WAN_TAKE_OVER } else { usual.failover_timeout };
    ClusterOptions {
        failover_timeout: optional(&cluster.failover_timeout).unwrap_or(usual_take_over),
        secret,
        is_remembered: cluster.join.is_some(),
        bind: cluster.bind.iter().flat_map(|address| address.sockets()).next().unwrap_or(usual.bind),
        node,
        short_by_topic: by_topic([
            (&cluster.topics_accept, UnderReplicated::Accept),
            (&cluster.topics_wait, UnderReplicated::Wait),
            (&cluster.topics_reject, UnderReplicated::Reject),
        ]),
        synced_topics: cluster.topics_copy_sync.clone(),
    }
}

fn data(Tables { storage, sessions, .. }: &Tables, machine: &dyn Machine) -> Option<DataOptions> {
    let directory = optional(&storage.directory)?;
    let store = storage::Options {
        sync: match storage.sync {
            SyncPoint::Background => Sync::Background,
            SyncPoint::Batch => Sync::Batch,
            SyncPoint::Each => Sync::Each,
        },
        budget_bytes: optional(&storage.disk_limit).unwrap_or_else(|| disk_bytes(machine, &directory)),
        sync_interval: *storage.sync_interval,
        delivery_wait: *storage.delivery_wait,
        gather: *storage.commit_delay,
        daily_write_budget_bytes: *storage.daily_write_budget,
        evicts: sessions.overflow == Overflow::DropOldest,
        ..storage::Options::default()
    };
    Some(DataOptions { directory, store })
}

/// Returns the default limit of the disk: 4 GiB, or half of the free space if that is less. Existing files in the
/// folder count as free space, so the limit is the same at the next start. The limit is never below the size of these
/// files: messages are not evicted because another program has filled the disk.
#[must_use]
pub fn disk_bytes(machine: &dyn Machine, folder: &Path) -> u64 {
    let used = machine.used_bytes(folder);
    let Some(free) = machine.free_bytes(folder) else { return DISK_BYTES.max(used.saturating_mul(2)) };
    let half = used.saturating_add(free) / 2;
    // Logs give up their oldest records to keep an eighth of the limit free.
    let for_logs = used.div_ceil(7).min(machine.log_bytes(folder));
    let kept = used.saturating_add((used / 2).min(free / 4 * 3).max(for_logs));
    half.clamp(storage::BUDGET_BYTES_MIN, DISK_BYTES).max(kept)
}

// The types of the keys bound the numbers. If a type of this machine is smaller, its maximum means no bound.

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
