//! All listeners of a broker, and the change from one set of listeners to another (docs/design/operation.md#reload).
//!
//! A change has two steps. The first does everything that can fail: it reads the files and binds the sockets. The
//! second cannot fail. The start of a broker is the change from no listeners to the first ones.

use std::{io, net::SocketAddr, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use primer_diagnostic::Hint;

use super::{
    Acceptor,
    bind::{self, Listening, is_absent},
    endpoint::Endpoint,
};
use crate::{
    diagnostics::model::ListenerRow,
    options::{Bind, ListenerOptions, Options},
    transport::{TlsError, origin::Listener},
};

/// Error of a listener that cannot serve. All listeners are as they were before.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ListenerError {
    /// The socket cannot be bound.
    #[error("failed to bind listener {listener:?} to {place}")]
    Bind {
        /// Name of the listener.
        listener: String,
        /// Address and port, or path.
        place: String,
        /// Error of the system.
        source: io::Error,
    },
    /// A TLS file cannot be used.
    #[error("failed to configure TLS for listener {listener:?}")]
    Tls {
        /// Name of the listener.
        listener: String,
        /// File and reason.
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

/// Returns advice for a socket that cannot be bound.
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

/// Endpoint to which clients connect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entrance {
    /// Name of the listener.
    pub name: String,
    /// Address and port, or path.
    pub place: String,
    /// Transport below MQTT: `TLS`, `WebSocket`, `secure WebSocket`, or an empty string.
    pub over: &'static str,
}

/// Listeners of a broker, in the order of their options.
#[derive(Debug, Default)]
pub(crate) struct Listeners {
    endpoints: Mutex<Vec<Arc<Endpoint>>>,
    /// Locked during a change, which waits for the disk. Readers of `endpoints` do not wait with it.
    changing: Mutex<()>,
}

impl Listeners {
    pub(crate) fn all(&self) -> Vec<Arc<Listener>> {
        self.endpoints.lock().iter().map(|endpoint| endpoint.listener()).collect()
    }

    pub(crate) fn rows(&self) -> Vec<ListenerRow> {
        self.endpoints.lock().iter().map(|endpoint| endpoint.row()).collect()
    }

    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.endpoints.lock().iter().filter_map(|endpoint| endpoint.address()).collect()
    }

    pub(crate) fn entrances(&self) -> Vec<Entrance> {
        let entrance = |endpoint: &Arc<Endpoint>| {
            let listener = endpoint.listener();
            Some(Entrance { name: listener.name().to_owned(), place: endpoint.place()?, over: listener.over() })
        };
        self.endpoints.lock().iter().filter_map(entrance).collect()
    }

    /// Closes all sockets. Connections stay.
    pub(crate) fn close(&self) {
        self.endpoints.lock().iter().for_each(|endpoint| endpoint.close());
    }
}

/// Opens the first listeners. A missing address is an error only if no other listener can serve devices: at boot, an
/// address may appear a little later than the broker.
pub(crate) fn open_first(acceptor: &Arc<Acceptor>, wanted: &[ListenerOptions]) -> Result<(), ListenerError> {
    let mut change = ListenerChange::begin(acceptor);
    let mut absent = None;
    for options in wanted {
        let listener = Arc::new(load(options, None)?);
        match change.bind(&options.bind) {
            Ok(None) => {}
            Ok(socket) => change.planned.push(Planned::New(listener, socket)),
            Err(error) if is_absent(&error) => {
                change.planned.push(Planned::New(listener, None));
                absent.get_or_insert(bind_error(options, error));
            }
            Err(error) => return Err(bind_error(options, error)),
        }
    }
    let has_socket = change
        .planned
        .iter()
        .any(|planned| matches!(planned, Planned::New(listener, Some(_)) if !listener.options().trusts_operators));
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

/// A prepared change of all listeners: the files are read, and the new sockets are bound. Dropping the change leaves
/// the listeners as they were.
#[derive(Debug)]
#[must_use = "only `commit` changes the listeners"]
pub struct ListenerChange<'b> {
    acceptor: &'b Arc<Acceptor>,
    planned: Vec<Planned>,
    /// Present endpoints that no planned listener keeps.
    leaving: Vec<Arc<Endpoint>>,
    /// Leaving endpoints that are closed already, because a new socket needs their port, each with its former address.
    displaced: Vec<(Arc<Endpoint>, Bind)>,
    _changing: MutexGuard<'b, ()>,
}

/// A listener after the change.
#[derive(Debug)]
enum Planned {
    /// The listener takes over the socket of a present endpoint.
    Kept(Arc<Listener>, Arc<Endpoint>),
    /// The listener has a new socket, or waits for its address.
    New(Arc<Listener>, Option<Listening>),
}

impl<'b> ListenerChange<'b> {
    fn begin(acceptor: &'b Arc<Acceptor>) -> Self {
        let changing = acceptor.listeners.changing.lock();
        let leaving = acceptor.listeners.endpoints.lock().clone();
        Self { acceptor, planned: Vec::new(), leaving, displaced: Vec::new(), _changing: changing }
    }

    pub(crate) fn prepare(acceptor: &'b Arc<Acceptor>, wanted: &[ListenerOptions]) -> Result<Self, ListenerError> {
        let mut change = Self::begin(acceptor);
        // All files come first, so that a bad file does not close a socket even for a moment.
        let mut loaded = Vec::new();
        for options in wanted {
            let kept = change.take_endpoint_of(options);
            let before = kept.as_ref().map(|endpoint| endpoint.listener());
            loaded.push((Arc::new(load(options, before.as_deref())?), kept));
        }
        for ((listener, kept), options) in loaded.into_iter().zip(wanted) {
            if let Some(endpoint) = kept {
                change.planned.push(Planned::Kept(listener, endpoint));
            } else if let Some(socket) = change.bind(&options.bind).map_err(|error| bind_error(options, error))? {
                change.planned.push(Planned::New(listener, Some(socket)));
            }
        }
        Ok(change)
    }

    /// Lets the new listeners serve. Disconnects (0x98) the clients of sockets that are closed, and the clients that
    /// the new options of their listener might refuse. Visits every session, so it blocks.
    pub fn commit(mut self) {
        let acceptor = self.acceptor;
        self.displaced.clear();
        for endpoint in &self.leaving {
            endpoint.close();
            endpoint.listener().retire();
        }
        let start = |planned| match planned {
            Planned::Kept(listener, endpoint) => {
                listener.succeed();
                endpoint.set_listener(listener);
                endpoint
            }
            Planned::New(listener, socket) => Endpoint::start(acceptor, listener, socket),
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

    /// Returns the present endpoint with the name and the address of a listener. The endpoint stays.
    fn take_endpoint_of(&mut self, wanted: &ListenerOptions) -> Option<Arc<Endpoint>> {
        let is_same = |endpoint: &Arc<Endpoint>| {
            let listener = endpoint.listener();
            listener.name() == wanted.name && listener.options().bind == wanted.bind
        };
        let index = self.leaving.iter().position(is_same)?;
        Some(self.leaving.remove(index))
    }

    /// Binds the socket of the next listener. Returns `None` for an optional address that the machine lacks.
    fn bind(&mut self, wanted: &Bind) -> io::Result<Option<Listening>> {
        let address_before = match self.planned.last() {
            Some(Planned::Kept(_, endpoint)) => endpoint.address(),
            Some(Planned::New(_, socket)) => socket.as_ref().and_then(Listening::address),
            None => None,
        };
        let port_before = address_before.map(|address| address.port());
        match bind::bind(wanted, port_before) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                self.make_way_for(wanted);
                bind::bind(wanted, port_before)
            }
            bound => bound,
        }
    }

    /// Closes the leaving sockets with the port or the path of a new one: the system does not bind 0.0.0.0:1883 while
    /// 127.0.0.1:1883 listens.
    fn make_way_for(&mut self, wanted: &Bind) {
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
                *endpoint = Endpoint::start(self.acceptor, listener, socket);
            }
        }
    }
}

/// Creates a listener, as the successor of `before` if there is one.
fn load(options: &ListenerOptions, before: Option<&Listener>) -> Result<Listener, ListenerError> {
    let loaded = match before {
        Some(before) => before.successor(options.clone()),
        None => Listener::new(options.clone()),
    };
    loaded.map_err(|source| ListenerError::Tls { listener: options.name.clone(), source })
}

fn bind_error(options: &ListenerOptions, source: io::Error) -> ListenerError {
    ListenerError::Bind { listener: options.name.clone(), place: options.bind.to_string(), source }
}
