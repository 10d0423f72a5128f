//! Inspecting a queue never destroys messages, and workers need no configuration.

use std::{io::Write, process::Stdio, time::Duration};

use primer_harness::{
    Broker, Client,
    cli::{self, against},
    peers, program,
};

fn with_jobs(count: usize) -> Broker {
    let broker = Broker::start();
    let mut producer = Client::v5(broker.addr(), "producer");
    (0..count).for_each(|number| assert_eq!(producer.publish("$queue/jobs", number.to_string(), 1), 0));
    broker
}

fn waiting(broker: &Broker) -> serde_json::Value {
    against(broker, "queue show jobs --json").json()["messages"].take()
}

#[test]
#[ignore = "needs mosquitto"]
fn mosquitto_sub_at_qos_0_consumes_no_jobs() {
    let broker = with_jobs(300);
    let words = format!("-p {} -i curious -t $queue/jobs -C 3 -W 10", broker.port());
    peers::command("mosquitto_sub").args(words.split(' ')).output().expect("it runs");
    assert_eq!(waiting(&broker), 300);
    let _line = broker.wait_for_line("use QoS 1");
    against(&broker, "why curious").printed(1, &["curious: subscription to", "$browse/jobs"]);
}

#[test]
fn qos_0_is_accepted_only_where_puback_is_not_needed() {
    let broker = with_jobs(30);
    against(&broker, "log create l").text();
    against(&broker, "queue create once --at-most-once").text();
    let mut client = Client::v5(broker.addr(), "client");
    for filter in ["$queue/jobs", "$share/look/$queue/jobs/#", "$dead/jobs", "$share/g/$log/l"] {
        assert_eq!(client.subscribe(filter, 0), 0x83, "{filter}");
    }
    for filter in ["$queue/once", "$log/l", "$ack/+/$queue/other"] {
        assert_eq!(client.subscribe(filter, 0), 0, "{filter}");
    }
    assert_eq!(against(&broker, "sub -t $queue/jobs -C 3").text(), "0\n1\n2\n");
    assert_eq!(waiting(&broker), 27);
    assert_eq!([1, 0].map(|qos| client.subscribe("$queue/jobs", qos)), [1, 0x83]);
    assert!(client.recv_publishes(27).iter().all(|job| job.qos == 1));
}

#[test]
#[ignore = "needs script"]
fn purge_asks_for_confirmation_on_terminal() {
    let broker = with_jobs(1);
    let line = format!("{} queue purge jobs -p {}", program::command().get_program().display(), broker.port());
    for (answer, code, left) in [("\n", 1, 1), ("y\n", 0, 0)] {
        let mut script = peers::command("script");
        script.args(["-qec", &line, "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut terminal = script.spawn().expect("it runs");
        terminal.stdin.as_mut().expect("a pipe").write_all(answer.as_bytes()).expect("it reads");
        cli::end(terminal).printed(code, &["[y/N]"]);
        assert_eq!(waiting(&broker), left);
    }
}

#[test]
fn explicit_ack_worker_holds_one_job_regardless_of_speed() {
    for source in ["$queue/a", "$log/a"] {
        let broker = Broker::start();
        against(&broker, "log create a").text();
        let [mut first, mut second] = ["first", "second"].map(|id| Client::v5(broker.addr(), id));
        (0..42).for_each(|number| assert_eq!(second.publish(source, number.to_string(), 1), 0));
        first.subscribe(&format!("$share/g/$ack/+/{source}"), 1);
        for _ in 0..40 {
            let job = first.recv();
            first.publish(&job.topic, "ack", 1);
        }
        assert_eq!(first.recv().text(), "40");
        second.subscribe(&format!("$share/g/$ack/+/{source}"), 1);
        assert_eq!(second.recv().text(), "41");
    }
}

#[test]
fn failing_job_is_redelivered_with_backoff() {
    let broker = with_jobs(1);
    let mut worker = Client::v5(broker.addr(), "worker");
    worker.subscribe("$ack/+/$queue/jobs", 1);
    while let Some(job) = worker.recv_publish(Duration::from_millis(1_500)) {
        worker.publish(&job.topic, "nack", 1);
    }
    assert_eq!(waiting(&broker), 1);
    assert_eq!(worker.recv().text(), "0");
}

#[test]
fn subscription_that_can_never_deliver_is_rejected() {
    let broker = Broker::start();
    against(&broker, "queue create q --bind plant/#").text();
    let mut client = Client::v5(broker.addr(), "client");
    for filter in ["$queue/q/plant/#", "$queue/q/plant/7", "$dead/q/plant/#", "$browse/q/plant/#", "$delayed/5/a"] {
        assert_eq!(client.subscribe(filter, 1), 0x8F, "{filter}");
    }
    against(&broker, "sub -V 5 -t $queue/q/plant/#").assert_stderr(1, &["do not support topic filters"]);
    assert_eq!(client.subscribe("$queue/q/urgent", 1), 1, "a worker may subscribe before its queue exists");
    against(&broker, "queue create q/plant").text();
    assert_eq!(client.subscribe("$queue/q/plant/#", 1), 1);
}
