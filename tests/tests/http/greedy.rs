//! Slow, large and numerous requests, and a broker with very long listings.

use std::{
    io::{BufRead, Read, Write},
    net::TcpStream,
};

use primer_harness::{Broker, Client, Launch, TIMEOUT, eventually, http::Http};

use crate::http::fixture::{configured, resume};

#[test]
#[ignore = "slow"]
fn slow_headers_time_out_without_blocking_other_clients() {
    let broker = Broker::start();
    let http = Http::as_role(&broker, "viewer");
    let mut live = http.open("GET live").lines();
    live.next();
    let slow: Vec<_> =
        (0..300).map(|_| TcpStream::connect(http.address).expect("the listen backlog must have space")).collect();
    slow.iter().for_each(|mut stream| drop(stream.write_all(b"GET / HTTP/1.1\r\nX: ")));
    http.expect("GET /livez", 200, &[]);
    assert!(std::fs::read_dir(format!("/proc/{}/fd", broker.pid())).map_or(0, Iterator::count) < 100);
    for mut stream in slow {
        stream.set_read_timeout(Some(3 * TIMEOUT)).expect("a socket");
        assert!(
            !stream.read_to_end(&mut Vec::new()).is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
        );
    }
    assert_eq!(live.take(40).count(), 40);
}

#[test]
fn headers_bodies_and_live_views_are_limited() {
    let broker = Broker::start();
    let http = Http::as_role(&broker, "administrator");
    let text = "x".repeat(1 << 20);
    http.with(&format!("X: {}", &text[..40_000])).expect("GET /livez", 431, &[]);
    http.expect(&format!("POST login {}", &text[..9_000]), 413, &[]);
    http.expect(&format!("PUT scripts/x {text}x"), 413, &["PAYLOAD_TOO_LARGE"]);
    let view = || {
        let mut lines = http.open("GET live").lines();
        lines.next()?.ok()?.contains("200").then_some(lines)
    };
    let views: Vec<_> = (0..20).filter_map(|_| view()).collect();
    assert_eq!(views.len(), 16);
    drop(views);
    eventually("a live view slot is free", || view().is_some());
}

#[test]
#[ignore = "slow"]
fn password_guessing_is_throttled() {
    let broker = configured("[access]\nallow_anonymous = true\nusers = ['a:right']\n[http]\nviewers = ['a']", &[]);
    let http = Http::of(&broker);
    let login = |password: &str| format!(r#"POST login {{"username":"a","password":"{password}"}}"#);
    http.expect(&login("right"), 200, &[]);
    let mut answered = 0;
    for at in 0..6 {
        http.expect(&login(&at.to_string()), 401, &[]);
    }
    for round in 0..200 {
        let guesses: Vec<_> = (0..50).map(|at| http.open(&login(&format!("{round}-{at}")))).collect();
        http.expect("GET /livez", 200, &[]);
        std::thread::sleep(TIMEOUT / 500);
        for guess in guesses {
            guess.get_ref().set_nonblocking(true).expect("a socket");
            answered += usize::from(guess.lines().next().is_some_and(|line| line.is_ok()));
        }
    }
    println!("{answered} answered");
    assert!(answered < 50, "{answered}");
    let _slowed = broker.wait_for_line("delaying login after failed attempts");
    http.expect(&login("right"), 200, &[]);
}

#[test]
#[ignore = "slow"]
fn responses_stay_small_with_10_000_queues_and_100_000_topics() {
    let broker = Broker::start();
    let http = Http::as_role(&broker, "operator");
    let mut client = Client::v5(broker.addr(), "c");
    for at in 0..100_000 {
        client.publish_retained(&format!("t/{at}"), "x", u8::from(at % 1_000 == 999));
    }
    let live = http.open("GET live?watch=stats,flows");
    for at in 0..10_000 {
        client.publish(&format!("$queue/{at}{}", "q".repeat(100 + at % 50)), "\"".repeat(200), 0);
    }
    http.poll_until_body_contains("/metrics", &["primer_queue_messages{queue=\"...\"} 9900\n"]);
    assert!(http.send("GET /metrics").body.lines().filter(|line| !line.starts_with('#')).count() < 1_900);
    for (path, count) in [("queues", 10_000), ("mqtt/retainer/messages", 100_000)] {
        let page = http.get(&format!("{path}?limit=99999"));
        assert!(page["meta"]["count"] == count && page["data"].as_array().map(Vec::len) == Some(1_000));
    }
    assert!(http.get("mqtt/retainer/tree?prefix=t/")["next"].is_string());
    assert!(live.lines().take(28).all(|line| line.expect("a line").len() < 16_384));
}

/// Regression: 64 busy connections held their slots forever, and idle ones were closed just as their next request
/// arrived.
#[test]
#[ignore = "slow"]
fn two_hundred_persistent_connections_are_all_served() {
    let broker = Broker::start();
    let http = Http::as_role(&broker, "viewer");
    let address = http.address;
    let request = format!("HEAD /api/v5/me HTTP/1.1\r\n{}\r\n", http.headers);
    let ask = || {
        let mut kept = None;
        for _ in 0..5 {
            let mut stream =
                kept.take().unwrap_or_else(|| TcpStream::connect(address).expect("the listen backlog must have space"));
            stream.set_read_timeout(Some(3 * TIMEOUT)).expect("a socket");
            stream.write_all(request.as_bytes()).expect("the connection must stay open");
            let head: Vec<_> = std::io::BufReader::new(&stream)
                .lines()
                .map_while(Result::ok)
                .take_while(|line| !line.is_empty())
                .collect();
            assert!(head[0].contains("200"));
            kept = head.iter().all(|line| line != "connection: close").then_some(stream);
        }
    };
    std::thread::scope(|scope| (0..200).for_each(|_| drop(scope.spawn(ask))));
}

/// Regression: pending publishes used up all connections and all slots for mutating requests.
#[test]
#[ignore = "slow"]
fn stalled_publishes_do_not_starve_other_requests() {
    let broker = Broker::start();
    let http = Http::as_role(&broker, "administrator");
    let _stuck: Vec<_> = (0..70).map(|_| http.with("Content-Length: 9999\r\n").open("POST publish")).collect();
    eventually("publishes are rejected", || http.send("POST publish {}").status == 429);
    http.expect(r#"PUT log {"level":"warn"}"#, 200, &[]);
    http.with("Content-Length: 9999\r\n").expect("PUT log", 400, &["waiting for the request body"]);
}

/// Regression: one page was 130 MB, and the client couldn't be banned.
#[test]
fn huge_client_id_is_truncated_and_can_be_banned() {
    let broker = Broker::start();
    let http = Http::as_role(&broker, "administrator");
    let mut client = Client::v5(broker.addr(), &"x".repeat(65_000));
    client.subscribe(&"y".repeat(65_000), 0);
    let page = http.get("subscriptions");
    assert!(page.to_string().len() < 3_000);
    http.expect(&format!(r#"POST banned {{"as":"clientid","who":{}}}"#, page["data"][0]["clientid"]), 200, &[]);
    client.expect_closed();
}

#[test]
#[ignore = "nightly"]
fn page_stays_small_with_100_000_sessions() {
    let broker = Launch::new().env("PRIMER_LOG", "warn").args(&["--set", "sys.interval=0"]).start();
    std::thread::scope(|scope| {
        for part in 0..4 {
            let broker = &broker;
            scope.spawn(move || (0..25_000).for_each(|at| resume(broker, &format!("c-{part}-{at}")).abort_rst()));
        }
    });
    let http = Http::as_role(&broker, "viewer");
    http.poll_until_body_contains("/metrics", &["primer_sessions{state=\"away\"} 100000\n"]);
    assert!(http.expect("GET clients?like_clientid=c-&limit=100000", 200, &[r#""count":100000"#]).body.len() < 1 << 20);
    assert!(http.send("GET overview").body.len() < 50_000);
}
