//! Property test: any valid site file survives `apply`, `export` and a second `apply` on another site.

use std::{collections::BTreeSet, fmt::Write};

use super::site_files::Site;

const SEEDS: u64 = 12;

/// Settings that must be specified together, with non-default values. `|` separates alternatives.
type Choices = &'static [&'static str];

const HASH: &str = "password_hash = '$6$c2FsdHNhbHRzYWx0$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=='";

const PERMISSIONS: Choices =
    &["read = ['r/#', 'r/ü \"x\"'] | read = ['$${literal}']", "write = ['w/+']", "readwrite = ['b']"];

const USER: Choices = &[
    "password = '${UNSET:-one}' | password = 'two $${x}'",
    "permissions = 'admin' | permissions = 'sensor' | permissions = 'tasmota'; topic = 'tasmota_A1B2C3'",
];

const DEVICE: Choices =
    &["user = 'u1' | user = 'u2'", "groups = ['b', 'a']", "tags = { 'hall $${x}' = 'süd', line = '7' }"];

const CONSUMERS: Choices = &[
    "bind = ['a/#', 'b/+'] | bind = ['c']",
    "max_bytes = '3M' | max_bytes = 1000001",
    "max_messages = 500 | max_messages = '18000000000000000000'",
    "key = 'topic' | key = 'publisher' | key = 'property:unit'",
    "by_key = true",
    "at_most_once = true",
    "max_deliveries = 0 | max_deliveries = 3",
    "lease = '1500ms' | lease = 90",
    "prefetch = 7",
    "explicit_ack = true",
    "groups = { billing = { prefetch = 2, explicit_ack = false }, audit = { by_key = true, at_most_once = true } }",
];

const QUEUE: Choices = &[
    "overflow = 'reject' | overflow = 'drop_oldest' | overflow = 'dead_letter'",
    "ttl = '36h'",
    "retry_delay = 0 | retry_delay = '2m'",
    "group_expiry = 'never' | group_expiry = '1d'",
    "dedupe_window = '10m'",
    "priority = 0 | priority = 9",
    "sync = 'background'",
    "local = true | copies = 3 | copies = 'all'",
    "under_replicated = 'wait' | under_replicated = 'reject'",
    "copy_sync = 'memory' | copy_sync = 'batch'",
];

const LOG: Choices = &[
    "max_age = 'never' | max_age = '1h'",
    "copies = 1 | copies = 5",
    "replication = 'parallel'",
    "sync = 'background'",
    "when_blocked = 'reject'",
];

const BRIDGE: Choices = &[
    "enabled = false",
    "node = 'elsewhere'",
    "username = 'u'; password = 'p\"w $${x}' | username = 'u'; password_file = 'cloud.password'",
    "ack_timeout = '5s'",
    "retry = ['2s', '1m', '10s']",
    "prefer_first = false",
    "lazy = { messages = 3, age = '1m', idle = '5s' }",
    "rate = 0.5 | rate = 100",
    "rate_bytes = '64K'",
    "max_packet_size = '1M'",
    "max_bytes = '10M' | max_bytes = 1000001",
    "max_messages = 1000",
    "overflow = 'reject'",
    "ttl = '2d'",
    "live_first = true",
    "timestamp = true",
    "wait_for_remote = '250ms'",
    "tcp_user_timeout = '20s'",
    "out = [{ topic = 'a/#', to = 'site/#', except = ['a/x'], qos = 1, lane = 'alarms', priority = 8, ttl = '1h', \
     max_bytes = '1M', max_messages = 5, overflow = 'reject', live_first = true }, { topic = 'b' }]",
];

const MQTT: Choices = &[
    "client_id = 'van-7'",
    "version = '3.1.1' | version = '5.0'",
    "keep_alive = '15s'",
    "session_expiry = '1d'",
    "cafile = 'ca.crt'; tls_use_os_certs = true | capath = '.'",
    "certfile = 'server.crt'; keyfile = 'server.key'",
    "alpn = 'mqtt'",
    "insecure = true",
    "tls_version = '1.3' | ciphers = 'ECDHE-ECDSA-AES128-GCM-SHA256'",
    "proxy = 'socks5h://u:secret@127.0.0.1:1'",
    "bind = '127.0.0.1'",
    "notify = 'state/%c'; notify_remote = false",
    "loop_detection = true | loop_detection = false",
    "compress = false",
    "receive_maximum = 10",
    "topic_alias_maximum = 0",
    "connections = 2",
    "retain = false",
    "in = [{ topic = 'down/#', to = 'in/#', qos = 2 }]",
];

const HTTP: Choices = &["batch = 10", "body = 'lines'", "headers = { Authorization = 'Bearer x', 'X-A~B' = 'y' }"];

const POSTGRES: Choices = &["table = 'plant.readings'", "columns = { t = 'topic', p = 'payload' }; upsert_key = ['t']"];

/// Each table's name, required settings, and optional settings.
const TABLES: &[(&str, &str, &[Choices])] = &[
    ("users.alice", "deny = ['d']", &[USER, PERMISSIONS]),
    ("users.hashed", HASH, &[]),
    ("users.'bridge/cloud'", "deny = ['d']", &[PERMISSIONS]),
    ("groups.'line 1'", "deny = ['%u/d']", &[PERMISSIONS]),
    ("acl.everybody", "deny = ['%c/d']", &[PERMISSIONS]),
    ("acl.anonymous", "deny = ['d']", &[PERMISSIONS]),
    ("devices.'pump.1'", "secret = '${UNSET:-pd_0123456789012345678901234567890123456789012}'", &[DEVICE]),
    ("devices.registry", "secret_hash = '00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff'", &[DEVICE]),
    ("devices.certified", "", &[DEVICE]),
    ("queues.jobs", "", &[CONSUMERS, QUEUE]),
    ("queues.'plant/+/alarms'", "", &[CONSUMERS, QUEUE]),
    ("queues.'$dead/jobs'", "", &[CONSUMERS, QUEUE]),
    ("queues.volatile", "sync = 'memory'", &[CONSUMERS]),
    ("logs.history", "", &[CONSUMERS, LOG]),
    ("logs.'all/time'", "max_bytes = 'unlimited'", &[LOG]),
    ("bridges.cloud", "address = ['mqtts://127.0.0.1:1', 'mqtts://127.0.0.1:2']", &[BRIDGE, MQTT]),
    ("bridges.azure", "address = 'mqtts://127.0.0.1:1'; sas_key = 'c2VjcmV0'", &[]),
    ("bridges.hook", "address = 'https://127.0.0.1:1/token?key=secret'", &[BRIDGE, HTTP]),
    ("bridges.database", "address = 'postgres://u:secret@127.0.0.1:1/plant'", &[POSTGRES]),
    (
        "bridges.kafka",
        "address = 'kafka://127.0.0.1:1'; username = 'u'; password = 'p'; sasl = 'scram-sha-512'; \
      out = [{ topic = 'k/+', to = 'readings', key = '+' }]",
        &[],
    ),
    ("rules.inline", "script = \"// '''\\r\\nrule(`a`, `x/#`, |msg| { print(`${msg.text}\\\\`); ok });\"", &[]),
    ("rules.'from.file'", "file = 'script.rhai'", &[]),
];

/// Settings that an export writes in a different form.
const REWRITTEN: [&str; 4] = ["password", "secret", "topic", "file"];

/// Returns a random file, and the header and setting names of each of its tables.
fn generate(seed: u64) -> (String, Vec<(String, Vec<&'static str>)>) {
    let mut random = primer_random::Random::new(seed);
    let mut file = format!("[require]\nlogin = {}\nacl = {}\n", random.below(2) == 0, random.below(2) == 0);
    let mut tables = Vec::new();
    // The first seeds set everything and cycle through the alternatives.
    let is_exhaustive = seed < 3;
    for (name, required, optional) in TABLES {
        if !is_exhaustive && random.below(6) == 0 {
            continue;
        }
        let mut lines = vec![*required];
        for choices in optional.concat() {
            let alternatives: Vec<&str> = choices.split(" | ").collect();
            if is_exhaustive || random.below(3) > 0 {
                let choice = if is_exhaustive { seed } else { random.below(6) };
                lines.push(alternatives[choice as usize % alternatives.len()]);
            }
        }
        // Scripts contain their own semicolons.
        let separator = if name.starts_with("rules.") { "\n" } else { "; " };
        let lines: Vec<&str> = lines.iter().flat_map(|line| line.split(separator)).collect();
        writeln!(file, "[{name}]\n{}", lines.join("\n")).expect("a string");
        let names = lines.iter().filter_map(|line| Some(line.split_once(" = ")?.0));
        tables.push((name.replace('\'', "\""), names.collect()));
    }
    (file, tables)
}

#[test]
fn random_site_survives_export_and_apply() {
    let [original, copy] = [Site::start(""), Site::start("")];
    super::login::write(&original.dir, "script.rhai", "rule(\"b\", \"y\", |msg| ok);\n");
    let export =
        |site: &Site| site.run(&format!("export --secrets {}", original.dir.path("secrets"))).text().to_owned();
    // Both sites keep their state, so later seeds update and delete what earlier ones created.
    for seed in 0..SEEDS {
        let (file, tables) = generate(seed);
        println!("seed {seed}:\n{file}");
        original.with_file("apply --prune --yes", &file).text();
        original.with_file("apply --prune", &file).printed(0, &["No changes."]);
        let exported = export(&original);
        for (table, names) in tables {
            let section = exported.split("\n[").find_map(|section| section.strip_prefix(&format!("{table}]\n")));
            let section = section.unwrap_or_else(|| panic!("[{table}] is missing:\n{exported}"));
            for name in names.iter().filter(|name| !REWRITTEN.contains(name)) {
                let is_exported = section.lines().any(|line| line.starts_with(&format!("{name} = ")));
                // A preset with its own topic is exported as plain rules.
                let is_expanded = *name == "permissions" && names.contains(&"topic");
                let is_list = exported.contains(&format!("[[{table}.{name}]]"));
                assert!(is_exported || is_expanded || is_list, "{table}.{name} is missing:\n{exported}");
            }
        }
        copy.with_file("apply --prune --yes", &exported).text();
        copy.with_file("diff --prune", &exported).printed(0, &["No changes."]);
        // This also compares the secret values, which an export does not show.
        let in_copy = format!("diff --prune {}", original.dir.path("site.toml"));
        copy.run(&in_copy).printed(0, &["No changes."]);
        assert_eq!(export(&copy), exported);
    }
}

/// Fails if a setting is added to a definition but not to the generator.
#[test]
fn generator_covers_every_setting() {
    let site = Site::start("");
    let generated: Vec<_> = (0..SEEDS).flat_map(|seed| generate(seed).1).collect();
    for kind in ["users", "groups", "devices", "queues", "logs", "bridges"] {
        let error = site.with_file("diff", &format!("[{kind}.x]\nzzzzzzzzzzzz = 1")).stderr;
        let markers = ["expected one of ", "valid settings: ", "valid settings are "];
        let list = markers.iter().find_map(|marker| error.split_once(marker)?.1.lines().next()).expect(&error);
        let matching = generated.iter().filter(|(table, _)| table.starts_with(kind));
        let mut covered: BTreeSet<&str> = matching.flat_map(|(_, names)| names).copied().collect();
        covered.extend(["permissions", "topic"].into_iter().filter(|_| kind == "groups")); // for users only
        let missing =
            Vec::from_iter(list.split(", ").map(|it| it.trim_matches('`')).filter(|it| !covered.contains(it)));
        assert!(missing.is_empty(), "{kind}: {missing:?}");
    }
}
