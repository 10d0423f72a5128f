//! The layers between a socket and MQTT: TLS, WebSocket, Unix sockets, proxies and inherited sockets. Each is tested
//! with the real binary and, where available, with third-party clients.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

pub(crate) mod fixture;
mod hostile;
mod late;
mod log;
mod proxy;
mod reload;
mod starting;
mod systemd;
mod tls;
mod unix;
mod websocket;
