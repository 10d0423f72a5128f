//! More password guesses than the broker can verify.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use primer_harness::wire::{Packet, Version, connect, parse};
use primer_harness::{Broker, Launch, Raw, ScratchDir};

/// Connects with a PROXY header that specifies `from` as the client's address, and sends a CONNECT.
fn connect_via_proxy(broker: &Broker, from: &str, client_id: &str, user: &str, password: &str) -> Raw {
    let mut raw = Raw::connect(broker.addr());
    let header = format!("PROXY TCP4 {from} 10.0.0.1 40000 1883\r\n").into_bytes();
    let connect = connect(Version::V5, client_id).user(user).password(password.as_bytes()).build();
    // The broker may already have closed the connection.
    let _ = raw.try_send(&[header, connect].concat());
    raw
}

/// Returns true if the broker accepts the user within ten seconds.
fn is_accepted(broker: &Broker, from: &str, user: &str, password: &str) -> bool {
    let mut raw = connect_via_proxy(broker, from, user, user, password);
    raw.set_timeout(Duration::from_secs(10));
    raw.recv_packet().is_some_and(|packet| matches!(parse(&packet, true), Packet::Connack { code: 0, .. }))
}

/// Regression: during password guessing, known users waited until they timed out, and new users couldn't log in at all,
/// either from their own address or from one that the guesses came from.
#[test]
#[ignore = "slow"]
fn password_guessing_does_not_lock_out_users() {
    let folder = ScratchDir::new("guesses");
    let users: Vec<String> = (0..5).map(|n| format!("'new{n}:right{n}'")).collect();
    let config = format!(
        "[access]\nusers = ['known:right', {}]\n[mqtt]\nconnect_timeout = '2s'\n\
         [listeners.tcp.default]\nbind = '127.0.0.1:0'\nproxies = ['127.0.0.1']\n",
        users.join(", ")
    );
    folder.write("primer.toml", config);
    let broker = Arc::new(Launch::new().args(&["--config", &folder.arg("primer.toml")]).start());
    assert!(is_accepted(&broker, "10.1.0.1", "known", "right"));
    // Milliseconds between guesses. Initially they arrive faster than the broker can verify them. 0 stops the guessing.
    let pause = Arc::new(AtomicU64::new(5));
    let guesser = {
        let broker = Arc::clone(&broker);
        let pause = Arc::clone(&pause);
        thread::spawn(move || {
            let mut open = VecDeque::new();
            for number in 0_u32.. {
                let pause_ms = pause.load(Ordering::Relaxed);
                if pause_ms == 0 {
                    return number;
                }
                // Guess one name from many addresses, and many names from one address.
                let (from, user) = match number % 2 {
                    0 => (format!("10.2.{}.{}", number >> 8 & 255, number & 255), "known".to_owned()),
                    _ => ("10.3.0.1".to_owned(), format!("user{number}")),
                };
                open.push_back(connect_via_proxy(&broker, &from, &format!("guess{number}"), &user, "wrong"));
                if open.len() > 1_000 {
                    open.pop_front();
                }
                thread::sleep(Duration::from_millis(pause_ms));
            }
            0
        })
    };
    thread::sleep(Duration::from_secs(3)); // longer than the connect timeout
    let mut longest = Duration::ZERO;
    for round in 0..10 {
        let started = Instant::now();
        assert!(is_accepted(&broker, "10.1.0.1", "known", "right"), "round {round}");
        longest = longest.max(started.elapsed());
    }
    pause.store(100, Ordering::Relaxed);
    thread::sleep(Duration::from_secs(3));
    for n in 0..5 {
        let from = if n % 2 == 0 { "10.1.0.2" } else { "10.3.0.1" };
        let user = format!("new{n}");
        let password = format!("right{n}");
        let tries = (1..=5).find(|_| is_accepted(&broker, from, &user, &password));
        println!("{user} was let in from {from} with try {}", tries.expect("the user must be able to log in"));
    }
    pause.store(0, Ordering::Relaxed);
    let guesses = guesser.join().expect("the guesser");
    println!("beside {guesses} guesses a known user waited {longest:?} at most");
}
