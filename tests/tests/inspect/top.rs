//! Pages and keys of `primer top`.

use std::{io::Write, process::Stdio};

use primer_harness::{Broker, Client, cli, peers, program};

use crate::inspect::fixture::{primer, subscriber};

#[test]
#[ignore = "slow"]
fn top_shows_busiest_client_and_its_flow() {
    let broker = Broker::with_args(&["--data", "data"]);
    primer(&broker, "queue create archive --bind plant/#").printed(0, &[]);
    let mut plc = Client::v5(broker.addr(), "plc");
    let all = std::thread::scope(|scope| {
        let top = scope.spawn(|| primer(&broker, "top --json").json());
        for number in (0..1_000_000).take_while(|_| !top.is_finished()) {
            plc.publish(&format!("plant/{}/temp", number % 50), "21", 1);
        }
        top.join().unwrap()
    });
    assert_eq!(all["clients"][0]["id"], "plc");
    assert_eq!(all["flows"][0]["queues"][0], "archive");
    primer(&broker, "top queues").printed(0, &["archive"]);
    primer(&broker, "top store").printed(0, &["WRITTEN/s"]);
}

#[test]
#[ignore = "needs the program script"]
fn interactive_top_can_disconnect_client() {
    let broker = Broker::start();
    let mut client = subscriber(&broker, "plc", "a");
    let line = format!(
        "stty rows 24 cols 80; {:?} top --filter plc -p {}",
        program::command().get_program().to_string_lossy(),
        broker.port()
    );
    let mut top = peers::command("script")
        .args(["-qec", &line, "/dev/null"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut keys = top.stdin.take().unwrap();
    keys.write_all(b"2351s\x1b[Bt kyq").unwrap();
    assert_eq!(client.expect_closed(), Some(0x98));
    cli::end(top).printed(0, &["UNACKED"]);
    primer(&broker, "why plc").printed(1, &["not connected"]);
}
