//! Encrypted connections between the nodes of a cluster: the [`Transport`](crate::cluster::Transport) that
//! [`Builder::join`](crate::Builder::join) and `primer serve` use. Needs the feature `cluster`.
//!
//! A node is known by its key, and proves that it belongs to the cluster with the cluster's [`Secret`]. An
//! [`Invitation`] contains either that secret or a single-use token to [`redeem`] for it.
//! `docs/protocol.md` describes the handshake.

mod invitation;
mod keyring;
mod keys;
mod resolver;
mod token;
mod transport;

pub use self::{
    invitation::{Invitation, NoInvitation, is_host, own_address, own_ips, own_networks},
    keyring::{Audit, newest_secret, rotate_secret},
    keys::{PublishedSecret, SECRET_CHARS_MIN, Secret, ShortSecret},
    token::{Tokens, redeem, resolve_secret},
    transport::{CLUSTER_PORT, TlsTransport},
};
