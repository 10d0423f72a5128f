//! Port for the service that knows devices: their secrets, their presence, and topics such as those of their twins.

use std::{
    fmt::Debug,
    sync::{Arc, OnceLock, Weak},
};

use primer::internal::{
    cluster::Confirmation,
    frontend::{RetainedMessage, RetainedPage},
};
use primer_core::{commit::Refused, message::Message};

use crate::{
    access::{Attempt, Denial, Grant, Identity},
    stats::traffic::Totals,
};

/// Successful login with the registry.
#[derive(Debug)]
pub struct DeviceLogin {
    /// Identifier and user name of the device, in place of those in CONNECT. With `None`, the client gets an assigned
    /// identifier, no will, and a session that ends with the connection.
    pub names: Option<(Arc<str>, Arc<str>)>,
    /// Groups and rights.
    pub grant: Grant,
}

/// End of a connection.
#[derive(Debug, Clone, Copy)]
pub struct Departure<'a> {
    /// Reason, as in the events below `$SYS/brokers`.
    pub reason: &'a str,
    /// True if the client has not left: another connection takes over, or the broker stops.
    pub is_interruption: bool,
    /// Totals of the session.
    pub totals: Totals,
}

/// Decision of the service about a publish.
#[derive(Debug)]
pub enum PublishDecision {
    /// The message goes to its destinations, with this payload if one is given.
    Pass(Option<Vec<u8>>),
    /// The message is for the service alone. The acknowledgement waits for the confirmation.
    Taken(Arc<Confirmation>),
    /// The message is refused.
    Refused(Refused),
}

/// Service that knows devices. No method may block, or lock a session.
pub trait DeviceService: Debug + Send + Sync + 'static {
    /// Judges a login without a certificate, before the password file. Returns `None` for clients of other kinds.
    fn log_in(&self, attempt: &Attempt<'_>) -> Option<Result<DeviceLogin, Denial>>;

    /// Returns true if any device is registered, or may register itself.
    fn has_logins(&self) -> bool;

    /// Returns true if a text is the secret of a device. Such a login needs no throttle, because it is no guess.
    fn is_secret(&self, text: &[u8]) -> bool;

    /// Adds the registry's groups to a client that has logged in.
    ///
    /// # Errors
    /// The client may not use its identifier, or not now.
    fn admit(&self, identity: &mut Identity) -> Result<(), Denial>;

    /// Returns false if the registration of an admitted client has changed since its login.
    fn may_stay(&self, identity: &Identity) -> bool;

    /// Returns the names and groups that a registered device gets when it logs in.
    fn login_of(&self, id: &str) -> Option<DeviceLogin>;

    /// Returns the identity of a device with the groups that it has now; `None` unless the registry alone gives the
    /// client its rights, and still has the same device and user.
    fn present_identity(&self, identity: &Identity) -> Option<Identity>;

    /// Records that a client has its session. Calls for one client identifier come one after another.
    fn handle_connect(&self, identity: &Identity, protocol_level: u8, totals: Totals);

    /// Records the end of a connection.
    fn handle_disconnect(&self, identity: &Identity, departure: Departure<'_>);

    /// Records a refused CONNECT.
    fn handle_refusal(&self, client_id: &str);

    /// Decides about a publish to a topic with one of the service's prefixes, after the ACL and the rules. `by` is
    /// `None` for wills and delayed messages.
    fn handle_publish(&self, by: Option<&Identity>, topic: &str, payload: &[u8]) -> PublishDecision;

    /// Passes the service's own retained messages to `take`, like
    /// [`primer::internal::frontend::RetainedStore::look_up`]. `after` is the service's result of the last call.
    fn look_up(&self, filter: &str, after: Option<&str>, steps: &mut usize, take: &mut Take<'_>) -> RetainedPage;
}

/// Receiver of retained messages. Returns false if the message has to be offered again later.
pub type Take<'a> = dyn FnMut(Message) -> bool + 'a;

/// The broker's service, if it has one. The service keeps the broker in memory, and not the other way round.
#[derive(Debug, Default)]
pub(crate) struct DevicePort(OnceLock<Box<Plugged>>);

#[derive(Debug)]
struct Plugged {
    service: Weak<dyn DeviceService>,
    prefixes: Vec<&'static str>,
    /// True for the first byte of each prefix, which rules out most topics at once.
    first_bytes: [bool; 256],
}

impl DevicePort {
    pub(crate) fn set(&self, service: Weak<dyn DeviceService>, prefixes: Vec<&'static str>) {
        let first_bytes =
            std::array::from_fn(|byte| prefixes.iter().any(|one| one.bytes().next().map(usize::from) == Some(byte)));
        // Only the first call has an effect.
        let _ = self.0.set(Box::new(Plugged { service, prefixes, first_bytes }));
    }

    pub(crate) fn service(&self) -> Option<Arc<dyn DeviceService>> {
        self.0.get()?.service.upgrade()
    }

    /// Looks up the service's retained messages, which count as published at QoS 1.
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
