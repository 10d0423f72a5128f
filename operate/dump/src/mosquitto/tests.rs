//! Tests that one unusual record in a database does not prevent the others from being imported.

use super::*;

fn chunk(kind: u32, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    [&kind.to_be_bytes()[..], &(body.len() as u32).to_be_bytes(), &body].concat()
}

fn len(text: &[u8]) -> [u8; 2] {
    (text.len() as u16).to_be_bytes()
}

fn message(number: u64, topic: &[u8], properties: &[u8]) -> Vec<u8> {
    let head = [&number.to_le_bytes()[..], &[0; 8], &[0, 0, 0, 1], &[0; 6], &len(topic), &[0, 0, 1, 0]].concat();
    chunk(2, &[&head, topic, b"x", &[properties.len() as u8], properties])
}

fn session(id: &[u8]) -> Vec<u8> {
    chunk(6, &[&[0; 8], &[0xFF; 4], &[0; 2], &len(id), &[0; 4], id])
}

fn delivery(number: u64, id: &[u8], packet_id: u8, state: u8) -> Vec<u8> {
    chunk(3, &[&number.to_le_bytes(), &[0, packet_id], &len(id), &[1, state, 0, 1], id])
}

fn subscription(id: &[u8], filter: &[u8]) -> Vec<u8> {
    chunk(5, &[&[0; 4], &len(id), &len(filter), &[1, 0, 0, 0], id, filter])
}

/// Converts and restores a database that contains one ordinary session plus the chunks in `more`.
fn import(more: &[Vec<u8>]) -> ConvertedDatabase {
    let setup = chunk(1, &[&[0; 8], &[1, 8]]);
    let defaults = [setup, message(1, b"a", b""), session(b"c"), delivery(1, b"c", 1, 3), subscription(b"c", b"a")];
    let file = [&b"\x00\xB5\x00mosquitto db\0\0\0\0\0\0\0\x06"[..], &defaults.concat(), &more.concat()].concat();
    let converted = convert_mosquitto(&file, |_, _| None, "test", SystemTime::now()).unwrap();
    let directory = primer_scratch::ScratchDir::new("mosquitto");
    let store = primer::StoreOptions::default();
    let restore = crate::RestoreOptions {
        directory: directory.join("d"),
        store,
        existing: crate::ExistingData::Refuse,
        holds: false,
        redact: |_, _, _| None,
    };
    let dump = crate::DumpSource::Stream(Box::new(std::io::Cursor::new(converted.dump.clone())));
    crate::restore(restore, dump, &mut |_| {}).unwrap();
    converted
}

#[test]
fn records_that_mosquitto_tolerates_are_imported_silently() {
    for (more, sessions, waiting) in [
        (vec![subscription(b"orphan", b"b")], 2, 1),
        (vec![delivery(9, b"c", 2, 11), chunk(4, &[&9_u64.to_le_bytes()])], 1, 1),
        (vec![session(b"c")], 1, 1),
        (vec![delivery(1, b"c", 1, 3), delivery(1, b"c", 0, 3), delivery(1, b"c", 3, 0)], 1, 4),
        (vec![message(2, b"a", b"\x0B\x07\x18\0\0\0\x05\x23\0\x01"), delivery(2, b"c", 2, 11)], 1, 2),
    ] {
        let converted = import(&more);
        assert_eq!((converted.sessions, converted.waiting, converted.omissions), (sessions, waiting, vec![]));
    }
}

#[test]
fn invalid_record_is_skipped_and_reported() {
    for (more, problem) in [
        (vec![chunk(7, &[b"new"])], "unknown record type"),
        (vec![message(2, b"a/#", b""), delivery(2, b"c", 2, 11)], "invalid topic"),
        (vec![message(2, b"", b"")], "invalid topic"),
        (vec![subscription(b"c", b"a/#/b")], "invalid topic filter"),
        (vec![subscription(b"c", b"\xFF")], "UTF-8"),
        (vec![session(b"a\x01")], "invalid client identifier"),
    ] {
        let converted = import(&more);
        assert_eq!((converted.sessions, converted.subscriptions, converted.waiting), (1, 1, 1), "{problem}");
        assert!(matches!(&converted.omissions[..], [only] if only.contains(problem)), "{:?}", converted.omissions);
    }
}

#[test]
fn invalid_property_is_dropped_and_rest_of_message_kept() {
    let converted = import(&[message(2, b"a", b"\x08\0\x01#\x03\0\x03csv"), delivery(2, b"c", 2, 11)]);
    assert_eq!((converted.waiting, converted.omissions.len()), (2, 1));
    assert!(String::from_utf8(converted.dump).unwrap().contains(r#""properties":{"content_type":"csv"}"#));
}
