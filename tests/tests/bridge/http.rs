//! Tests HTTP services as bridge remotes.

use std::{
    collections::BTreeSet,
    io::{self, BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, TcpListener, TcpStream},
    process::Stdio,
    sync::mpsc::{self, Receiver, Sender},
    thread,
};

use primer_harness::{
    Client, SILENCE, ScratchDir, TIMEOUT, cli::against, eventually, peers, port::free_port, wire::prop,
};
use serde_json::{Value, json};

use crate::{
    bridge::fixture::{Edge, number_of, publish_numbers},
    durable::fixture::store_stat,
};

/// A request that is waiting for its response.
struct Post {
    /// Request line and headers, in lowercase.
    head: String,
    body: String,
    stream: TcpStream,
}

impl Post {
    fn answer(mut self, status: &str) {
        write!(self.stream, "HTTP/1.1 {status}\r\nContent-Length: 2\r\n\r\nno")
            .expect("failed to respond to the bridge");
    }

    fn lines(&self) -> Vec<&str> {
        self.body.lines().map(str::trim).collect()
    }
}

fn read_posts(stream: &TcpStream, posts: &Sender<Post>) -> io::Result<()> {
    let mut input = BufReader::new(stream);
    loop {
        let lines: Vec<String> =
            (&mut input).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let head = lines.join("\n").to_lowercase();
        let mut body = String::new();
        let len = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        (&mut input).take(len.ok_or(io::ErrorKind::UnexpectedEof)?).read_to_string(&mut body)?;
        posts.send(Post { head, body, stream: stream.try_clone()? }).map_err(io::Error::other)?;
    }
}

/// Starts a service, and a broker whose bridge to that service is paused.
fn start(keys: &str) -> (Edge, Receiver<Post>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    let (sender, posts) = mpsc::channel();
    let address = format!("address = \"http://{}/write?db=plant\"", listener.local_addr().expect("an address"));
    thread::spawn(move || {
        for (stream, sender) in listener.incoming().map_while(Result::ok).zip(std::iter::repeat(sender)).take(100) {
            thread::spawn(move || read_posts(&stream, &sender));
        }
    });
    let edge = Edge::start(ScratchDir::new("edge"), &format!("{address}\nout = [{{ topic = \"a/#\" }}]\n{keys}"));
    against(&edge.broker, "bridge pause up").text();
    edge.await_status("state", "paused");
    (edge, posts)
}

#[track_caller]
fn next(posts: &Receiver<Post>) -> Post {
    posts.recv_timeout(TIMEOUT).expect("a request")
}

/// Responds with `status` to each request that contains the line 7, and accepts all others, until the outbox is empty.
/// Returns the accepted numbers.
fn reject_seven(edge: &Edge, posts: &Receiver<Post>, status: &str) -> Vec<u32> {
    let mut accepted = Vec::new();
    eventually("the outbox is empty", || {
        while let Ok(post) = posts.recv_timeout(SILENCE) {
            let is_bad = post.lines().contains(&"7");
            accepted.extend(post.lines().into_iter().filter(|_| !is_bad).map(|line| number_of(line.as_bytes())));
            post.answer(if is_bad { status } else { "200 OK" });
        }
        edge.status()["backlog"] == 0
    });
    accepted
}

#[test]
fn batch_is_retried_until_accepted_even_after_kill_9() {
    let (mut edge, posts) = start("body = \"lines\"\nbatch = 3\nheaders = { Authorization = \"Token 4711\" }");
    publish_numbers(edge.addr(), "a/1", 0..3, 1);
    against(&edge.broker, "bridge resume up").text();
    let first = next(&posts);
    assert!(first.head.starts_with("post /write?db=plant ") && first.head.contains("authorization: token 4711"));
    assert_eq!(first.lines(), ["0", "1", "2"]);
    first.answer("503 Service Unavailable");
    next(&posts).answer("429 Too Many Requests\r\nRetry-After: 600");
    edge.await_error("429");
    assert!(edge.status()["retry_in_ms"].as_u64() > Some(500_000) && posts.recv_timeout(SILENCE).is_err());
    against(&edge.broker, "bridge retry up").text();
    let _unanswered = next(&posts);
    edge.broker.restart();
    let mut lines = Vec::new();
    while lines.len() < 3 {
        let post = next(&posts);
        lines.extend(post.lines().into_iter().map(str::to_owned));
        post.answer("200 OK");
    }
    assert_eq!(lines, ["0", "1", "2"]);
    edge.await_status("backlog", 0);
}

/// Regression: the sink synced the store before each batch, so each message cost a page of flash and an fsync.
#[test]
#[ignore = "slow"]
fn qos_0_through_rule_to_sink_is_not_synced() {
    let (edge, posts) = start("body = \"lines\"");
    let script = edge.files.join("forward.rhai");
    std::fs::write(&script, r#"rule("forward", "in", |msg| { publish("a/1", msg.text); ok });"#).expect("a script");
    against(&edge.broker, &format!("rule apply {}", script.display())).text();
    against(&edge.broker, "bridge resume up").text();
    let before = store_stat(&edge.broker, "syncs");
    let mut sensor = Client::v5(edge.addr(), "");
    for number in 0..200 {
        sensor.publish(["in", "a/1"][number % 2], number.to_string(), 0);
        let post = next(&posts);
        assert_eq!(post.lines(), [number.to_string()]);
        post.answer("200 OK");
    }
    let syncs = store_stat(&edge.broker, "syncs") - before;
    assert!(syncs < 50, "{syncs} syncs for 200 messages");
}

#[test]
fn only_bad_line_in_batch_is_dead_lettered() {
    let (edge, posts) = start("body = \"lines\"");
    publish_numbers(edge.addr(), "a/1", 0..20, 1);
    against(&edge.broker, "bridge resume up").text();
    assert_eq!(reject_seven(&edge, &posts, "400 Bad Request"), Vec::from_iter((0..20).filter(|number| *number != 7)));
    assert_eq!(edge.status()["counters"]["refused"], json!({"http_400": 1}));
    against(&edge.broker, "bridge retry up --dead-letters").text();
    assert_eq!(next(&posts).lines(), ["7"]);
}

#[test]
fn json_and_single_payloads_carry_topic_and_properties() {
    let props = [prop::content_type("image/png"), prop::user_property("unit", "bar")];
    let [batched, single] = ["json", "payload"].map(|body| {
        let (edge, posts) = start(&format!("body = \"{body}\"\nusername = \"van\"\npassword = \"secret\""));
        Client::v5(edge.addr(), "pump").publish_with("a/b c", "21.5", 1, &props);
        against(&edge.broker, "bridge resume up").text();
        next(&posts)
    });
    let first = &serde_json::from_str::<Value>(&batched.body).expect("JSON")[0];
    let expected = json!(["a/b c", "21.5", "pump", {"unit": "bar"}]);
    assert_eq!(json!(["topic", "payload", "client_id", "user_properties"].map(|key| &first[key])), expected);
    assert_eq!(single.body, "21.5");
    for line in ["primer-topic: a/b%20c", "content-type: image/png", "authorization: basic dmfuonnly3jlda=="] {
        assert!(single.head.contains(line), "{}", single.head);
    }
}

#[test]
fn timeout_halves_batch_and_unfinished_200_counts_as_success() {
    let (edge, posts) = start("body = \"lines\"\nbatch = 8\nack_timeout = \"2s\"");
    publish_numbers(edge.addr(), "a/1", 0..8, 1);
    against(&edge.broker, "bridge resume up").text();
    let _too_slow = next(&posts);
    let mut second = next(&posts);
    assert_eq!(second.lines(), ["0", "1", "2", "3"]);
    write!(second.stream, "HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n").expect("failed to respond to the bridge");
    assert_eq!(next(&posts).lines()[0], "4");
}

#[test]
fn poison_line_blocks_no_others_and_outage_loses_nothing() {
    let (edge, posts) = start("body = \"lines\"");
    publish_numbers(edge.addr(), "a/1", 0..20, 1);
    against(&edge.broker, "bridge resume up").text();
    (0..30).for_each(|_| next(&posts).answer("500 Internal Server Error"));
    let accepted = BTreeSet::from_iter(reject_seven(&edge, &posts, "500 Internal Server Error"));
    assert!(accepted.iter().copied().eq((0..20).filter(|number| *number != 7)), "{accepted:?}");
    assert_eq!(edge.status()["lanes"][0]["dead_letters"], 1);
}

#[test]
#[ignore = "needs InfluxDB"]
fn influxdb_stores_every_point_in_burst() {
    let files = ScratchDir::new("edge");
    let base = format!("127.0.0.1:{}", free_port());
    let mut influxd = peers::command("influxd");
    influxd.args(["-config", "/dev/null"]).env("INFLUXDB_REPORTING_DISABLED", "true");
    // InfluxDB ignores `HOME`, and would find points from an earlier run in the user's home directory.
    for folder in ["INFLUXDB_META_DIR", "INFLUXDB_DATA_DIR", "INFLUXDB_DATA_WAL_DIR"] {
        influxd.env(folder, files.join(folder));
    }
    influxd.env("INFLUXDB_HTTP_BIND_ADDRESS", &base).env("INFLUXDB_BIND_ADDRESS", format!("127.0.0.1:{}", free_port()));
    let _influxd = peers::Running(influxd.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("influxd starts"));
    let query = |text: &str| {
        let mut curl = peers::command("curl");
        curl.args(["-s", &format!("http://{base}/query?db=plant"), "--data-urlencode", &format!("q={text}")]);
        serde_json::from_slice::<Value>(&curl.output().expect("curl runs").stdout).unwrap_or_default()
    };
    eventually("InfluxDB answers", || !query("CREATE DATABASE plant").is_null());

    let rule =
        r#"rule("r", "a/1", |msg| { enqueue("bridge/up", line_protocol("m", #{}, #{ v: msg.json }, msg.time)); ok });"#;
    std::fs::create_dir(files.join("rules")).expect("a folder");
    files.write("rules/r.rhai", rule);
    let keys = format!("address = \"http://{base}/write?db=plant\"\nbody = \"lines\"\n[rules]\ndirectory = \"rules\"");
    let edge = Edge::start(files, &keys);
    publish_numbers(edge.addr(), "a/1", 0..100, 1);
    eventually("100 points", || query("SELECT count(v) FROM m")["results"][0]["series"][0]["values"][0][1] == 100);
}
