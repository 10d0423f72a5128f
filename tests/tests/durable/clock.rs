//! Tests of a wall clock that is wrong at first and set later, as on a gateway without a battery: sessions and messages
//! do not expire early, and none of them stay forever.

use std::time::Duration;

use primer_harness::ran::against;
use primer_harness::sys::await_sys;
use primer_harness::wire::{Publish, prop, publish};
use primer_harness::{Broker, Client, Launch, SILENCE, ScratchDir, Version, peers};

use crate::durable::fixture::{Stop, await_that, bounce, end, fetch, lasting, settle, sleeper, texts};

/// Broker whose wall clock the test sets.
struct Clocked {
    broker: Broker,
    /// Contains the file `time` for libfaketime.
    folder: ScratchDir,
}

impl Clocked {
    fn start(name: &str, offset: &str) -> Self {
        let library = peers::faketime();
        let folder = ScratchDir::new(name);
        let file = folder.write("time", offset);
        let broker = Launch::new()
            .args(&["--data", "data", "--set", "node.drain_timeout=0", "--set", "sys.interval=1"])
            .env("LD_PRELOAD", &library.to_string_lossy())
            .env("FAKETIME_TIMESTAMP_FILE", &file.to_string_lossy())
            .env("FAKETIME_NO_CACHE", "1")
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
            .start();
        Self { broker, folder }
    }

    /// Sets the clock to an offset from the correct time, and waits until the broker has noticed the change.
    fn set(&self, offset: &str) {
        self.folder.write("time", offset);
        std::thread::sleep(Duration::from_millis(2500));
    }
}

/// Publishes a message that expires after the given number of seconds.
fn command(broker: &Broker, text: &str, seconds: u32) {
    let mut operator = Client::v5(broker.addr(), "operator");
    let packet = publish(Version::V5, "in", text.as_bytes()).props(&[prop::message_expiry_interval(seconds)]);
    assert_eq!(operator.publish_packet(packet, 1), 0);
    operator.disconnect();
}

const DAY_S: u32 = 24 * 3600;

fn device(broker: &Broker) -> Client {
    Client::v5_with(broker.addr(), "device", |c| c.clean(false).session_expiry(DAY_S))
}

/// A gateway boots in 1970, receives a command, and NTP sets the clock. The next start treated the session and the
/// command as long expired. The same happened with a clock that was an hour slow or fast.
#[test]
#[ignore = "needs faketime"]
fn nothing_ends_early_when_the_clock_is_set() {
    for (name, at_boot, later, at_next_boot) in [
        ("1970", "-20440d", "+0", "+0"),
        ("late", "-1h", "+0", "+0"),
        ("fast", "+1h", "+0", "+0"),
        ("again", "+0", "+0", "-20440d"),
    ] {
        let mut clocked = Clocked::start(name, at_boot);
        let mut client = device(&clocked.broker);
        client.subscribe("in", 1);
        client.disconnect();
        command(&clocked.broker, "open", 600);
        settle(&clocked.broker);
        clocked.set(later);
        for stop in [Stop::Kill, Stop::Term] {
            end(&mut clocked.broker, stop);
            clocked.folder.write("time", at_next_boot);
            clocked.broker.start_again();
        }
        let mut client = device(&clocked.broker);
        assert!(client.session_present(), "{name}");
        let message = client.recv();
        let left = prop::number(&message.props, 2).expect("what is left of its time");
        assert_eq!(message.text(), "open");
        assert!((500..=600).contains(&left), "{name}: {left} s are left of 600");
    }
}

/// A message with an expiry of two seconds is gone after two seconds, even if the clock was set back.
#[test]
#[ignore = "needs faketime"]
fn nothing_stays_when_the_clock_is_set_back() {
    let mut clocked = Clocked::start("back", "+0");
    sleeper(clocked.broker.addr(), Version::V5, "away", "in", 1);
    command(&clocked.broker, "brief", 2);
    command(&clocked.broker, "long", 600);
    settle(&clocked.broker);
    clocked.set("-20440d");
    bounce(&mut clocked.broker, Stop::Kill);
    std::thread::sleep(Duration::from_secs(2) + SILENCE);
    assert_eq!(texts(&fetch(clocked.broker.addr(), Version::V5, "away", 1)), ["long"]);
    assert!(lasting(clocked.broker.addr(), Version::V5, "away").session_present());
}

/// Time without a broker counts towards the expiry, so that no device carries out a command hours too late.
#[test]
#[ignore = "needs faketime"]
fn time_without_a_broker_counts() {
    let mut clocked = Clocked::start("off", "+0");
    let mut client = device(&clocked.broker);
    client.subscribe("in", 1);
    client.disconnect();
    command(&clocked.broker, "open", 600);
    command(&clocked.broker, "later", DAY_S);
    settle(&clocked.broker);
    clocked.broker.kill9();
    clocked.folder.write("time", "+1h");
    clocked.broker.start_again();
    assert_eq!(device(&clocked.broker).recv().text(), "later");
}

/// Regression: a box was off for a while, booted with the time of its shutdown, and was then set right. Commands with
/// ten minutes to live were still delivered.
#[test]
#[ignore = "needs faketime"]
fn time_without_a_broker_counts_once_the_clock_is_set() {
    for (name, at_boot) in [("shutdown", "+0"), ("epoch", "-20440d")] {
        let mut clocked = Clocked::start(name, "+0");
        let mut client = device(&clocked.broker);
        client.subscribe("in", 1);
        client.disconnect();
        let visitor =
            |broker: &Broker| Client::v5_with(broker.addr(), "visitor", |c| c.clean(false).session_expiry(600));
        visitor(&clocked.broker).disconnect();
        let publish_all = |broker: &Broker, text: &str| {
            command(broker, text, 600);
            let mut operator = Client::v5(broker.addr(), "operator");
            for (topic, retain) in [("$queue/jobs".to_owned(), false), (format!("state/{text}"), true)] {
                let packet = publish(Version::V5, &topic, text.as_bytes()).props(&[prop::message_expiry_interval(600)]);
                assert!(operator.publish_packet(Publish { retain, ..packet }, 1) < 0x80);
            }
        };
        publish_all(&clocked.broker, "before");
        settle(&clocked.broker);
        clocked.broker.kill9();
        clocked.folder.write("time", at_boot);
        clocked.broker.start_again();
        publish_all(&clocked.broker, "since");
        clocked.set("+30m"); // the session of `settle` lasts for an hour
        await_sys(&clocked.broker, "clients/expired", |count| count == 1);
        let jobs = || against(&clocked.broker, "queue show jobs --json").json()["messages"].take();
        await_that("the queue has dropped a message", Duration::from_secs(10), || jobs() == 1);

        assert_eq!(device(&clocked.broker).recv().text(), "since", "{name}");
        assert!(!visitor(&clocked.broker).session_present(), "{name}");
        for filter in ["$queue/jobs", "state/#"] {
            let mut reader = Client::v5(clocked.broker.addr(), "reader");
            reader.subscribe(filter, 1);
            assert_eq!(reader.recv().text(), "since", "{name}: {filter}");
        }
    }
}

/// Regression: a box booted an hour late, and lost its power before its clock was set. The next start took the
/// correction for an hour without a broker.
#[test]
#[ignore = "needs faketime"]
fn a_late_clock_that_is_set_between_two_starts_ends_nothing() {
    let mut clocked = Clocked::start("between", "+0");
    sleeper(clocked.broker.addr(), Version::V5, "away", "in", 1);
    for (at_boot, text) in [("-1h", "first"), ("+0", "second")] {
        command(&clocked.broker, text, 600);
        settle(&clocked.broker);
        clocked.broker.kill9();
        clocked.folder.write("time", at_boot);
        clocked.broker.start_again();
    }
    assert_eq!(texts(&fetch(clocked.broker.addr(), Version::V5, "away", 2)), ["first", "second"]);
}
