//! Byte streams between the socket and MQTT: PROXY header, TLS and WebSocket. Also recognises other protocols by their
//! first bytes.
//!
//! [`Tls::accept`] and [`websocket::accept`] turn one stream into another, so they can be combined, and used on any
//! stream. Both limit their memory; the caller limits the time. The same task must read and write such a stream, and
//! call `poll_flush` after its last write, because both layers may buffer bytes that the socket did not take.

mod certificates;
mod first_bytes;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
pub(crate) mod linger;
pub(crate) mod origin;
pub(crate) mod proxy;
mod server_names;
pub(crate) mod silent_peers;
pub(crate) mod socket;
mod subject;
pub mod tls;
pub mod websocket;

pub use self::{
    certificates::TlsError,
    first_bytes::looks_like,
    subject::ClientName,
    tls::{Tls, TlsStream},
    websocket::{WebSocket, WebSocketError},
};
