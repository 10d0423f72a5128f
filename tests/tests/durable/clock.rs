//! A wall clock that starts out wrong and is corrected later, as on a gateway without a battery. Sessions and messages
//! must neither expire early nor stay forever.

use std::time::Duration;

use primer_harness::cli::against;
use primer_harness::sys::await_sys;
use primer_harness::wire::{Publish, prop, publish};
use primer_harness::{Broker, Client, Launch, SILENCE, ScratchDir, Version, peers};

use crate::durable::fixture::{
    Stop, create_offline_session, end, fetch, payloads, persistent_client, settle, stop_and_restart, wait_for_condition,
};

/// A broker whose wall clock is controlled by the test.
struct FakeClockBroker {
    broker: Broker,
    /// Contains the `time` file that libfaketime reads.
    folder: ScratchDir,
}

impl FakeClockBroker {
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

/// Regression: a gateway booted in 1970, received a command, and then had its clock set by NTP. The next start treated
/// the session and the command as long expired. The same happened with a clock that was an hour slow or fast.
#[test]
#[ignore = "needs faketime"]
fn clock_correction_expires_nothing_early() {
    for (name, at_boot, later, at_next_boot) in [
        ("1970", "-20440d", "+0", "+0"),
        ("late", "-1h", "+0", "+0"),
        ("fast", "+1h", "+0", "+0"),
        ("again", "+0", "+0", "-20440d"),
    ] {
        let mut clocked = FakeClockBroker::start(name, at_boot);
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
        let left = prop::number(&message.props, 2).expect("missing message expiry interval");
        assert_eq!(message.text(), "open");
        assert!((500..=600).contains(&left), "{name}: {left} s of 600 remaining");
    }
}

/// A message with a two-second expiry expires after two seconds, even if the clock was set back.
#[test]
#[ignore = "needs faketime"]
fn message_expires_on_time_after_clock_is_set_back() {
    let mut clocked = FakeClockBroker::start("back", "+0");
    create_offline_session(clocked.broker.addr(), Version::V5, "away", "in", 1);
    command(&clocked.broker, "brief", 2);
    command(&clocked.broker, "long", 600);
    settle(&clocked.broker);
    clocked.set("-20440d");
    stop_and_restart(&mut clocked.broker, Stop::Kill);
    std::thread::sleep(Duration::from_secs(2) + SILENCE);
    assert_eq!(payloads(&fetch(clocked.broker.addr(), Version::V5, "away", 1)), ["long"]);
    assert!(persistent_client(clocked.broker.addr(), Version::V5, "away").session_present());
}

/// Downtime counts toward expiry, so that a device never executes a command hours too late.
#[test]
#[ignore = "needs faketime"]
fn downtime_counts_toward_expiry() {
    let mut clocked = FakeClockBroker::start("off", "+0");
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

/// Regression: a gateway was off for a while, booted with its clock at the shutdown time, and then had the clock
/// corrected. Commands with a ten-minute TTL were still delivered.
#[test]
#[ignore = "needs faketime"]
fn downtime_counts_toward_expiry_after_clock_correction() {
    for (name, at_boot) in [("shutdown", "+0"), ("epoch", "-20440d")] {
        let mut clocked = FakeClockBroker::start(name, "+0");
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
        wait_for_condition("the queue has dropped a message", Duration::from_secs(10), || jobs() == 1);

        assert_eq!(device(&clocked.broker).recv().text(), "since", "{name}");
        assert!(!visitor(&clocked.broker).session_present(), "{name}");
        for filter in ["$queue/jobs", "state/#"] {
            let mut reader = Client::v5(clocked.broker.addr(), "reader");
            reader.subscribe(filter, 1);
            assert_eq!(reader.recv().text(), "since", "{name}: {filter}");
        }
    }
}

/// Regression: a gateway booted with its clock an hour slow, and lost power before the clock was corrected. The next
/// start mistook the correction for an hour of downtime.
#[test]
#[ignore = "needs faketime"]
fn slow_clock_corrected_between_starts_expires_nothing() {
    let mut clocked = FakeClockBroker::start("between", "+0");
    create_offline_session(clocked.broker.addr(), Version::V5, "away", "in", 1);
    for (at_boot, text) in [("-1h", "first"), ("+0", "second")] {
        command(&clocked.broker, text, 600);
        settle(&clocked.broker);
        clocked.broker.kill9();
        clocked.folder.write("time", at_boot);
        clocked.broker.start_again();
    }
    assert_eq!(payloads(&fetch(clocked.broker.addr(), Version::V5, "away", 2)), ["first", "second"]);
}
