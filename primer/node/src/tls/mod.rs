//! Encrypted connections between cluster nodes. This is the [`Transport`](crate::cluster::Transport) used by
//! [`Builder::join`](crate::Builder::join) and `primer serve`. Requires the `cluster` feature.
//!
//! A node is identified by its key, and proves its membership with the cluster's [`Secret`]. An [`Invitation`] contains
//! either that secret or a single-use token to [`redeem`] for it. `docs/protocol.md` describes the handshake.

mod invitation;
mod keyring;
mod keys;
mod resolver;
mod token;
mod transport;

pub use self::{
    invitation::{InvalidInvitation, Invitation, is_host, own_address, own_ips, own_networks},
    keyring::{AuditCallback, newest_secret, rotate_secret},
    keys::{PublishedSecret, SECRET_CHARS_MIN, Secret, ShortSecret},
    token::{Tokens, redeem, resolve_secret},
    transport::{CLUSTER_PORT, TlsTransport},
};
