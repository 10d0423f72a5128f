//! The interface to the device service, which manages device secrets, presence, and topics such as those for twins.

use std::{
    fmt::Debug,
    sync::{Arc, OnceLock, Weak},
};

use primer::frontend::{
    cluster::Confirmation,
    routing::{RetainedMessage, RetainedPage},
};
use primer_core::{commit::Refused, message::Message};

use crate::{
    access::{AuthRequest, Denial, Grant, Identity},
    stats::traffic::TrafficTotals,
};

/// A successful login against the registry.
#[derive(Debug)]
pub struct DeviceLogin {
    /// The device's client ID and username, which replace those in the CONNECT. If `None`, the client gets an assigned
    /// ID, no will, and a session that ends with the connection.
    pub names: Option<(Arc<str>, Arc<str>)>,
    /// The device's groups and permissions.
    pub grant: Grant,
}

/// Details of a closed connection.
#[derive(Debug, Clone, Copy)]
pub struct ClosedConnection<'a> {
    /// The reason, as reported in the events under `$SYS/brokers`.
    pub reason: &'a str,
    /// True if the client did not leave of its own accord: another connection took over, or the broker is stopping.
    pub is_interruption: bool,
    /// The session's traffic totals.
    pub totals: TrafficTotals,
}

/// The service's decision about a publish.
#[derive(Debug)]
pub enum PublishDecision {
    /// Route the message normally, replacing its payload if one is provided.
    Pass(Option<Vec<u8>>),
    /// The service consumed the message. The acknowledgement waits for the confirmation.
    Taken(Arc<Confirmation>),
    /// Reject the message.
    Refused(Refused),
}

/// A service that manages devices. Its methods must not block or lock a session.
pub trait DeviceService: Debug + Send + Sync + 'static {
    /// Authenticates a login that has no certificate, before the password file is consulted. Returns `None` for other
    /// kinds of client.
    fn log_in(&self, attempt: &AuthRequest<'_>) -> Option<Result<DeviceLogin, Denial>>;

    /// Returns true if any device is registered, or may register itself.
    fn has_logins(&self) -> bool;

    /// Returns true if `text` is a device's secret. Such a login is not a guess, so it needs no throttling.
    fn is_secret(&self, text: &[u8]) -> bool;

    /// Adds the registry's groups to a client that has logged in.
    ///
    /// # Errors
    /// Fails if the client may not use its ID, or may not use it right now.
    fn admit(&self, identity: &mut Identity) -> Result<(), Denial>;

    /// Returns false if an admitted client's registration has changed since it logged in.
    fn may_stay(&self, identity: &Identity) -> bool;

    /// Returns the names and groups that a registered device gets when it logs in.
    fn login_for_device(&self, id: &str) -> Option<DeviceLogin>;

    /// Returns a device's identity with its current groups. Returns `None` unless the client's permissions come solely
    /// from the registry, and the registry still has the same device and user.
    fn present_identity(&self, identity: &Identity) -> Option<Identity>;

    /// Records that a client has opened its session. Calls for the same client ID are serialized.
    fn handle_connect(&self, identity: &Identity, protocol_level: u8, totals: TrafficTotals);

    /// Records the end of a connection.
    fn handle_disconnect(&self, identity: &Identity, departure: ClosedConnection<'_>);

    /// Records a rejected CONNECT.
    fn handle_refusal(&self, client_id: &str);

    /// Handles a publish to a topic under one of the service's prefixes, after the ACL and rules have run. `by` is
    /// `None` for wills and delayed messages.
    fn handle_publish(&self, by: Option<&Identity>, topic: &str, payload: &[u8]) -> PublishDecision;

    /// Passes the service's own retained messages to `take`, like
    /// [`RetainedStore::look_up`](primer::frontend::routing::RetainedStore::look_up). `after` is the cursor returned by
    /// the previous call.
    fn look_up(
        &self,
        filter: &str,
        after: Option<&str>,
        steps: &mut usize,
        take: &mut RetainedVisitor<'_>,
    ) -> RetainedPage;
}

/// A callback that receives retained messages. Returns false if the message must be offered again later.
pub type RetainedVisitor<'a> = dyn FnMut(Message) -> bool + 'a;

/// A weak reference to the broker's device service, if any. The service keeps the broker alive, not the other way
/// around.
#[derive(Debug, Default)]
pub(crate) struct DevicePort(OnceLock<Box<InstalledService>>);

#[derive(Debug)]
struct InstalledService {
    service: Weak<dyn DeviceService>,
    prefixes: Vec<&'static str>,
    /// True for the first byte of each prefix, which quickly rules out most topics.
    first_bytes: [bool; 256],
}

impl DevicePort {
    pub(crate) fn set(&self, service: Weak<dyn DeviceService>, prefixes: Vec<&'static str>) {
        let first_bytes = std::array::from_fn(|byte| {
            prefixes.iter().any(|prefix| prefix.bytes().next().map(usize::from) == Some(byte))
        });
        // Only the first call has an effect.
        let _ = self.0.set(Box::new(InstalledService { service, prefixes, first_bytes }));
    }

    pub(crate) fn service(&self) -> Option<Arc<dyn DeviceService>> {
        self.0.get()?.service.upgrade()
    }

    /// Looks up the service's retained messages, which are treated as QoS 1.
    pub(crate) fn look_up(
        &self,
        filter: &str,
        after: Option<&str>,
        steps: &mut usize,
        mut take: impl FnMut(&RetainedMessage) -> bool,
    ) -> RetainedPage {
        let mut take = |message| {
            take(&RetainedMessage {
                message,
                qos: 1,
                kept: None,
                deposit: None,
                stamp: None,
                publisher: None,
                unix_s: 0,
            })
        };
        self.service().map_or(RetainedPage::End, |service| service.look_up(filter, after, steps, &mut take))
    }

    /// Returns true if a topic or a filter begins with one of the service's prefixes.
    #[inline]
    pub(crate) fn serves(&self, topic: &str) -> bool {
        self.0.get().zip(topic.bytes().next()).is_some_and(|(plugged, first)| {
            plugged.first_bytes[usize::from(first)] && plugged.prefixes.iter().any(|prefix| topic.starts_with(prefix))
        })
    }
}
