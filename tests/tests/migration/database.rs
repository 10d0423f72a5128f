//! Import of the sessions and messages of a real mosquitto: `primer import mosquitto.db`.

use std::{fs, net::SocketAddr, process::Command};

use primer_harness::wire::{Connect, prop};
use primer_harness::{Broker, Client, Version, eventually, ran};

use super::{Place, Running, peers};

/// Number of commands for a sleeping device.
const COMMANDS: usize = 1_500;

fn resume(address: SocketAddr, version: Version, id: &str) -> Client {
    let options = |connect: Connect| connect.clean(false).session_expiry(86_400).user("reader").password(b"all of it");
    Client::connect_with(address, version, id, options)
}

/// Runs mosquitto with three sessions that have messages waiting, and stops it.
fn fill(place: &Place) -> String {
    let mut mosquitto = peers::command("mosquitto");
    mosquitto.args(["-c", &place.arg("mosquitto.conf")]);
    let mut running = Running::start(mosquitto, place, "mosquitto.log");
    let address = SocketAddr::from(([127, 0, 0, 1], place.plain));
    for (version, id, filter, qos) in
        [(Version::V311, "sleeper", "plant/boiler/many", 1), (Version::V5, "exact", "plant/boiler/odd one", 2)]
    {
        let mut client = resume(address, version, id);
        client.subscribe(filter, qos);
        client.disconnect();
    }
    let mut slow = resume(address, Version::V5, "slow");
    slow.manual_ack();
    slow.subscribe_with(&[("plant/boiler/state", 1)], &[prop::subscription_identifier(7)]);

    let mut boiler = Client::v5_with(address, "boiler", |connect: Connect| connect.user("boiler").password(b"hot"));
    boiler.publish_retained("plant/boiler/state", "on", 1);
    assert_eq!(slow.recv().text(), "on");
    slow.abort();
    let properties = [prop::user_property("unit", "bar"), prop::message_expiry_interval(3_600)];
    boiler.publish_with("plant/boiler/odd one", b"two\nlines \0", 2, &properties);
    for number in 0..COMMANDS {
        boiler.publish("plant/boiler/many", number.to_string(), 1);
    }
    assert!(Command::new("kill").arg(running.0.id().to_string()).status().unwrap().success());
    eventually("mosquitto ends", || running.0.try_wait().unwrap().is_some());
    place.arg("kept/mosquitto.db")
}

#[test]
#[ignore = "needs mosquitto"]
fn sleeping_devices_get_the_messages_from_before_and_after_the_move() {
    let place = Place::new();
    let data = place.arg("primer-data");
    let summary = format!("3 sessions with 3 subscriptions and {} waiting messages, and 1 retained", COMMANDS + 2);
    let import = ["import", &fill(&place), "--data", &data];
    ran::run(&import, b"").printed(0, &[&summary]);
    // A second import would replace what has come since the first.
    ran::run(&import, b"").failed(1, &["nothing was imported", "--merge"]);

    let primer = Broker::with_args(&["--data", &data]);
    let mut newcomer = Client::v5(primer.addr(), "newcomer");
    newcomer.publish("plant/boiler/many", COMMANDS.to_string(), 1);
    newcomer.subscribe("plant/#", 1);
    let state = newcomer.recv();
    assert_eq!((state.text(), state.retain, state.qos), ("on".to_owned(), true, 1));

    let mut sleeper = resume(primer.addr(), Version::V311, "sleeper");
    assert!(sleeper.session_present());
    (0..=COMMANDS).for_each(|number| assert_eq!(sleeper.recv().text(), number.to_string()));

    let odd = resume(primer.addr(), Version::V5, "exact").recv();
    assert_eq!((&*odd.payload, odd.qos), (&b"two\nlines \0"[..], 2));
    assert!(odd.props.contains(&prop::user_property("unit", "bar")), "{odd:?}");

    let again = resume(primer.addr(), Version::V5, "slow").recv();
    assert_eq!((again.text(), again.dup), ("on".to_owned(), true));
    assert!(again.props.contains(&prop::subscription_identifier(7)), "{again:?}");
}

#[test]
#[ignore = "needs mosquitto"]
fn a_damaged_or_unknown_database_changes_nothing() {
    let place = Place::new();
    let sound = fs::read(fill(&place)).unwrap();
    let data = place.folder.file("primer-data");
    let import = |bytes: &[u8]| {
        fs::write(place.folder.file("other.db"), bytes).unwrap();
        ran::run(&["import", &place.arg("other.db"), "--data", &place.arg("primer-data")], b"")
    };
    // The version follows 15 bytes of magic and 4 of an unused checksum.
    let of_the_future = [&sound[..19], &[0, 0, 0, 99], &sound[23..]].concat();
    let with_zeroed_page = [&sound[..4096], &[0; 4096], &sound[8192..]].concat();
    for (bytes, words) in
        [(&sound[..sound.len() - 3], "damaged"), (&with_zeroed_page, "damaged"), (&of_the_future, "99")]
    {
        import(bytes).failed(1, &["nothing was imported", words]);
        assert!(!data.exists());
    }
}
