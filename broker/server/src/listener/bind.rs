//! Listening sockets, either bound by the broker or inherited by the process.

use std::{
    io::{self, ErrorKind},
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
};

use socket2::{Domain, Socket, Type};
use tokio::net::{TcpListener, UnixListener, UnixStream};

use crate::{limits, options::Bind};

#[derive(Debug)]
pub(crate) enum ListeningSocket {
    Tcp(TcpListener),
    Unix(UnixListener, SocketPath),
}

impl ListeningSocket {
    /// Returns the address of a TCP socket.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        match self {
            Self::Tcp(listener) => listener.local_addr().ok(),
            Self::Unix(..) => None,
        }
    }

    /// Returns true if the kernel reports that the peer process is running as root or as the socket's owner.
    pub(crate) fn is_from_operator(&self, stream: &UnixStream) -> bool {
        const ROOT: u32 = 0;
        let Self::Unix(_, path) = self else { return false };
        stream.peer_cred().is_ok_and(|peer| peer.uid() == ROOT || Some(peer.uid()) == path.owner)
    }

    /// Returns the address or the path, for display.
    pub(crate) fn place(&self) -> String {
        match self {
            Self::Tcp(listener) => listener.local_addr().map_or_else(|_| "?".to_owned(), |address| address.to_string()),
            Self::Unix(_, path) => path.path.display().to_string(),
        }
    }
}

/// The path of a Unix socket. Dropping it removes the socket if this process created it.
#[derive(Debug)]
pub(crate) struct SocketPath {
    path: PathBuf,
    is_ours: bool,
    owner: Option<u32>,
}

impl SocketPath {
    fn new(path: PathBuf, is_ours: bool) -> Self {
        let owner = std::fs::metadata(&path).map(|socket| socket.uid()).ok();
        Self { path, is_ours, owner }
    }
}

impl Drop for SocketPath {
    fn drop(&mut self) {
        if self.is_ours
            && let Err(error) = std::fs::remove_file(&self.path)
        {
            tracing::debug!(%error, path = %self.path.display(), "failed to remove Unix socket");
        }
    }
}

/// Binds a socket, or uses an inherited one. Returns `None` if the address is optional and not available on this
/// machine. `before` is the previous listener's port.
pub(crate) fn bind(bind: &Bind, before: Option<u16>) -> io::Result<Option<ListeningSocket>> {
    match bind {
        Bind::Tcp(address) => bind_tcp(*address).map(|listener| Some(ListeningSocket::Tcp(listener))),
        Bind::IfPresent(address) => {
            let mut address = *address;
            let follows = address.port() == 0 && before.is_some();
            address.set_port(before.filter(|_| follows).unwrap_or(address.port()));
            match tcp(address) {
                Ok(listener) => Ok(Some(ListeningSocket::Tcp(listener))),
                Err(error) if is_absent(&error) || (follows && error.kind() == ErrorKind::AddrInUse) => Ok(None),
                Err(error) => Err(error),
            }
        }
        Bind::Unix { path, mode } => {
            let listener = unix(path, *mode)?;
            Ok(Some(ListeningSocket::Unix(listener, SocketPath::new(path.clone(), true))))
        }
        Bind::GivenTcp(listener) => {
            let listener = listener.try_clone()?;
            listener.set_nonblocking(true)?;
            TcpListener::from_std(listener).map(|listener| Some(ListeningSocket::Tcp(listener)))
        }
        Bind::GivenUnix(listener) => {
            let listener = listener.try_clone()?;
            listener.set_nonblocking(true)?;
            let path = listener.local_addr().ok().and_then(|address| address.as_pathname().map(Path::to_path_buf));
            let listener = UnixListener::from_std(listener)?;
            Ok(Some(ListeningSocket::Unix(listener, SocketPath::new(path.unwrap_or_default(), false))))
        }
    }
}

pub(crate) fn bind_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    match tcp(address) {
        // `::` on a machine without IPv6 means all IPv4 addresses.
        Err(error) if address.ip() == Ipv6Addr::UNSPECIFIED && is_absent(&error) => {
            tcp((Ipv4Addr::UNSPECIFIED, address.port()).into())
        }
        bound => bound,
    }
}

fn tcp(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?; // `::` includes IPv4, regardless of the system's default
    }
    socket.set_reuse_address(true)?; // a restart must not wait for old connections in TIME_WAIT
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(limits::BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Returns true if the machine does not have the address, or has no addresses of this family.
pub(crate) fn is_absent(error: &io::Error) -> bool {
    const NO_SUCH_FAMILY: i32 = 97; // EAFNOSUPPORT on Linux
    matches!(error.kind(), ErrorKind::AddrNotAvailable | ErrorKind::Unsupported)
        || error.raw_os_error() == Some(NO_SUCH_FAMILY)
}

/// Returns true if no process is listening on the socket anymore. Any error other than a refused connection, such as a
/// full backlog, means the socket is in use.
fn is_stale_socket(path: &Path) -> io::Result<bool> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    let connected = socket.connect(&socket2::SockAddr::unix(path)?);
    Ok(connected.is_err_and(|error| matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotFound)))
}

/// Binds to a temporary path, sets the mode, and then renames the socket into place. No client can connect before the
/// mode is set, and a stale socket is replaced atomically.
fn unix(path: &Path, mode: u32) -> io::Result<UnixListener> {
    match std::fs::symlink_metadata(path) {
        Ok(there) if !there.file_type().is_socket() => {
            return Err(io::Error::new(ErrorKind::AlreadyExists, "file exists and is not a socket"));
        }
        Ok(_) if !is_stale_socket(path)? => return Err(ErrorKind::AddrInUse.into()),
        _ => {}
    }
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(format!(".{}", std::process::id()));
    let temporary = PathBuf::from(temporary);
    let listener = {
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.set_nonblocking(true)?;
        socket.bind(&socket2::SockAddr::unix(&temporary)?)?;
        let result = (|| {
            std::fs::set_permissions(&temporary, std::os::unix::fs::PermissionsExt::from_mode(mode))?;
            socket.listen(limits::BACKLOG)?;
            std::fs::rename(&temporary, path)
        })();
        if let Err(error) = result {
            // Best-effort cleanup. A leftover file is harmless.
            let _ = std::fs::remove_file(&temporary);
            return Err(error);
        }
        socket
    };
    UnixListener::from_std(listener.into())
}

#[cfg(test)]
mod tests {
    use std::os::unix::{fs::PermissionsExt, net::UnixStream as StdUnixStream};

    use primer_harness::ScratchDir;

    use super::*;

    #[tokio::test]
    async fn unix_bind_sets_mode_replaces_stale_socket_and_cleans_up() {
        let folder = ScratchDir::new("bind");
        let path = folder.file("s");
        let how = Bind::Unix { path: path.clone(), mode: 0o640 };
        let first = bind(&how, None).unwrap().unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o640);
        assert_eq!(bind(&how, None).unwrap_err().kind(), ErrorKind::AddrInUse);
        drop(first);
        assert!(!path.exists());
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap()); // std does not remove the file
        let second = bind(&how, None).unwrap().unwrap();
        assert!(StdUnixStream::connect(&path).is_ok());
        drop(second);
        std::fs::write(&path, "mine").unwrap();
        assert_eq!(bind(&how, None).unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "mine");
        assert_eq!(std::fs::read_dir(&folder).unwrap().count(), 1, "no other files may be left behind");
    }

    #[tokio::test]
    async fn unavailable_optional_address_is_skipped() {
        let absent: SocketAddr = "[2001:db8::1]:0".parse().unwrap();
        assert!(bind(&Bind::IfPresent(absent), None).unwrap().is_none());
        assert!(bind(&Bind::Tcp(absent), None).is_err());
    }

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: loopback addresses other than 127.0.0.1")]
    async fn second_loopback_address_reuses_first_port() {
        let first = bind(&Bind::Tcp("127.0.0.1:0".parse().unwrap()), None).unwrap().unwrap();
        let port = first.address().unwrap().port();
        // 127.0.0.2 stands in for ::1, which not every machine has. Linux always has 127.0.0.2.
        let second = bind(&Bind::IfPresent("127.0.0.2:0".parse().unwrap()), Some(port)).unwrap().unwrap();
        assert_eq!(second.address().unwrap().port(), port);
        let taken = bind(&Bind::IfPresent("127.0.0.2:0".parse().unwrap()), Some(port)).unwrap();
        assert!(taken.is_none(), "a conflict on an automatically chosen port must be tolerated");
        let asked = Bind::IfPresent(SocketAddr::new("127.0.0.2".parse().unwrap(), port));
        assert_eq!(
            bind(&asked, None).unwrap_err().kind(),
            ErrorKind::AddrInUse,
            "a conflict on an explicitly requested port must fail"
        );
    }
}
