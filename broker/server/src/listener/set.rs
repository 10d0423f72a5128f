//! Manages a broker's set of listeners, and changes to it (docs/design/operation.md#reload).
//!
//! A change has two steps. The first does everything that can fail, namely reading files and binding sockets. The
//! second cannot fail. Startup is simply a change from the empty set.

use std::{io, net::SocketAddr, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use primer_diagnostic::Hint;

use super::{
    Acceptor,
    bind::{self, ListeningSocket, is_absent},
    endpoint::BoundEndpoint,
};
use crate::{
    diagnostics::model::ListenerRow,
    options::{Bind, ListenerOptions, Options},
    transport::{TlsError, origin::ListenerContext},
};

/// An error setting up a listener. All listeners are left unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ListenerError {
    /// The socket could not be bound.
    #[error("failed to bind listener {listener:?} to {place}")]
    Bind {
        /// Name of the listener.
        listener: String,
        /// Address and port, or path.
        place: String,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A TLS file could not be loaded.
    #[error("failed to configure TLS for listener {listener:?}")]
    Tls {
        /// Name of the listener.
        listener: String,
        /// The file and what is wrong with it.
        source: TlsError,
    },
}

impl Hint for ListenerError {
    fn hint(&self) -> Option<String> {
        match self {
            Self::Bind { source, .. } => bind_hint(source),
            Self::Tls { source, .. } => source.hint(),
        }
    }
}

/// Returns a hint for a bind error.
pub(crate) fn bind_hint(error: &io::Error) -> Option<String> {
    let hint = match error.kind() {
        io::ErrorKind::AddrInUse => "stop the process that is using the port (see `ss -tlnp`), or choose another port",
        io::ErrorKind::AddrNotAvailable => "use one of this machine's addresses (see `ip address`)",
        io::ErrorKind::PermissionDenied => {
            "ports below 1024 require extra privileges, and a Unix socket requires write access to its directory"
        }
        io::ErrorKind::AlreadyExists => "choose another path",
        _ => return None,
    };
    Some(hint.to_owned())
}

/// An endpoint that clients connect to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerEndpoint {
    /// Name of the listener.
    pub name: String,
    /// Address and port, or path.
    pub place: String,
    /// The transport that carries MQTT: `TLS`, `WebSocket`, `secure WebSocket`, or an empty string.
    pub over: &'static str,
}

/// A broker's listeners, in configuration order.
#[derive(Debug, Default)]
pub(crate) struct Listeners {
    endpoints: Mutex<Vec<Arc<BoundEndpoint>>>,
    /// Held during a change, which waits for the disk. A separate lock keeps readers of `endpoints` from blocking.
    changing: Mutex<()>,
}

impl Listeners {
    pub(crate) fn all(&self) -> Vec<Arc<ListenerContext>> {
        self.endpoints.lock().iter().map(|endpoint| endpoint.listener()).collect()
    }

    pub(crate) fn rows(&self) -> Vec<ListenerRow> {
        self.endpoints.lock().iter().map(|endpoint| endpoint.row()).collect()
    }

    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.endpoints.lock().iter().filter_map(|endpoint| endpoint.address()).collect()
    }

    pub(crate) fn entrances(&self) -> Vec<ListenerEndpoint> {
        let entrance = |endpoint: &Arc<BoundEndpoint>| {
            let listener = endpoint.listener();
            Some(ListenerEndpoint { name: listener.name().to_owned(), place: endpoint.place()?, over: listener.over() })
        };
        self.endpoints.lock().iter().filter_map(entrance).collect()
    }

    /// Closes all sockets. Existing connections stay open.
    pub(crate) fn close(&self) {
        self.endpoints.lock().iter().for_each(|endpoint| endpoint.close());
    }
}

/// Opens the initial listeners. An unavailable address is an error only if no other listener can serve devices, because
/// at boot an address may come up slightly after the broker.
pub(crate) fn open_initial_listeners(
    acceptor: &Arc<Acceptor>,
    wanted: &[ListenerOptions],
) -> Result<(), ListenerError> {
    let mut change = ListenerChange::begin(acceptor);
    let mut absent = None;
    for options in wanted {
        let listener = Arc::new(load(options, None)?);
        match change.bind(&options.bind) {
            Ok(None) => {}
            Ok(socket) => change.planned.push(PlannedListener::New(listener, socket)),
            Err(error) if is_absent(&error) => {
                change.planned.push(PlannedListener::New(listener, None));
                absent.get_or_insert(bind_error(options, error));
            }
            Err(error) => return Err(bind_error(options, error)),
        }
    }
    let has_socket = change.planned.iter().any(
        |planned| matches!(planned, PlannedListener::New(listener, Some(_)) if !listener.options().trusts_operators),
    );
    if let Some(error) = absent.filter(|_| !has_socket) {
        return Err(error);
    }
    change.commit();
    for ListenerRow { name, bind, .. } in acceptor.listeners.rows().iter().filter(|row| !row.is_open) {
        tracing::warn!(
            listener = name.as_str(),
            address = %bind,
            hint = "run `ip address` to list this machine's addresses",
            "address is not available yet; listener will start when it is"
        );
    }
    Ok(())
}

/// A prepared listener change, with its files read and new sockets bound. Dropping it leaves the listeners unchanged.
#[derive(Debug)]
#[must_use = "only `commit` changes the listeners"]
pub struct ListenerChange<'b> {
    acceptor: &'b Arc<Acceptor>,
    planned: Vec<PlannedListener>,
    /// Current endpoints that no planned listener keeps.
    leaving: Vec<Arc<BoundEndpoint>>,
    /// Outgoing endpoints that were closed early because a new socket needs their port, each with its former address.
    displaced: Vec<(Arc<BoundEndpoint>, Bind)>,
    _changing: MutexGuard<'b, ()>,
}

/// A listener as it will be after the change.
#[derive(Debug)]
enum PlannedListener {
    /// The listener takes over an existing endpoint's socket.
    Kept(Arc<ListenerContext>, Arc<BoundEndpoint>),
    /// The listener has a new socket, or is waiting for its address.
    New(Arc<ListenerContext>, Option<ListeningSocket>),
}

impl<'b> ListenerChange<'b> {
    fn begin(acceptor: &'b Arc<Acceptor>) -> Self {
        let changing = acceptor.listeners.changing.lock();
        let leaving = acceptor.listeners.endpoints.lock().clone();
        Self { acceptor, planned: Vec::new(), leaving, displaced: Vec::new(), _changing: changing }
    }

    pub(crate) fn prepare(acceptor: &'b Arc<Acceptor>, wanted: &[ListenerOptions]) -> Result<Self, ListenerError> {
        let mut change = Self::begin(acceptor);
        // Load all files first, so a bad file never closes a socket even briefly.
        let mut loaded = Vec::new();
        for options in wanted {
            let kept = change.take_matching_endpoint(options);
            let before = kept.as_ref().map(|endpoint| endpoint.listener());
            loaded.push((Arc::new(load(options, before.as_deref())?), kept));
        }
        for ((listener, kept), options) in loaded.into_iter().zip(wanted) {
            if let Some(endpoint) = kept {
                change.planned.push(PlannedListener::Kept(listener, endpoint));
            } else if let Some(socket) = change.bind(&options.bind).map_err(|error| bind_error(options, error))? {
                change.planned.push(PlannedListener::New(listener, Some(socket)));
            }
        }
        Ok(change)
    }

    /// Activates the new listeners. Disconnects (0x98) clients on closed sockets, and clients that their listener's new
    /// options might reject. Blocks while it visits every session.
    pub fn commit(mut self) {
        let acceptor = self.acceptor;
        self.displaced.clear();
        for endpoint in &self.leaving {
            endpoint.close();
            endpoint.listener().retire();
        }
        let start = |planned| match planned {
            PlannedListener::Kept(listener, endpoint) => {
                listener.succeed();
                endpoint.set_listener(listener);
                endpoint
            }
            PlannedListener::New(listener, socket) => BoundEndpoint::start(acceptor, listener, socket),
        };
        let endpoints = std::mem::take(&mut self.planned).into_iter().map(start).collect();
        let before = acceptor.listeners.all();
        *acceptor.listeners.endpoints.lock() = endpoints;
        let mut certificates = acceptor.hub.diagnostics.certificates.lock();
        certificates.retain(|name, _| before.iter().all(|listener| listener.name() != name));
        certificates.extend(acceptor.listeners.all().iter().filter_map(|listener| listener.expiries()));
        drop(certificates);
        let listeners = acceptor.listeners.all().iter().map(|listener| listener.options().clone()).collect();
        acceptor
            .hub
            .settings
            .replace(&Arc::new(Options { listeners, ..Options::clone(&acceptor.hub.settings.options()) }));
        acceptor.hub.note_reload();
    }

    /// Returns the existing endpoint with the same name and address as `wanted`, and marks it to be kept.
    fn take_matching_endpoint(&mut self, wanted: &ListenerOptions) -> Option<Arc<BoundEndpoint>> {
        let is_same = |endpoint: &Arc<BoundEndpoint>| {
            let listener = endpoint.listener();
            listener.name() == wanted.name && listener.options().bind == wanted.bind
        };
        let index = self.leaving.iter().position(is_same)?;
        Some(self.leaving.remove(index))
    }

    /// Binds the next listener's socket. Returns `None` for an optional address that is unavailable.
    fn bind(&mut self, wanted: &Bind) -> io::Result<Option<ListeningSocket>> {
        let address_before = match self.planned.last() {
            Some(PlannedListener::Kept(_, endpoint)) => endpoint.address(),
            Some(PlannedListener::New(_, socket)) => socket.as_ref().and_then(ListeningSocket::address),
            None => None,
        };
        let port_before = address_before.map(|address| address.port());
        match bind::bind(wanted, port_before) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                self.close_conflicting_sockets(wanted);
                bind::bind(wanted, port_before)
            }
            bound => bound,
        }
    }

    /// Closes outgoing sockets that use a new socket's port or path. The OS won't bind 0.0.0.0:1883 while
    /// 127.0.0.1:1883 is listening.
    fn close_conflicting_sockets(&mut self, wanted: &Bind) {
        for endpoint in &self.leaving {
            let is_displaced = self.displaced.iter().any(|(closed, _)| Arc::ptr_eq(closed, endpoint));
            let present = match endpoint.listener().options().bind.clone() {
                Bind::Tcp(_) | Bind::IfPresent(_) => endpoint.address().map(Bind::Tcp), // port 0 has become a port
                other => Some(other),
            };
            if let Some(present) = present.filter(|present| !is_displaced && present.may_collide_with(wanted)) {
                endpoint.close();
                self.displaced.push((Arc::clone(endpoint), present));
            }
        }
    }
}

impl Drop for ListenerChange<'_> {
    fn drop(&mut self) {
        self.planned.clear(); // frees the ports of the displaced sockets
        for (closed, place) in self.displaced.drain(..) {
            let listener = closed.listener();
            let socket = bind::bind(&place, None).unwrap_or_else(|error| {
                let name = listener.name();
                tracing::error!(listener = name, address = %place, %error, "failed to rebind listener; retrying");
                None
            });
            let mut endpoints = self.acceptor.listeners.endpoints.lock();
            if let Some(endpoint) = endpoints.iter_mut().find(|endpoint| Arc::ptr_eq(endpoint, &closed)) {
                *endpoint = BoundEndpoint::start(self.acceptor, listener, socket);
            }
        }
    }
}

/// Creates a listener, as the successor of `before` if there is one.
fn load(options: &ListenerOptions, before: Option<&ListenerContext>) -> Result<ListenerContext, ListenerError> {
    let loaded = match before {
        Some(before) => before.successor(options.clone()),
        None => ListenerContext::new(options.clone()),
    };
    loaded.map_err(|source| ListenerError::Tls { listener: options.name.clone(), source })
}

fn bind_error(options: &ListenerOptions, source: io::Error) -> ListenerError {
    ListenerError::Bind { listener: options.name.clone(), place: options.bind.to_string(), source }
}
