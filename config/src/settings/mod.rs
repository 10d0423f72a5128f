//! Builds the options of the crates from the effective configuration.

mod checks;
pub(crate) mod devices;
pub(crate) mod http;
mod listeners;
mod login;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use primer::cluster::{ClusterOptions as NodeOptions, CopySync, Redundancy, UnderReplicated};
use primer_bridge::BridgeDefinition;
use primer_broker::{
    DataOptions, Options,
    access::AccessFiles,
    cluster::{ClusterOptions, Invitation, Secret},
    journal::{self, Sync},
    options::{Dialect, Overlap, ShareStrategy},
};
use primer_core::backlog::OverflowPolicy;
use primer_login::{HookOptions, JwtOptions};
use primer_mqtt::codec::packet::QoS;

use crate::{
    Machine, bridges,
    effective::{Effective, table_of},
    layers::{self, Flags},
    problem::{Faults, Origin, Problem, Problems},
    schema::Transport,
    value::Value,
};

/// Default limit of the disk in bytes, unless half of the free space is less.
const DISK_BYTES: u64 = 4 << 30;

/// Highest default of `node.memory_limit`. A 32-bit process has 3 GiB of addresses, whatever the machine has.
const MEMORY_BYTES_DEFAULT_MAX: u64 = if cfg!(target_pointer_width = "32") { 1 << 30 } else { 1 << 62 };

/// Highest limit of bytes that are counted in a `usize`, so that the count can pass the limit without overflow.
const COUNTED_BYTES_MAX: usize = usize::MAX / 2;

/// Default of `cluster.take_over_after` in a WAN. A modem that changes its cell or dials again is back by then.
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
    /// Problems that do not make the configuration invalid.
    pub warnings: Vec<Problem>,
    /// Effective value and origin of each key.
    pub effective: Effective,
}

/// Difference between two configurations in one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// Full name of the key; `queues.PATTERN` for a queue, `listeners.KIND.NAME` for an added or removed listener.
    pub name: String,
    /// True if a running broker applies the new value.
    pub is_live: bool,
    /// Old and new value as TOML, without secrets.
    pub says: String,
}

/// Loads the configuration: the defaults, the file with its included files, the environment, the command line.
///
/// # Errors
/// All faults, each in one line with its place.
pub fn load(flags: &Flags, environment: &BTreeMap<String, String>, machine: &dyn Machine) -> Result<Settings, Faults> {
    let mut problems = Problems::default();
    let layers = layers::read(flags, environment, machine, &mut problems);
    let effective = Effective::new(layers, &mut problems);
    checks::run(&effective, machine, &mut problems);
    http::check(&effective, &mut problems);
    login::check(&effective, &mut problems);
    devices::check(&effective, &mut problems);
    if !problems.faults.is_empty() {
        return Err(Faults(problems.faults));
    }
    Ok(Settings {
        broker: broker(&effective, machine),
        access: access(&effective),
        bridges: effective.bridges.iter().map(|(name, rule)| (name.clone(), rule.definition.clone())).collect(),
        devices: devices::options(&effective),
        rules: effective.path("rules.directory"),
        rule_limits: RuleLimits {
            timeout: effective.time("rules.timeout").unwrap_or_default(),
            ingress_timeout: effective.time("rules.ingress_timeout").unwrap_or_default(),
            memory_bytes: effective.number("rules.memory_limit").unwrap_or_default() as usize,
        },
        drain_timeout: effective.time("node.drain_timeout").unwrap_or_default(),
        log: Log {
            level: effective.text("log.level").unwrap_or_default().to_owned(),
            is_json: effective.text("log.format") == Some("json"),
        },
        http: http::options(&effective),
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
        self.access.files.has_users() || !self.access.users.is_empty() || login::is_on(&self.effective)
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

    /// Returns the differences between this configuration and a new configuration. Certificates with unchanged paths
    /// are not listed, although a reload reads them again.
    #[must_use]
    pub fn differences(&self, new: &Self) -> Vec<Difference> {
        let old = &self.effective;
        let new = &new.effective;
        let mut differences = Vec::new();
        for (name, entry) in new.entries() {
            let Some(before) = old.get(&name) else { continue };
            if before.value != entry.value {
                let shown = |value: &Option<Value>| value.as_ref().map_or("nothing".to_owned(), Value::to_toml);
                let says = format!("{} becomes {}", shown(&before.value), shown(&entry.value));
                differences.push(Difference { name, is_live: entry.key.is_live, says });
            }
        }
        let listeners = [(old, new, "it is taken away"), (new, old, "it is new")];
        for (those, others, says) in listeners {
            for (transport, name) in those.listeners().filter(|it| !others.listeners().any(|other| other == *it)) {
                let name = table_of(transport, name);
                differences.push(Difference { name, is_live: true, says: says.to_owned() });
            }
        }
        let removed = old
            .logs
            .keys()
            .filter(|name| !new.logs.contains_key(*name))
            .map(|name| (name, "it is taken away; the log stays until `primer log rm`"));
        let defined = new
            .logs
            .iter()
            .filter(|(name, rule)| old.logs.get(*name).is_none_or(|old| old.definition != rule.definition));
        for (name, says) in removed.chain(defined.map(|(name, _)| (name, "it has a new definition"))) {
            differences.push(Difference {
                name: crate::queues::table_key("logs", name),
                is_live: true,
                says: says.to_owned(),
            });
        }
        differences.extend(bridge_differences(old, new));
        let rule = |those: &Effective, pattern: &str| {
            those.queues().find(|rule| rule.pattern == pattern).map(|rule| rule.definition.clone())
        };
        let mut patterns: Vec<&str> = old.queues().chain(new.queues()).map(|rule| rule.pattern.as_str()).collect();
        patterns.sort_unstable();
        patterns.dedup();
        for pattern in patterns {
            // A running node accepts new definitions, but does not remove any.
            let (is_live, says) = match (rule(old, pattern), rule(new, pattern)) {
                (Some(before), Some(after)) if before == after => continue,
                (Some(_), Some(_)) => (true, "it is changed, for queues that are made from now on"),
                (Some(_), None) => (false, "it is taken away"),
                _ => (true, "it is new"),
            };
            let name = crate::queues::key_of(pattern);
            differences.push(Difference { name, is_live, says: says.to_owned() });
        }
        differences
    }
}

/// Returns the differences of the bridges. A running broker applies each difference.
fn bridge_differences(old: &Effective, new: &Effective) -> Vec<Difference> {
    let removed = old.bridges.keys().filter(|name| !new.bridges.contains_key(*name));
    let removed = removed.map(|name| (name, "it is taken away; waiting messages stay in its queues".to_owned()));
    let defined = new.bridges.iter().filter_map(|(name, rule)| {
        let Some(before) = old.bridges.get(name) else { return Some((name, "it is new".to_owned())) };
        let keys = bridges::changed_keys(&before.definition, &rule.definition);
        (!keys.is_empty()).then(|| (name, format!("it has new values of {}", keys.join(", "))))
    });
    let difference = |(name, says): (&String, String)| Difference {
        name: crate::queues::table_key("bridges", name),
        is_live: true,
        says,
    };
    removed.chain(defined).map(difference).collect()
}

fn access(effective: &Effective) -> Access {
    let users =
        if let Some(Value::Users(users)) = effective.value("access.users") { users.clone() } else { Vec::new() };
    let files = listeners::files(effective, "access");
    let allow_anonymous = effective.boolean("access.allow_anonymous");
    Access {
        allow_anonymous: allow_anonymous.unwrap_or(users.is_empty() && !files.has_users() && !login::is_on(effective)),
        files,
        realms: listeners::realms(effective),
        has_operators_socket: listeners::options(effective).iter().any(|listener| listener.trusts_operators),
        restrict_bridges: effective.boolean("access.restrict_bridges") == Some(true),
        users,
        share_sessions: effective.boolean("access.share_sessions") == Some(true),
        jwt: login::jwt(effective),
        hook: login::hook(effective),
    }
}

/// Returns the durability of publishes by topic filter.
fn durability(effective: &Effective) -> Vec<(String, Sync)> {
    let lists = [
        ("storage.topics_background", Sync::Background),
        ("storage.topics_batch", Sync::Batch),
        ("storage.topics_each", Sync::Each),
    ];
    lists.into_iter().flat_map(|(key, sync)| filters(effective, key).map(move |filter| (filter, sync))).collect()
}

/// Values of `cluster.under_replicated`.
const UNDER_REPLICATED: [(&str, UnderReplicated); 3] =
    [("accept", UnderReplicated::Accept), ("wait", UnderReplicated::Wait), ("reject", UnderReplicated::Reject)];

fn filters(effective: &Effective, key: &str) -> std::vec::IntoIter<String> {
    Vec::from(effective.texts(key)).into_iter()
}

fn broker(effective: &Effective, machine: &dyn Machine) -> Options {
    let number = |name: &str| effective.number(name).unwrap_or_default();
    let is = |name: &str| effective.boolean(name).unwrap_or_default();
    let overflow = effective.text("sessions.overflow").unwrap_or_default();
    let mut options = Options {
        listeners: listeners::options(effective),
        logs: effective.logs.iter().map(|(name, rule)| (name.clone(), rule.definition.clone())).collect(),
        queues: effective.queues().map(|rule| (rule.pattern.clone(), rule.definition.clone())).collect(),
        node_name: effective.text("node.name").unwrap_or_default().to_owned(),
        data: data(effective, machine, overflow == "drop_oldest"),
        durability: durability(effective),
        reveals_denials: is("access.reveal_denials"),
        drops_denied: effective.text("access.denied_publish") == Some("drop"),
        connections_max: to_usize(number("mqtt.max_connections")),
        connection_rate_max: to_u32(number("mqtt.max_connection_rate")),
        connect_timeout: effective.time("mqtt.connect_timeout").unwrap_or_default(),
        publish_rate_max: to_u32(number("mqtt.max_publish_rate")),
        byte_rate_max: to_u32(number("mqtt.max_byte_rate")),
        connection_quotas: devices::quotas(effective, "devices.connection_quotas"),
        publish_quotas: devices::quotas(effective, "devices.publish_quotas"),
        outbox_bytes_max: to_usize(number("sessions.max_outbox")),
        disconnect_slow_consumers: is("sessions.disconnect_slow_consumers"),
        queue_qos0: is("sessions.queue_qos0"),
        dialect: if is("mqtt.emqx_queues") { Dialect::Emqx } else { Dialect::Standard },
        overlap: if is("mqtt.copy_each_overlap") { Overlap::CopyEach } else { Overlap::OneCopy },
        share: match effective.text("sessions.share") {
            Some("sticky") => ShareStrategy::StickyByPublisher,
            _ => ShareStrategy::RoundRobin,
        },
        sys_interval: effective.time("sys.interval").unwrap_or_default(),
        cluster: cluster(effective),
        ..Options::default()
    };
    let memory_bytes = effective
        .number("node.memory_limit")
        .unwrap_or_else(|| MEMORY_BYTES_DEFAULT_MAX.min(machine.memory_bytes() / 2));
    options.node.memory_bytes_max = to_usize(memory_bytes).min(COUNTED_BYTES_MAX);
    options.queue.messages_max = to_usize(number("sessions.max_queued_messages"));
    options.queue.bytes_max = to_usize(number("sessions.max_queued_bytes")).min(COUNTED_BYTES_MAX);
    options.queue.overflow =
        if overflow == "drop_oldest" { OverflowPolicy::DropOldest } else { OverflowPolicy::Reject };
    options.overflow_to_dead_letters = overflow == "dead_letter";
    let protocol = &mut options.protocol;
    protocol.packet_bytes_max = to_u32(number("mqtt.max_packet_size"));
    protocol.receive_maximum = to_u16(number("mqtt.receive_maximum"));
    protocol.inflight_max = to_u16(number("mqtt.max_inflight"));
    protocol.alias_maximum = to_u16(number("mqtt.topic_alias_maximum"));
    protocol.keep_alive_max_s = to_u16(effective.time("mqtt.max_keep_alive").unwrap_or_default().as_secs());
    protocol.session_expiry_max_s =
        effective.time("mqtt.max_session_expiry").map_or(u32::MAX, |time| to_u32(time.as_secs()));
    protocol.qos_max = match number("mqtt.max_qos") {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        _ => QoS::ExactlyOnce,
    };
    protocol.retain_available = is("mqtt.retain_available");
    protocol.response_information = effective.text("mqtt.response_information").map(Into::into);
    options
}

fn cluster(effective: &Effective) -> ClusterOptions {
    let texts = |key| effective.texts(key).to_vec();
    let secret = |key| match effective.value(key) {
        Some(Value::Secret(text)) => Some(text.as_str()),
        _ => None,
    };
    let joined: Option<Invitation> = secret("cluster.join").and_then(|text| text.parse().ok());
    let is_remembered = joined.is_some();
    let (secret, seeds) = match joined {
        Some(Invitation { secret, seeds }) => (Some(secret), seeds),
        None => (secret("cluster.secret").and_then(|text| Secret::new(text).ok()), texts("cluster.seeds")),
    };
    let bind = match effective.value("cluster.bind") {
        Some(Value::Addresses(addresses)) => addresses.first().and_then(|one| one.sockets().into_iter().next()),
        _ => None,
    };
    let name = effective.text("node.name").filter(|name| *name != DEFAULT_NAME);
    let node = NodeOptions {
        name: name.unwrap_or_default().to_owned(),
        zone: effective.text("cluster.zone").unwrap_or_default().to_owned(),
        addresses: texts("cluster.advertise"),
        seeds,
        is_witness: effective.boolean("cluster.witness") == Some(true),
        is_wan: effective.text("cluster.network") == Some("wan"),
        has_five_voters: effective.number("cluster.voters") == Some(5),
        is_first: false, // the broker knows
        redundancy: Redundancy {
            copies: effective.number("cluster.copies").and_then(|copies| copies.try_into().ok()).unwrap_or(1),
            under_replicated: UNDER_REPLICATED
                .into_iter()
                .find(|(name, _)| effective.text("cluster.under_replicated") == Some(name))
                .unwrap_or_default()
                .1,
            copy_sync: if effective.text("cluster.copy_sync") == Some("batch") {
                CopySync::Batch
            } else {
                CopySync::Memory
            },
        },
    };
    let by_topic =
        |(name, short)| filters(effective, &format!("cluster.topics_{name}")).map(move |filter| (filter, short));
    let usual_take_over = if node.is_wan { WAN_TAKE_OVER } else { ClusterOptions::default().take_over_after };
    ClusterOptions {
        take_over_after: effective.time("cluster.take_over_after").unwrap_or(usual_take_over),
        secret,
        is_remembered,
        bind: bind.unwrap_or_else(|| ClusterOptions::default().bind),
        node,
        short_by_topic: UNDER_REPLICATED.into_iter().flat_map(by_topic).collect(),
        synced_topics: filters(effective, "cluster.topics_copy_sync").collect(),
    }
}

fn data(effective: &Effective, machine: &dyn Machine, evicts: bool) -> Option<DataOptions> {
    let directory = effective.path("storage.directory")?;
    let store = journal::Options {
        sync: match effective.text("storage.sync") {
            Some("background") => Sync::Background,
            Some("each") => Sync::Each,
            _ => Sync::Batch,
        },
        budget_bytes: effective.number("storage.disk_limit").unwrap_or_else(|| disk_bytes(machine, &directory)),
        sync_interval: effective.time("storage.sync_interval").unwrap_or_default(),
        delivery_wait: effective.time("storage.delivery_wait").unwrap_or_default(),
        gather: effective.time("storage.gather").unwrap_or_default(),
        daily_write_budget_bytes: effective.number("storage.daily_write_budget").unwrap_or_default(),
        evicts,
        ..journal::Options::default()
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
    half.clamp(journal::BUDGET_BYTES_MIN, DISK_BYTES).max(kept)
}

// The table of keys bounds the numbers. If a type of this machine is smaller, its maximum means no bound.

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
