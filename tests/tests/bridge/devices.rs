//! Sends realistic device payloads through the shipped rules and into typed columns.

use primer_harness::{Broker, Client, SILENCE, ScratchDir, cli::against};

use crate::bridge::{
    database::Database,
    fixture::{Edge, reader},
};

/// A device's message and its expected results.
struct Sample {
    topic: &'static str,
    payload: &'static str,
    /// One of the messages that the shipped rules publish, as its topic and part of its payload.
    output: (&'static str, &'static str),
    /// The non-null columns of its row.
    row: &'static str,
}

const COLUMNS: &str = r#"celsius = "json.celsius::float8", dust = "json.SDS0X1.PM2.5::real", ts = "json.ts::timestamptz",
    total = "json.ENERGY.Total::numeric", count = "json.count::bigint", contact = "json.contact::boolean",
    first = "json.0.v::float8", extra = "json.update::jsonb", percent = "json.percent::numeric""#;

const CORPUS: [Sample; 14] = [
    // Tasmota has a dot in a key, and prints `nan` for a sensor that it failed to read.
    Sample {
        topic: "tele/air/SENSOR",
        payload: r#"{"Time":"2027-01-04T08:00:00","SDS0X1":{"PM2.5":12.4,"PM10":20},"DHT11":{"Humidity":nan}}"#,
        output: ("devices/air/sds0x1/pm2.5", "12.4"),
        row: r#"{"dust": 12.4}"#,
    },
    Sample {
        topic: "tele/plug/SENSOR",
        payload: r#"{"ENERGY":{"Total":12345678901234567890,"Power":0,"Factor":0.00}}"#,
        output: ("devices/plug/energy/total", "12345678901234567890"),
        row: r#"{"total": 12345678901234567890}"#,
    },
    Sample {
        topic: "zigbee2mqtt/hall/door",
        payload: r#"{"battery":100,"contact":false,"voltage":null,"update":{"installed_version":-1}}"#,
        output: ("devices/hall/door/contact", "false"),
        row: r#"{"extra": {"installed_version": -1}, "contact": false}"#,
    },
    // ArduinoJson omits a zero fraction.
    Sample {
        topic: "sensors/a/temperature",
        payload: r#"{"celsius":85,"ts":1799049600}"#,
        output: ("alarms/a", r#""value":85}"#),
        row: r#"{"ts": "2027-01-04T08:00:00+00:00", "celsius": 85}"#,
    },
    // cJSON prints 17 digits, and a C program also sends its string's NUL terminator.
    Sample {
        topic: "sensors/b/temperature",
        payload: "{\"celsius\":85.299999999999997,\"count\":4896.0}\0",
        output: ("alarms/b", r#""value":85.3}"#),
        row: r#"{"count": 4896, "celsius": 85.3}"#,
    },
    // A Modbus gateway sends every value as a string.
    Sample {
        topic: "sensors/c/temperature",
        payload: r#"{"celsius":"85.50","count":"0012","contact":"1","ts":"1799049600500"}"#,
        output: ("alarms/c", r#""value":85.5}"#),
        row: r#"{"ts": "2027-01-04T08:00:00.5+00:00", "count": 12, "celsius": 85.5, "contact": true}"#,
    },
    // Go uses nanosecond timestamps, and Java writes large floats with an exponent.
    Sample {
        topic: "sensors/d/temperature",
        payload: r#"{"celsius":8.5E1,"count":1.2345678E7,"ts":1799049600123456000}"#,
        output: ("alarms/d", r#""value":85}"#),
        row: r#"{"ts": "2027-01-04T08:00:00.123456+00:00", "count": 12345678, "celsius": 85}"#,
    },
    // Python uses fractional seconds, and its own spellings for non-finite numbers.
    Sample {
        topic: "sensors/e/temperature",
        payload: r#"{"celsius": 91.30000000000001, "dew": NaN, "lux": -Infinity, "ts": 1799049600.25}"#,
        output: ("alarms/e", r#""value":91.30000000000001}"#),
        row: r#"{"ts": "2027-01-04T08:00:00.25+00:00", "celsius": 91.30000000000001}"#,
    },
    // PowerShell starts with a byte order mark and ends with a line break.
    Sample {
        topic: "sensors/f/temperature",
        payload: "\u{feff}{\"celsius\":80.0,\"ts\":\"2027-01-04T09:00:00+01:00\"}\r\n",
        output: ("alarms/f", r#""value":80}"#),
        row: r#"{"ts": "2027-01-04T08:00:00+00:00", "celsius": 80}"#,
    },
    // A PLC uses fixed-size buffers, even for strings.
    Sample {
        topic: "sensors/g/temperature",
        payload: "{\"celsius\":\"88.25\\u0000\\u0000\",\"contact\":0}\0\0\0",
        output: ("alarms/g", r#""value":88.25}"#),
        row: r#"{"celsius": 88.25, "contact": false}"#,
    },
    Sample {
        topic: "sensors/h/humidity",
        payload: r#"{"percent":41.10,"count":9007199254740993}"#,
        output: ("slow/h/humidity", "9007199254740993"),
        row: r#"{"count": 9007199254740993, "percent": 41.10}"#,
    },
    Sample {
        topic: "yard/weather",
        payload: r#"{"temp_f":"68","wind_mph":10,"count":true}"#,
        output: ("metric/yard/weather", r#""celsius":20,"#),
        row: r#"{"count": 1}"#,
    },
    // Kepware sends an array of tags.
    Sample {
        topic: "batches/line",
        payload: r#"[{"id":"Line.Speed","v":0.41999998688697815,"q":true,"t":1799049600000}]"#,
        output: ("parts/line/0", "0.41999998688697815"),
        row: r#"{"first": 0.41999998688697815}"#,
    },
    // Shelly nests its components.
    Sample {
        topic: "nested/shelly",
        payload: r#"{"switch:0":{"apower":-0.0,"aenergy":{"total":1.5e3}},"ts":1799049600.12}"#,
        output: ("flat/shelly", r#""switch:0_aenergy_total":1500"#),
        row: r#"{"ts": "2027-01-04T08:00:00.12+00:00"}"#,
    },
];

fn publish_corpus(broker: &Broker) {
    let mut device = Client::v311(broker.addr(), "device");
    for sample in &CORPUS {
        device.publish(sample.topic, sample.payload, 1);
    }
}

#[test]
fn shipped_rules_accept_every_sample_payload() {
    let broker = Broker::with_args(&["--rules", concat!(env!("CARGO_MANIFEST_DIR"), "/../config/rules")]);
    let mut listener = reader(broker.addr(), "#");
    publish_corpus(&broker);
    let mut missing = Vec::from_iter(CORPUS.iter().map(|sample| sample.output));
    let mut received = Vec::new();
    while !missing.is_empty() {
        let message =
            listener.recv_publish(20 * SILENCE).unwrap_or_else(|| panic!("{missing:?} missing from {received:?}"));
        missing.retain(|(topic, part)| message.topic != *topic || !message.text().contains(part));
        received.push((message.text(), message.topic));
    }
    assert!(!against(&broker, "queue ls").text().contains("$dead/rules"));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn typed_columns_store_every_sample_exactly() {
    let database = Database::start();
    let columns = format!("columns = {{ topic = \"topic\", {} }}", COLUMNS.replace('\n', ""));
    let keys = format!("address = \"{}\"\nout = [{{ topic = \"#\" }}]\n{columns}", database.address());
    let edge = Edge::start(ScratchDir::new("edge"), &keys);
    publish_corpus(&edge.broker);
    edge.await_status("backlog", 0);
    for Sample { topic, row, .. } in CORPUS {
        let query =
            format!("SELECT jsonb_strip_nulls(to_jsonb(m)) - 'id' - 'topic' FROM messages m WHERE topic = '{topic}'");
        assert_eq!(database.query(&query), row, "{topic}: {}", edge.status());
    }
}
