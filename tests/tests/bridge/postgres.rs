//! Tests a real PostgreSQL server as a bridge remote.

use primer_harness::{
    Client, ScratchDir,
    cli::against,
    eventually,
    wire::{self, Version, prop},
};

use crate::bridge::{
    database::Database,
    fixture::{Edge, publish_numbers, reader},
};

fn edge(address: &str, keys: &str) -> Edge {
    Edge::start(ScratchDir::new("edge"), &format!("address = \"{address}\"\nout = [{{ topic = \"a/#\" }}]\n{keys}"))
}

#[test]
#[ignore = "nightly, needs PostgreSQL"]
fn messages_are_inserted_exactly_once_across_repeated_kills() {
    let mut database = Database::start();
    let mut edge = edge(&database.address(), "batch = 50");
    let mut rows = database.await_rows("messages", 0);
    let mut round = 0;
    // Whether a kill lands between a batch's commit and its acknowledgment is down to chance.
    while round < 20 || !database.log().contains("duplicate key") {
        assert!(round < 60, "no kill caused a batch to be resent");
        // A backlog ensures that the bridge is busy during both kills.
        database.kill9();
        publish_numbers(edge.addr(), "a/1", round * 5_000..(round + 1) * 5_000, 1);
        database.start_again();
        rows = database.await_rows("messages", rows + 1);
        edge.broker.restart();
        rows = database.await_rows("messages", (rows + 1).min((round + 1) * 5_000));
        round += 1;
    }
    database.await_rows("messages", round * 5_000);
    edge.await_status("backlog", 0);
    database.expect_each_once(round * 5_000);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn default_table_accepts_any_payload_and_identical_messages() {
    let database = Database::start();
    let edge = edge(&database.address(), "");
    let mut sensor = Client::v5(edge.addr(), "sensor");
    for payload in [&b"21.5"[..], b"21.5", b"tab\tand\\N\n\\.", b"\xFF\x00", b"nul\x00", b""] {
        sensor.publish_retained("a/t", payload, 1);
    }
    database.await_rows("messages", 6);
    let rows = database.query("SELECT topic, to_json(payload), payload_bytes FROM messages ORDER BY id");
    let expected = [r#""21.5"|"#, r#""21.5"|"#, r#""tab\tand\\N\n\\."|"#, r"|\xff00", r#""nul"|\x6e756c00"#, r#"""|"#];
    assert_eq!(rows, expected.map(|rest| format!("a/t|{rest}")).join("\n"));
    assert_eq!(database.query("SELECT bool_and(time > now() - interval '1 hour') FROM messages"), "t");
    assert_eq!(
        database
            .query("SELECT ssl FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE application_name = 'primer'"),
        "t"
    );
}

#[test]
#[ignore = "needs PostgreSQL"]
fn columns_are_mapped_and_only_bad_rows_are_dead_lettered() {
    let database = Database::start();
    database.query(
        "CREATE TABLE readings (id uuid UNIQUE, at timestamptz, room text, unit text,
         celsius float8 CHECK (celsius < 100))",
    );
    let columns = r#"at = "json.ts::timestamptz", room = "topic.2", celsius = "json.air.t", unit = "property.unit""#;
    let edge = edge(&database.address(), &format!("table = \"public.readings\"\ncolumns = {{ {columns} }}"));
    against(&edge.broker, "bridge pause up").printed(0, &[]);
    let mut sensor = Client::v5(edge.addr(), "sensor");
    let first = wire::publish(Version::V5, "a/hall", br#"{"ts":1700000000500,"air":{"t":21.5}}"#);
    sensor.publish_packet(first.props(&[prop::user_property("unit", "C")]), 1);
    for payload in
        [r#"{"air":{"t":500}}"#, r#"{"air":{"t":"warm"}}"#, "no JSON", r#"{"ts":"01.07.2026"}"#, r#"{"ts":1700000001}"#]
    {
        sensor.publish("a/cellar", payload, 1);
    }
    against(&edge.broker, "bridge resume up").printed(0, &[]);
    edge.await_status("backlog", 0);
    assert_eq!(
        database.query("SELECT at, room, celsius, unit FROM readings ORDER BY at"),
        "2023-11-14 22:13:20.5+00|hall|21.5|C\n2023-11-14 22:13:21+00|cellar||"
    );
    let mut dead = reader(edge.addr(), "$queue/$dead/bridge/up");
    let letters = format!("{:?}", [(); 4].map(|()| dead.recv()));
    for words in [
        "violates check constraint",
        "invalid input syntax for type double precision",
        "is not valid JSON",
        "ambiguous date",
    ] {
        assert!(letters.contains(words), "{letters}");
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn bad_login_certificate_or_table_is_reported_without_loss() {
    let database = Database::start();
    database.query("CREATE TABLE plain (id uuid, time timestamptz, topic text, payload text, payload_bytes bytea)");
    database.query("CREATE TABLE drifting (LIKE plain, at timestamptz DEFAULT now(), PRIMARY KEY (id, at))");
    database.query("CREATE TABLE counted (id bigserial PRIMARY KEY)");
    let address = database.address();
    let trusted = format!("cafile = {:?}", database.files.arg("ca.pem"));
    let mut edge = edge(&address, "password = \"wrong\"");
    publish_numbers(edge.addr(), "a/1", 0..10, 1);
    edge.await_error("password authentication failed");
    for (address, keys, words) in [
        (format!("{address}?sslmode=verify-full"), "", "TLS handshake with localhost"),
        (address.replace("localhost", "127.0.0.1"), &*trusted, "TLS handshake with 127.0.0.1"),
        (address.clone(), "table = \"plain\"", "CREATE UNIQUE INDEX ON \"plain\""),
        (address.clone(), "table = \"drifting\"", "CREATE UNIQUE INDEX ON \"drifting\""),
        (address.clone(), "table = \"counted\"", "must have a uuid column"),
        (address.clone(), &*trusted, ""),
    ] {
        edge.configure(&format!("address = \"{address}\"\nout = [{{ topic = \"a/#\" }}]\n{keys}"));
        edge.broker.restart();
        if !words.is_empty() {
            edge.await_error(words);
            against(&edge.broker, "bridge test up").printed(3, &[words]);
        }
    }
    edge.await_status("backlog", 0);
    database.expect_each_once(10);
    against(&edge.broker, "bridge test up").printed(0, &["the table is writable"]);
    assert!(!format!("{}{}", edge.status(), edge.broker.stderr()).contains("p%40ss"));
    // A dropped table is recreated.
    database.query("DROP TABLE messages");
    publish_numbers(edge.addr(), "a/1", 0..5, 1);
    eventually("the rows", || database.await_rows("messages", 0) == 5);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn rows_rejected_by_policy_or_trigger_do_not_block_others() {
    let database = Database::start();
    database.query(
        "CREATE TABLE messages (id uuid UNIQUE, time timestamptz, topic text, payload text, payload_bytes bytea);
         CREATE USER gateway PASSWORD 'few';
         GRANT INSERT, SELECT ON messages TO gateway;
         ALTER TABLE messages ENABLE ROW LEVEL SECURITY;
         CREATE POLICY small ON messages USING (payload::int <> 10);
         CREATE FUNCTION judge() RETURNS trigger LANGUAGE plpgsql
             AS $$ BEGIN IF NEW.payload::int = 11 THEN RAISE SQLSTATE 'U0001'; END IF;
                 IF NEW.payload::int = 12 THEN RAISE SQLSTATE '55000'; END IF; RETURN NEW; END $$;
         CREATE TRIGGER judge BEFORE INSERT ON messages FOR EACH ROW EXECUTE FUNCTION judge()",
    );
    let edge = edge(&database.address(), "username = \"gateway\"\npassword = \"few\"");
    publish_numbers(edge.addr(), "a/1", 10..13, 1);
    publish_numbers(edge.addr(), "a/1", 0..10, 1);
    edge.await_status("backlog", 0);
    database.expect_each_once(10);
    assert_eq!(edge.status()["lanes"][0]["dead_letters"], 3);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn constraint_that_rejects_every_row_creates_no_dead_letters() {
    let database = Database::start();
    database.query(
        "CREATE TABLE messages (id uuid UNIQUE, time timestamptz, topic text, payload text, payload_bytes bytea,
         CONSTRAINT mistake CHECK (topic = ''))",
    );
    let edge = edge(&database.address(), "");
    publish_numbers(edge.addr(), "a/1", 0..500, 1);
    edge.await_problem("no later message has been accepted");
    database.query("ALTER TABLE messages DROP CONSTRAINT mistake");
    edge.await_status("backlog", 0);
    database.expect_each_once(500);
}

#[test]
fn invalid_address_is_rejected_without_leaking_password() {
    for address in ["host=h password=SEKRET", "postgres://h/db?user=a@b&password=SEKRET", "postgres://u:SEK?RET@h/db?x"]
    {
        let files = ScratchDir::new("address");
        files.write("primer.toml", format!("[bridges.up]\naddress = \"{address}\""));
        let output = primer_harness::cli::run(&["config", "check", "-c", &files.arg("primer.toml")], b"");
        assert!(output.code == Some(1) && !format!("{output:?}").contains("SEK"), "{output:?}");
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn bad_rows_cause_no_extra_commits_and_block_no_others() {
    let database = Database::start();
    database.query("CREATE EXTENSION ltree");
    let edge = edge(&database.address(), "columns = { path = \"text::ltree\" }");
    edge.await_status("state", "connected");
    against(&edge.broker, "bridge pause up").printed(0, &[]);
    let mut sensor = Client::v5(edge.addr(), "sensor");
    for number in 0..2_000 {
        sensor.publish("a/1", if number % 20 == 0 { "no path!".to_owned() } else { format!("hall.{number}") }, 0);
    }
    sensor.publish("a/1", "last", 1);
    let lsn = database.query("SELECT pg_current_wal_flush_lsn()");
    against(&edge.broker, "bridge resume up").printed(0, &[]);
    edge.await_status("backlog", 0);
    assert_eq!(database.await_rows("messages", 0), 1_901);
    assert_eq!(edge.status()["lanes"][0]["dead_letters"], 100);
    database.query("CREATE EXTENSION pg_walinspect");
    let records = format!("pg_get_wal_records_info('{lsn}', pg_current_wal_flush_lsn())");
    let commits = database.query(&format!("SELECT count(*) FROM {records} WHERE record_type = 'COMMIT'"));
    assert!(commits.parse::<u32>().expect("a number") < 10, "{commits} commits");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn upsert_keeps_latest_state_per_device() {
    let database = Database::start();
    let columns = r#"columns = { device = "topic.2", time = "time", value = "text::int" }"#;
    let edge = edge(&database.address(), &format!("{columns}\nupsert_key = [\"device\"]"));
    let mut sensor = Client::v5(edge.addr(), "sensor");
    // Each round is one batch. The second contains a bad row, so it is inserted row by row.
    for (values, expected) in [(["1", "2", "3", "4"], "fan|4\npump|3"), (["5", "6", "bad", "7"], "fan|7\npump|5")] {
        against(&edge.broker, "bridge pause up").printed(0, &[]);
        for (topic, value) in ["a/pump", "a/fan"].iter().cycle().zip(values) {
            sensor.publish(topic, value, 1);
        }
        against(&edge.broker, "bridge resume up").printed(0, &[]);
        edge.await_status("backlog", 0);
        assert_eq!(database.query("SELECT device, value FROM messages ORDER BY device"), expected);
    }
}

#[test]
#[ignore = "needs PostgreSQL and PgBouncer"]
fn bridge_works_through_transaction_pooler() {
    let mut database = Database::start();
    let address = database.start_pooler();
    let edge = edge(&address, "batch = 7\ncolumns = { payload = \"text::int\" }");
    for round in 0..5 {
        Client::v5(edge.addr(), "broken").publish("a/1", "no number", 1);
        publish_numbers(edge.addr(), "a/1", round * 100..(round + 1) * 100, 1);
        edge.await_status("backlog", 0);
    }
    database.expect_each_once(500);
    assert_eq!(
        (&edge.status()["lanes"][0]["dead_letters"], &edge.status()["counters"]["again"]),
        (&5.into(), &0.into())
    );
}
