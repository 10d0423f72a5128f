//! Slow, large and many requests, and a broker with much to list.

use std::{
    io::{BufRead, Read, Write},
    net::TcpStream,
};

use primer_harness::{Broker, Client, TIMEOUT, eventually, http::Http};

use crate::fixture::configured;

#[test]
fn slow_heads_end_and_lock_nobody_out() {
    let broker = Broker::start();
    let http = Http::as_role(&broker, "viewer");
    let mut live = http.open("GET live").lines();
    live.next();
    let slow: Vec<_> = (0..300).map(|_| TcpStream::connect(http.address).expect("a place in the backlog")).collect();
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
fn heads_bodies_and_live_views_have_limits() {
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
    eventually("a view is free", || view().is_some());
}

#[test]
fn of_10_000_guesses_few_are_checked() {
    let broker = configured("[access]\nallow_anonymous = true\nusers = ['a:right']\n[http]\nviewers = ['a']", &[]);
    let http = Http::of(&broker);
    let login = |password: &str| format!(r#"POST login {{"username":"a","password":"{password}"}}"#);
    http.expect(&login("right"), 200, &[]);
    let mut checked = 0;
    for round in 0..200 {
        let guesses: Vec<_> = (0..50).map(|at| http.open(&login(&format!("{round}-{at}")))).collect();
        http.expect("GET /livez", 200, &[]);
        std::thread::sleep(TIMEOUT / if round == 0 { 5 } else { 500 });
        for guess in guesses {
            guess.get_ref().set_nonblocking(true).expect("a socket");
            checked += usize::from(guess.lines().next().is_some_and(|line| line.is_ok()));
        }
    }
    println!("{checked} checked");
    assert!(checked < 50, "{checked}");
    http.expect(&login("right"), 200, &[]);
}

#[test]
fn answers_stay_small_with_10_000_queues_and_100_000_topics() {
    let broker = Broker::start();
    let (http, mut client) = (Http::as_role(&broker, "operator"), Client::v5(broker.addr(), "c"));
    for at in 0..100_000 {
        client.publish_retained(&format!("t/{at}"), "x", u8::from(at % 1_000 == 999));
    }
    let live = http.open("GET live?watch=figures,flows");
    for at in 0..10_000 {
        client.publish(&format!("$queue/{at}{}", "q".repeat(100 + at % 50)), "\"".repeat(200), 0);
    }
    http.await_words("/metrics", &["primer_queue_messages{queue=\"...\"} 9900\n"]);
    assert!(http.send("GET /metrics").body.lines().filter(|line| !line.starts_with('#')).count() < 1_900);
    for (path, count) in [("queues", 10_000), ("mqtt/retainer/messages", 100_000)] {
        let page = http.get(&format!("{path}?limit=99999"));
        assert!(page["meta"]["count"] == count && page["data"].as_array().map(Vec::len) == Some(1_000));
    }
    assert!(http.get("mqtt/retainer/tree?prefix=t/")["next"].is_string());
    assert!(live.lines().take(28).all(|line| line.expect("a line").len() < 16_384));
}
