//! The layers between the socket and MQTT: the PROXY header, TLS and WebSocket. Also detects other protocols from their
//! first bytes.
//!
//! [`ListenerTls::accept`] and [`websocket::accept`] each wrap one stream in another, so they can be combined and used
//! on any stream. Both bound their memory use; the caller applies the timeout. The same task must both read and write
//! such a stream, and must call `poll_flush` after its last write, because both layers may buffer bytes that the socket
//! did not accept.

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
    first_bytes::detect_other_protocol,
    subject::ClientName,
    tls::{ListenerTls, TlsStream},
    websocket::{WebSocket, WebSocketError},
};
