//! Tests `primer sub`: when it exits, which messages it skips, and how it handles losing the broker.

use primer_harness::program::{Signal, signal};
use primer_harness::{Broker, Client};

use crate::client::fake::{self, CONNECT, SUBSCRIBE};
use crate::client::fixture::{await_subscription, client_command, end, publish, run, start, subscribe};

#[test]
fn messages_are_printed_at_each_qos_and_version() {
    let broker = Broker::start();
    for version in ["31", "311", "5"] {
        for qos in ["0", "1", "2"] {
            let args = ["-V", version, "-q", qos, "-t", "a/+", "-C", "2", "-F", "%t %q %p"];
            let child = subscribe(&broker, &args);
            publish(&broker, &["-q", qos, "-t", "a/b", "-m", "one"]);
            publish(&broker, &["-q", qos, "-t", "a/c", "-m", "two"]);
            assert_eq!(end(child, b"").text(), format!("a/b {qos} one\na/c {qos} two\n"), "{version}");
        }
    }
}

#[test]
fn binary_payloads_are_printed_unchanged() {
    let broker = Broker::start();
    let payload: Vec<u8> = (0..=255).collect();
    run(&broker, "pub", &["-t", "b", "-r", "-s"], &payload).text();
    assert_eq!(run(&broker, "sub", &["-t", "b", "-C", "1", "-N"], b"").stdout, payload);
}

#[test]
fn persistent_session_receives_offline_messages() {
    let broker = Broker::start();
    let args = ["-t", "k", "-q", "1", "-c", "-i", "kept"];
    run(&broker, "sub", &[&args[..], &["-E"]].concat(), b"").text();
    for text in ["one", "two", "three"] {
        publish(&broker, &["-t", "k", "-q", "1", "-m", text]);
    }
    assert_eq!(run(&broker, "sub", &[&args[..], &["-C", "1"]].concat(), b"").text(), "one\n");
    let rest = run(&broker, "sub", &[&args[..], &["-C", "2"]].concat(), b"");
    assert_eq!(rest.text(), "two\nthree\n", "unprinted messages must not be acknowledged");
}

#[test]
fn sub_exits_cleanly_on_signal() {
    let broker = Broker::start();
    let mut listener = Client::v5(broker.addr(), "listener");
    listener.subscribe("will", 1);
    for ending in [Signal::INT, Signal::TERM] {
        let child = subscribe(&broker, &["-t", "a", "--will-topic", "will", "--will-payload", "bye"]);
        signal(&child, ending);
        assert_eq!(end(child, b"").text(), "");
        listener.expect_no_publish_before_ping();
        let child = subscribe(&broker, &["-V", "5", "-t", "a", "--will-topic", "will", "--will-payload", "bye"]);
        signal(&child, ending);
        assert_eq!(end(child, b"").text(), "");
        assert_eq!(
            listener.recv().payload,
            b"bye",
            "an MQTT 5.0 disconnect must request the will, as mosquitto_sub does"
        );
    }
}

#[test]
fn sub_exits_quietly_on_closed_stdout() {
    let broker = Broker::start();
    let mut child = subscribe(&broker, &["-t", "a"]);
    drop(child.stdout.take());
    publish(&broker, &["-t", "a", "-m", "nobody reads this"]);
    let output = end(child, b"");
    assert_eq!((output.code, &*output.stderr), (Some(0), ""));
}

#[test]
fn remove_retained_skips_filtered_out_topics() {
    let broker = Broker::start();
    for topic in ["r/a", "r/b", "r/keep"] {
        publish(&broker, &["-t", topic, "-m", "x", "-r", "-q", "1"]);
    }
    let args = ["-t", "r/#", "--retained-only", "--remove-retained", "-T", "r/keep", "-C", "2", "-F", "%t"];
    let removed = run(&broker, "sub", &args, b"");
    let mut topics: Vec<_> = removed.text().lines().collect();
    topics.sort_unstable();
    assert_eq!(topics, ["r/a", "r/b"]);
    assert_eq!(run(&broker, "sub", &["-t", "r/#", "-C", "1", "-F", "%t"], b"").text(), "r/keep\n");
    assert_eq!(run(&broker, "sub", &["-t", "r/#", "-W", "1", "-F", "%t"], b"").stdout(), "r/keep\n");
}

#[test]
fn retained_only_exits_on_first_live_message() {
    let broker = Broker::start();
    publish(&broker, &["-t", "r", "-m", "kept", "-r"]);
    let child = subscribe(&broker, &["-t", "r", "-t", "live", "--retained-only"]);
    // The probe message sent by `subscribe` is not retained either, and may make the client exit first.
    let output = end(child, b"");
    assert!(matches!(output.text(), "kept\n" | ""), "{output:?}");
}

#[test]
fn unsubscribe_flag_removes_filter() {
    let broker = Broker::start();
    let args = ["-c", "-i", "gone", "-q", "1"];
    run(&broker, "sub", &[&args[..], &["-t", "u/a", "-t", "u/b", "-E"]].concat(), b"").text();
    run(&broker, "sub", &[&args[..], &["-U", "u/a"]].concat(), b"").text();
    publish(&broker, &["-t", "u/a", "-m", "a", "-q", "1"]);
    publish(&broker, &["-t", "u/b", "-m", "b", "-q", "1"]);
    assert_eq!(run(&broker, "sub", &[&args[..], &["-t", "u/b", "-C", "1"]].concat(), b"").text(), "b\n");
}

#[test]
fn sub_resubscribes_after_broker_restart() {
    let mut broker = Broker::start();
    let child = subscribe(&broker, &["-t", "again", "-C", "1"]);
    broker.restart();
    await_subscription(&broker, "again");
    let output = end(child, b"");
    assert_eq!((output.code, output.stdout()), (Some(0), "\n"), "{output:?}");
    let dir = format!("lost connection to 127.0.0.1:{}", broker.port());
    assert!(output.stderr.contains(&dir), "{output:?}");
}

#[test]
fn sub_exits_on_session_takeover() {
    let broker = Broker::start();
    let child = subscribe(&broker, &["-V", "5", "-t", "a", "-i", "twin"]);
    let _other = Client::v5(broker.addr(), "twin");
    end(child, b"").failed(7, &["disconnected by 127.0.0.1:", ": session taken over"]);
}

#[test]
#[ignore = "slow"]
fn sub_reconnects_when_broker_stops_responding() {
    let port = fake::broker(&[(CONNECT, b"\x20\x02\x00\x00"), (SUBSCRIBE, b"\x90\x03\x00\x01\x00"), (0xC0, b"")]);
    let output = end(start(&mut client_command(port, "sub", &["-t", "a", "-k", "5", "-W", "12"])), b"");
    output.failed(27, &["lost connection to ", ": the broker is not responding; reconnecting"]);
}

#[test]
fn sub_fails_when_all_subscriptions_are_denied() {
    let port = fake::broker(&[(CONNECT, b"\x20\x02\x00\x00"), (SUBSCRIBE, b"\x90\x04\x00\x01\x80\x80")]);
    let output = end(start(&mut client_command(port, "sub", &["-t", "a", "-t", "b"])), b"");
    output.failed(1, &["rejected the subscription to \"a\"", "\"b\""]);
}

#[test]
fn sub_fails_when_any_subscription_is_denied() {
    for (version, connack, suback, expected) in [
        (
            "311",
            &b"\x20\x02\x00\x00"[..],
            &b"\x90\x04\x00\x01\x00\x80"[..],
            "\nhint: the broker's ACL probably denies it",
        ),
        ("5", b"\x20\x03\x00\x00\x00", b"\x90\x05\x00\x01\x00\x00\x87", " (not authorized)\n"),
    ] {
        let port = fake::broker(Vec::leak(vec![(CONNECT, connack), (SUBSCRIBE, suback)]));
        let output =
            end(start(&mut client_command(port, "sub", &["-V", version, "-t", "a", "-t", "$SYS/#", "-E"])), b"");
        output.failed(1, &[&format!("error: the broker rejected the subscription to \"$SYS/#\"{expected}")]);
    }
}

/// A message that cannot be written to the output is not acknowledged, and the client exits with an error.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /dev/full")]
fn sub_fails_when_output_disk_is_full() {
    let broker = Broker::start();
    publish(&broker, &["-t", "full", "-m", "x", "-r"]);
    let full = std::fs::File::options().write(true).open("/dev/full").expect("the device");
    let mut command = client_command(broker.port(), "sub", &["-t", "full", "-C", "1"]);
    let output = command.stdout(full).stderr(std::process::Stdio::piped()).output().expect("the program");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(stderr.contains("standard output"), "{stderr}");
}
