//! A fake broker that supports only the rule commands and returns canned responses. Tests use it to check what
//! `primer rule` sends, and what it prints for each response.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use primer_harness::wire::{packet_length, parse, prop, puback, publish};
use primer_harness::{Packet, Publish, Version};
use serde_json::{Value, json};

const TOPIC: &str = "$CONTROL/rules/v1";

/// A fake broker that runs on background threads until the test ends.
pub(crate) struct FakeRulesBroker {
    port: u16,
    asked: Arc<Mutex<Vec<Value>>>,
}

impl FakeRulesBroker {
    /// Starts the broker. `answers` maps each command to its data or to an `{"error":...}` object.
    pub(crate) fn start(answers: Value) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let port = listener.local_addr().expect("its address").port();
        let asked = Arc::new(Mutex::new(Vec::new()));
        let recorded = Arc::clone(&asked);
        let answers = Arc::new(answers);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let recorded = Arc::clone(&recorded);
                let answers = Arc::clone(&answers);
                thread::spawn(move || serve(stream, &recorded, &answers));
            }
        });
        Self { port, asked }
    }

    pub(crate) fn port(&self) -> String {
        self.port.to_string()
    }

    /// Returns the commands received since the last call.
    pub(crate) fn asked(&self) -> Vec<Value> {
        std::mem::take(&mut *self.asked.lock().expect("no panic"))
    }
}

fn serve(mut stream: TcpStream, asked: &Mutex<Vec<Value>>, answers: &Value) {
    let mut unread = Vec::new();
    let mut bytes = [0; 65_536];
    loop {
        while let Some(length) = packet_length(&unread).expect("a packet").filter(|length| *length <= unread.len()) {
            let packet: Vec<u8> = unread.drain(..length).collect();
            match parse(&packet, true) {
                Packet::Connect(_) => stream.write_all(&[0x20, 3, 0, 0, 0]).expect("CONNACK"),
                Packet::Publish(command) => {
                    let answer = answer(&command, asked, answers);
                    stream.write_all(&puback(command.pid.expect("QoS 1"))).expect("PUBACK");
                    stream.write_all(&answer).expect("the answer");
                }
                _ => return,
            }
        }
        match stream.read(&mut bytes) {
            Ok(read @ 1..) => unread.extend_from_slice(&bytes[..read]),
            _ => return,
        }
    }
}

fn answer(command: &Publish, asked: &Mutex<Vec<Value>>, answers: &Value) -> Vec<u8> {
    assert_eq!(command.topic, TOPIC);
    let request: Value = serde_json::from_slice(&command.payload).expect("JSON");
    let first_command = request["commands"][0].clone();
    let name = first_command["command"].as_str().expect("a command").to_owned();
    asked.lock().expect("no panic").push(first_command);
    let known = &answers[&name];
    let response = match known.get("error") {
        Some(error) if known.as_object().is_some_and(|known| known.len() == 1) => {
            json!({"command": name, "error": error})
        }
        _ => json!({"command": name, "data": known}),
    };
    let to = prop::text(&command.props, prop::RESPONSE_TOPIC).expect("missing response topic");
    let correlation = command.props.iter().filter(|prop| prop.id == prop::CORRELATION_DATA).cloned();
    let correlation: Vec<_> = correlation.collect();
    publish(Version::V5, to, json!({"responses": [response]}).to_string().as_bytes()).props(&correlation).build()
}
