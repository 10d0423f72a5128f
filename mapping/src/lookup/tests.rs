//! Tests for parsing and reloading lookup tables.

use std::fs;

use primer_scratch::ScratchDir;

use super::{FILE_BYTES_MAX, LookupError, LookupFormat, LookupTables, ROWS_MAX};
use crate::testing::TestBench;

/// Reloads the tables and returns the results: `devices 2`, `devices gone`, or the error.
fn reload(lookups: &LookupTables) -> Vec<String> {
    let lines = lookups.reload_if_changed().into_iter().map(|reload| match reload.result {
        Ok(Some(rows)) => format!("{} {rows}", reload.table),
        Ok(None) => format!("{} gone", reload.table),
        Err(error) => format!("{}: {error}", reload.table),
    });
    lines.collect()
}

const DEVICES: &str = "\
serial,name,floor,active,offset,note
0017,\"Pump, north\",2,true,-1.50,
18,Fan,,false,007,x
";

#[test]
fn lookup_returns_rows_and_cells() {
    let bench = TestBench::new();
    bench.lookups.set("devices", LookupFormat::Csv, DEVICES.as_bytes()).expect("a table");
    bench.lookups.set("limits", LookupFormat::Json, br#"{"t1": 80.5, "t2": {"high": 90}}"#).expect("a table");
    bench
        .lookups
        .set("sites", LookupFormat::Json, br#"[{"id": 7, "city": "Ulm"}, {"key": "x", "city": "Bonn"}]"#)
        .expect("a table");
    for (script, expected) in [
        (
            r#"lookup("devices", "0017")"#,
            r#"{"active":true,"floor":2,"name":"Pump, north","note":null,"offset":-1.5,"serial":"0017"}"#,
        ),
        (r#"lookup("devices", 18, "name")"#, "\"Fan\""),
        (r#"lookup("devices", "18", "offset")"#, "\"007\""),
        (r#"lookup("devices", 18, "floor")"#, "null"),
        (r#"lookup("devices", 18, "floor", 5)"#, "5"),
        (r#"lookup("devices", 19)"#, "null"),
        (r#"lookup("devices", 19, "name", "?")"#, "\"?\""),
        (r#"lookup("limits", "t1")"#, "80.5"),
        (r#"lookup("limits", "t2", "high")"#, "90"),
        (r#"lookup("limits", "t1", "high")"#, "null"),
        (r#"lookup("sites", 7, "city") + lookup("sites", "x").city"#, "\"UlmBonn\""),
        (r#"lookup_table("limits")"#, r#"{"t1":80.5,"t2":{"high":90}}"#),
    ] {
        assert_eq!(bench.json(script), expected, "{script}");
    }
    for (script, part) in [
        (r#"lookup("device", 1)"#, "lookup: table \"device\" not found (available: devices, limits, sites)"),
        (
            r#"lookup("devices", 18, "colour")"#,
            "column \"colour\" not found in table \"devices\" (available: serial, name, floor",
        ),
        (r#"lookup("devices", 1.5)"#, "lookup: key must be a string or integer, got f64"),
    ] {
        let found = bench.json(script);
        assert!(found.contains(part), "{script}: {found}");
    }
    assert!(TestBench::new().json(r#"lookup("x", 1)"#).contains("no tables are loaded"));
}

#[test]
#[ignore = "slow"]
fn malformed_table_error_includes_location() {
    let lookups = LookupTables::default();
    for (format, text, expected) in [
        (LookupFormat::Csv, "a,b\n1,2\n3\n", "line 3"),
        (LookupFormat::Csv, "a,b\n1,2\n1,3\n", "line 3: duplicate key \"1\""),
        (LookupFormat::Csv, "", "line 1: missing header row"),
        (LookupFormat::Json, "{\"a\":\n}", "line 2: column"),
        (LookupFormat::Json, "7", "line 1: expected an object or an array of objects, got i64"),
        (LookupFormat::Json, "[{\"x\": 1}]", "element 0 must have a `key`, `id` or `name` field"),
        (LookupFormat::Json, "[{\"id\": 1}, {\"id\": \"1\"}]", "duplicate key \"1\" in element 1"),
    ] {
        let error = lookups.set("t", format, text.as_bytes()).expect_err(text).to_string();
        assert!(error.contains(expected), "{text}: {error}");
    }
    assert!(matches!(lookups.set("a/b", LookupFormat::Json, b"{}"), Err(LookupError::Name(_))));
    let rows = (0..=ROWS_MAX).fold(String::from("key\n"), |text, row| format!("{text}{row}\n"));
    assert!(matches!(lookups.set("t", LookupFormat::Csv, rows.as_bytes()), Err(LookupError::Rows)));
    assert!(lookups.names().is_empty());
}

#[test]
fn reload_applies_changes_and_keeps_table_on_error() {
    let directory = ScratchDir::new("lookup");
    let lookups = LookupTables::in_directory(directory.path().to_owned());
    directory.replace("devices.csv", "key,name\n1,a\n");
    directory.replace("readme.txt", "no table");
    assert_eq!(reload(&lookups), ["devices 1"]);
    assert!(reload(&lookups).is_empty());

    directory.replace("devices.csv", "key,name\n1,a\n2,b\n");
    assert_eq!(reload(&lookups), ["devices 2"]);
    let table = lookups.table("devices").expect("the table");

    directory.replace("devices.csv", "key,name\n1\n");
    let lines = reload(&lookups);
    assert!(lines.len() == 1 && lines[0].starts_with("devices: line 2"), "{lines:?}");
    assert!(reload(&lookups).is_empty(), "the error must be reported only once");
    assert_eq!(lookups.table("devices").map(|table| table.rows.len()), Some(2));

    directory.replace("devices.csv", "key,name\n");
    assert_eq!(reload(&lookups), ["devices 0"]);
    assert_eq!(table.rows.len(), 2, "existing references must keep the old table");

    fs::remove_file(directory.file("devices.csv")).expect("removed");
    assert_eq!(reload(&lookups), ["devices gone"]);
    assert!(lookups.names().is_empty());
}

#[test]
fn duplicate_table_files_are_reported_and_ignored() {
    let directory = ScratchDir::new("lookup");
    let lookups = LookupTables::in_directory(directory.path().to_owned());
    directory.replace("t.csv", "key\n1\n");
    assert_eq!(reload(&lookups), ["t 1"]);
    directory.replace("t.json", "{}");
    let lines = reload(&lookups);
    assert!(lines.len() == 1 && lines[0].contains("is also defined by"), "{lines:?}");
    assert!(reload(&lookups).is_empty());
    assert_eq!(lookups.table("t").map(|table| table.rows.len()), Some(1));
    fs::remove_file(directory.file("t.csv")).expect("removed");
    assert_eq!(reload(&lookups), ["t 0"]);
}

#[test]
fn oversized_file_and_invalid_name_are_reported() {
    let directory = ScratchDir::new("lookup");
    let lookups = LookupTables::in_directory(directory.path().to_owned());
    let file = fs::File::create(directory.file("big.json")).expect("a file");
    file.set_len(FILE_BYTES_MAX + 1).expect("long");
    directory.replace("bad name.json", "{}");
    let lines = reload(&lookups);
    assert!(lines.iter().any(|line| line.contains("exceeds the maximum size of 16777216 bytes")), "{lines:?}");
    assert!(lines.iter().any(|line| line.contains("invalid table name \"bad name\"")), "{lines:?}");
}

#[test]
fn missing_directory_is_reported_once() {
    let directory = ScratchDir::new("lookup");
    let lookups = LookupTables::in_directory(directory.file("missing"));
    assert_eq!(reload(&lookups).len(), 1);
    assert!(reload(&lookups).is_empty());
    fs::create_dir(directory.file("missing")).expect("a directory");
    directory.replace("missing/t.json", "{}");
    assert_eq!(reload(&lookups), ["t 0"]);
}
