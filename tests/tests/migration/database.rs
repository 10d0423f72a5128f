//! Importing a real mosquitto's sessions and messages with `primer import mosquitto.db`.

use std::{fs, net::SocketAddr, process::Command};

use primer_harness::wire::{Connect, prop};
use primer_harness::{
    Broker, Client, Launch, ScratchDir, Version, cli, eventually,
    port::free_port,
    program::{self, Signal, signal},
};

use super::{MosquittoSite, Running, peers};

/// Number of commands queued for an offline device.
const COMMANDS: usize = 1_500;

fn resume(address: SocketAddr, version: Version, id: &str) -> Client {
    let options = |connect: Connect| connect.clean(false).session_expiry(86_400).user("reader").password(b"all of it");
    Client::connect_with(address, version, id, options)
}

/// Runs mosquitto until three sessions have queued messages, then stops it.
fn fill(site: &MosquittoSite) -> String {
    let mut mosquitto = peers::command("mosquitto");
    mosquitto.args(["-c", &site.arg("mosquitto.conf")]);
    let mut running = Running::start(mosquitto, site, "mosquitto.log");
    let address = SocketAddr::from(([127, 0, 0, 1], site.plain));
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
    site.arg("kept/mosquitto.db")
}

#[test]
#[ignore = "needs mosquitto"]
fn offline_devices_get_messages_from_before_and_after_import() {
    let site = MosquittoSite::new();
    let data = site.arg("primer-data");
    let summary = format!("3 sessions (3 subscriptions, {} queued messages) and 1 retained", COMMANDS + 2);
    let import = ["import", &fill(&site), "--data", &data];
    cli::run(&import, b"").printed(0, &[&summary]);
    // A second import would overwrite whatever has arrived since the first.
    cli::run(&import, b"").failed(1, &["nothing was imported", "--merge"]);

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
fn corrupt_or_unsupported_database_is_not_imported() {
    let site = MosquittoSite::new();
    let intact = fs::read(fill(&site)).unwrap();
    let data = site.folder.file("primer-data");
    let import = |bytes: &[u8]| {
        fs::write(site.folder.file("other.db"), bytes).unwrap();
        cli::run(&["import", &site.arg("other.db"), "--data", &site.arg("primer-data")], b"")
    };
    // The version follows 15 magic bytes and an unused 4-byte checksum.
    let future_version = [&intact[..19], &[0, 0, 0, 99], &intact[23..]].concat();
    let with_zeroed_page = [&intact[..4096], &[0; 4096], &intact[8192..]].concat();
    for (bytes, words) in
        [(&intact[..intact.len() - 3], "corrupt"), (&with_zeroed_page, "corrupt"), (&future_version, "99")]
    {
        import(bytes).failed(1, &["nothing was imported", words]);
        assert!(!data.exists());
    }
}

/// Regression: the messages of a bridge with a `local_clientid` never reached the cloud, and the device `local.heating`
/// lost its session. Both imports exited with 0.
#[test]
#[ignore = "needs mosquitto"]
fn bridges_are_identified_from_configuration() {
    for identity in ["local_clientid Cumulocity", "remote_clientid van7", ""] {
        let (files, port, cloud_port) = (ScratchDir::new("import"), free_port(), free_port());
        let config = format!(
            "user root\nlistener {port} 127.0.0.1\nallow_anonymous true\npersistence true\npersistence_location {}/\n\
             connection cloud one\naddress 127.0.0.1:{cloud_port}\n{identity}\ntopic # out 1 up/ van/\n",
            files.display()
        );
        let config = files.write("edge.conf", config).to_string_lossy().into_owned();
        let mut mosquitto = peers::Running(peers::command("mosquitto").args(["-c", &config]).spawn().unwrap());
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        eventually("mosquitto listens", || std::net::TcpStream::connect(address).is_ok());
        let mut heating = resume(address, Version::V311, "local.heating");
        heating.subscribe("set", 1);
        heating.disconnect();
        let mut sensor = Client::v5(address, "sensor");
        sensor.publish("set", "21", 1);
        (0..50).for_each(|number| assert_eq!(sensor.publish("up/t", number.to_string(), 1), 0));
        signal(&mosquitto.0, Signal::TERM);
        mosquitto.0.wait().unwrap();

        let import = |more: &[&str]| cli::run(&[&["import", &files.arg("mosquitto.db"), "--data"], more].concat(), b"");
        import(&[&files.arg("guessed")]).assert_stderr(3, &["--mosquitto-config"]);
        let wrong = files.write("other.conf", "port 1883").to_string_lossy().into_owned();
        import(&[&files.arg("wrong"), "--mosquitto-config", &wrong]).assert_stderr(3, &["will not be forwarded"]);
        let data = files.arg("primer");
        import(&[&data, "--mosquitto-config", &config]).printed(0, &["1 session (", "50 messages into the outbox"]);
        cli::run(&["import", &config, "-o", &files.arg("primer.toml")], b"").assert_stderr(0, &["--mosquitto-config"]);

        let cloud = Launch::new().port(cloud_port).start();
        let mut reader = Client::v5(cloud.addr(), "reader");
        reader.subscribe("van/t", 1);
        let serve = ["serve", "--no-http", "--config", &files.arg("primer.toml")];
        let _edge = peers::Running(program::command().args(serve).spawn().unwrap());
        (0..50).for_each(|number| assert_eq!(reader.recv().text(), number.to_string(), "{identity}"));
        eventually("Primer listens", || std::net::TcpStream::connect(address).is_ok());
        let mut heating = Client::connect_with(address, Version::V311, "local.heating", |connect| connect.clean(false));
        assert_eq!(heating.recv().text(), "21");
    }
}

#[test]
fn sqlite_database_gets_conversion_hint() {
    let files = ScratchDir::new("import");
    files.write("mosquitto.sqlite3", [&b"SQLite format 3\0"[..], &[0; 4080]].concat());
    let import = cli::run(&["import", &files.arg("mosquitto.sqlite3"), "--data", &files.arg("data")], b"");
    import.failed(1, &["SQLite", "persistence true", "SIGHUP"]);
}
