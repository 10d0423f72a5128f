//! A minimal HTTP/1.0 client that sends exactly the given headers.

use std::{
    io::{BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::Value;

use crate::{Broker, TIMEOUT, cli, eventually};

/// An HTTP client for one broker.
#[derive(Debug, Clone)]
pub struct Http {
    /// Address of the server.
    pub address: SocketAddr,
    /// Header lines sent with every request.
    pub headers: String,
}

/// An HTTP response.
#[derive(Debug)]
pub struct Reply {
    /// HTTP status code.
    pub status: u16,
    /// Status line and headers.
    pub head: String,
    /// Response body.
    pub body: String,
}

/// Returns a new sign-in link.
#[must_use]
#[track_caller]
pub fn link(broker: &Broker) -> String {
    let mut link = String::new();
    // The MQTT listener opens slightly before the HTTP one.
    eventually("HTTP runs", || {
        link = cli::against(broker, "dashboard").stdout;
        !link.is_empty()
    });
    link.trim_end().to_owned()
}

impl Http {
    /// Returns a client without credentials.
    #[must_use]
    #[track_caller]
    pub fn of(broker: &Broker) -> Self {
        Self {
            address: link(broker).split('/').nth(2).and_then(|text| text.parse().ok()).expect("an address"),
            headers: String::new(),
        }
    }

    /// Returns a client with a new API key, named after its role.
    #[must_use]
    #[track_caller]
    pub fn as_role(broker: &Broker, role: &str) -> Self {
        Self::of(broker).with_key(cli::against(broker, &format!("key create {role} --role {role}")).stdout.trim_end())
    }

    /// Returns a client with the same credentials for another broker, or for the same broker after a restart.
    #[must_use]
    #[track_caller]
    pub fn to(&self, broker: &Broker) -> Self {
        Self { headers: self.headers.clone(), ..Self::of(broker) }
    }

    /// Adds a header.
    #[must_use]
    pub fn with(&self, line: &str) -> Self {
        Self { address: self.address, headers: format!("{}{line}\r\n", self.headers) }
    }

    /// Adds `KEY:SECRET` as Basic credentials.
    #[must_use]
    pub fn with_key(&self, pair: &str) -> Self {
        self.with(&format!("Authorization: Basic {}", BASE64_STANDARD.encode(pair)))
    }

    /// Sends `METHOD PATH [BODY]` and returns the unread response. Relative paths are resolved under `/api/v5`.
    #[must_use]
    #[track_caller]
    pub fn open(&self, request: &str) -> BufReader<TcpStream> {
        let (method, rest) = request.split_once(' ').expect("a method");
        let (path, body) = rest.split_once(' ').unwrap_or((rest, ""));
        let root = if path.starts_with('/') { "" } else { "/api/v5/" };
        let headers = &self.headers;
        let length = body.len();
        let mut stream = TcpStream::connect(self.address).expect("failed to connect to the server");
        stream.set_read_timeout(Some(4 * TIMEOUT)).expect("a socket");
        let head = format!("{method} {root}{path} HTTP/1.0\r\n{headers}Content-Type: application/json\r\n");
        // The server may reject the request before reading all of it.
        let _ = stream.write_all(format!("{head}Content-Length: {length}\r\n\r\n{body}").as_bytes());
        BufReader::new(stream)
    }

    /// Sends a request like [`open`](Self::open) and reads the response. The status is 0 if there is no response.
    #[must_use]
    #[track_caller]
    pub fn send(&self, request: &str) -> Reply {
        let mut bytes = Vec::new();
        // The response may be followed by a connection reset.
        let _ = self.open(request).read_to_end(&mut bytes);
        let text = String::from_utf8_lossy(&bytes);
        let (head, body) = text.split_once("\r\n\r\n").unwrap_or_default();
        Reply {
            status: head.get(9..12).and_then(|code| code.parse().ok()).unwrap_or(0),
            head: head.to_owned(),
            body: body.to_owned(),
        }
    }

    /// Checks the response status, and that each of `words` appears in the head or the body.
    #[track_caller]
    pub fn expect(&self, request: &str, status: u16, words: &[&str]) -> Reply {
        let reply = self.send(request);
        let missing = words.iter().find(|word| !reply.head.contains(**word) && !reply.body.contains(**word));
        assert!(
            reply.status == status && missing.is_none(),
            "{request:.200}: expected status {status} (missing text: {missing:?}), got {reply:?}"
        );
        reply
    }

    /// Sends a GET that must succeed, and returns the JSON body.
    #[must_use]
    #[track_caller]
    pub fn get(&self, path: &str) -> Value {
        self.expect(&format!("GET {path}"), 200, &[]).json()
    }

    /// Repeats a GET until the body contains all of `words`. A census can take 10 seconds.
    #[track_caller]
    pub fn poll_until_body_contains(&self, path: &str, words: &[&str]) {
        let request = format!("GET {path}");
        for _ in 0..300 {
            let body = self.send(&request).body;
            if words.iter().all(|word| body.contains(word)) {
                return;
            }
            std::thread::sleep(TIMEOUT / 100);
        }
        self.expect(&request, 200, words);
    }
}

impl Reply {
    /// Returns the body as JSON.
    #[must_use]
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|_| panic!("invalid JSON: {self:?}"))
    }

    /// Returns a header's value, up to the first semicolon.
    #[must_use]
    #[track_caller]
    pub fn header(&self, name: &str) -> &str {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")?.split(';').next()).expect(name)
    }
}
