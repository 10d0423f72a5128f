//! systemd integration: socket activation and notifications (`Type=notify-reload`, `WatchdogSec=`). Does nothing
//! without a service manager.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use anyhow::{Context, bail};
use listenfd::ListenFd;
use primer_broker::{
    admin::console::Console,
    options::{Bind, ListenerOptions},
};
use sd_notify::NotifyState;

/// Returns the sockets passed by the service manager, with their names (`FileDescriptorName=`).
pub(crate) fn activated_sockets() -> anyhow::Result<Vec<(String, Bind)>> {
    let mut given = ListenFd::from_env();
    let names = std::env::var("LISTEN_FDNAMES").unwrap_or_default();
    let mut names = names.split(':');
    let mut sockets = Vec::new();
    for index in 0..given.len() {
        let name = names.next().unwrap_or_default().to_owned();
        let bind = match given.take_tcp_listener(index) {
            Ok(Some(listener)) => Bind::GivenTcp(Arc::new(listener)),
            _ => match given.take_unix_listener(index) {
                Ok(Some(listener)) => Bind::GivenUnix(Arc::new(listener)),
                _ => bail!("socket {} ({name:?}) passed by systemd must be a TCP or Unix stream socket", index + 1),
            },
        };
        sockets.push((name, bind));
    }
    Ok(sockets)
}

/// Assigns passed sockets to the listeners with the same name (`tcp.default`, since systemd names cannot contain a
/// colon) or the same address. Sockets that share a name all belong to that listener. A socket with no matching
/// listener becomes a new MQTT listener. The default listeners are removed, because the service manager determines the
/// addresses.
pub(crate) fn give(
    listeners: &mut Vec<ListenerOptions>,
    are_default: bool,
    sockets: Vec<(String, Bind)>,
) -> anyhow::Result<()> {
    if are_default && !sockets.is_empty() {
        listeners.clear();
    }
    let mut given = Vec::new();
    let mut names = Vec::new();
    let mut addresses = Vec::new();
    for (name, bind) in sockets {
        let address = address_of(&bind)?;
        let has_name = |listener: &&ListenerOptions| listener.name.replace(':', ".") == name;
        let has_address = |listener: &&ListenerOptions| matches!(listener.bind, Bind::Tcp(own) if Some(own) == address);
        let options = if let Some(listener) = listeners.iter().find(has_name) {
            names.push(listener.name.clone());
            listener.clone()
        } else if let Some(listener) = listeners.iter().find(has_address) {
            addresses.extend(address);
            listener.clone()
        } else {
            ListenerOptions::on(if name.is_empty() { "given".to_owned() } else { name }, bind.clone())
        };
        given.push(ListenerOptions { bind, ..options });
    }
    listeners.retain(|listener| {
        let has_address = matches!(listener.bind, Bind::Tcp(own) if addresses.contains(&own));
        !names.contains(&listener.name) && !has_address
    });
    listeners.extend(given);
    Ok(())
}

fn address_of(bind: &Bind) -> anyhow::Result<Option<SocketAddr>> {
    match bind {
        Bind::GivenTcp(listener) => {
            listener.local_addr().map(Some).context("failed to get the address of a socket passed by systemd")
        }
        _ => Ok(None),
    }
}

/// Notifies the service manager that the broker is ready.
pub(crate) fn notify_ready(status: &str) {
    notify(&[NotifyState::Ready, NotifyState::Status(status)]);
}

/// Notifies the service manager that a reload has started. Call [`notify_ready`] when it finishes.
pub(crate) fn notify_reloading() {
    match NotifyState::monotonic_usec_now() {
        Ok(now) => notify(&[NotifyState::Reloading, now]),
        Err(error) => tracing::debug!(%error, "failed to read monotonic clock; skipping reload notification"),
    }
}

/// Notifies the service manager that the broker is stopping, and how long that may take.
pub(crate) fn notify_stopping(at_most: Duration) {
    let micros = u32::try_from(at_most.as_micros()).unwrap_or(u32::MAX);
    notify(&[NotifyState::Stopping, NotifyState::ExtendTimeoutUsec(micros)]);
}

/// Reports readiness as the service status, and pings the watchdog if one is configured.
///
/// The watchdog is not pinged while the timers or the disk are hung. A restart would not fix any other failure, and
/// would interrupt a drain.
pub(crate) async fn feed_watchdog(console: Console) {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return;
    }
    let watchdog = sd_notify::watchdog_enabled();
    let limit = watchdog.unwrap_or(Duration::MAX);
    let mut turns = tokio::time::interval((limit / 3).clamp(Duration::from_millis(10), Duration::from_secs(2)));
    let mut shown = None;
    loop {
        turns.tick().await;
        let fault = console.readiness().into_iter().find_map(|(_, fault)| fault);
        if fault != shown {
            let status = fault.as_ref().map_or_else(|| "Ready".to_owned(), |why| format!("Not ready: {why}"));
            notify(&[NotifyState::Status(&status)]);
            shown = fault;
        }
        let is_disk_hung = console.node().backend().storage().is_some_and(|storage| storage.is_hung());
        if watchdog.is_some() && console.is_live() && !is_disk_hung {
            notify(&[NotifyState::Watchdog]);
        }
    }
}

fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::debug!(%error, "failed to notify systemd");
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    fn socket() -> (Bind, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        (Bind::GivenTcp(Arc::new(listener)), address)
    }

    fn named(listeners: &[ListenerOptions]) -> Vec<(&str, bool)> {
        listeners.iter().map(|listener| (listener.name.as_str(), matches!(listener.bind, Bind::GivenTcp(_)))).collect()
    }

    #[test]
    fn activated_socket_replaces_default_listeners() {
        let mut listeners = ListenerOptions::local(1883);
        give(&mut listeners, true, Vec::new()).unwrap();
        assert_eq!(named(&listeners), [("local", false), ("local6", false)]);
        give(&mut listeners, true, vec![("primer.socket".to_owned(), socket().0)]).unwrap();
        assert_eq!(named(&listeners), [("primer.socket", true)]);
    }

    #[test]
    fn activated_socket_matches_listener_by_name_or_address() {
        let (by_name, _) = socket();
        let (by_address, address) = socket();
        let (other, _) = socket();
        let mut listeners = vec![
            ListenerOptions::on("ssl:default", Bind::Tcp("127.0.0.1:8883".parse().unwrap())),
            ListenerOptions::on("tcp:plain", Bind::Tcp(address)),
            ListenerOptions::on("tcp:own", Bind::Tcp("127.0.0.1:1884".parse().unwrap())),
        ];
        let sockets =
            vec![("ssl.default".to_owned(), by_name), ("x.socket".to_owned(), by_address), (String::new(), other)];
        give(&mut listeners, false, sockets).unwrap();
        let all = [("tcp:own", false), ("ssl:default", true), ("tcp:plain", true), ("given", true)];
        assert_eq!(named(&listeners), all);
    }
    /// A unit with two `ListenStream=` lines gives both sockets the same name, and a listener may have several
    /// addresses.
    #[test]
    fn sockets_with_same_name_share_listener_options() {
        let own = |address: &str| ListenerOptions::on("tcp:default", Bind::Tcp(address.parse().unwrap()));
        let mut listeners = vec![own("127.0.0.1:1883"), own("127.0.0.2:1883")];
        listeners.iter_mut().for_each(|listener| listener.connections_max = 7);
        let sockets = vec![("tcp.default".to_owned(), socket().0), ("tcp.default".to_owned(), socket().0)];
        give(&mut listeners, false, sockets).unwrap();
        assert_eq!(named(&listeners), [("tcp:default", true), ("tcp:default", true)]);
        assert!(listeners.iter().all(|listener| listener.connections_max == 7));
        let mut listeners = Vec::new();
        let sockets = vec![("primer.socket".to_owned(), socket().0), ("primer.socket".to_owned(), socket().0)];
        give(&mut listeners, false, sockets).unwrap();
        assert_eq!(listeners.len(), 2);
    }
}
