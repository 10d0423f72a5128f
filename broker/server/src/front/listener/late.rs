//! Listeners whose address the machine does not have yet. A bridge, a VPN or DHCP may add the address after the boot.

use std::{io, sync::Arc};

use tokio::time::sleep;

use super::{Listener, Listening, bind, run};
use crate::{front::Front, hub::Hub, limits, options::Bind};

/// Retries an address until the machine has it, and then accepts connections.
pub(crate) async fn run_when_there(front: Arc<Front>, place: Bind, listener: Arc<Listener>) {
    let Some(listening) = appears(&front.hub, &place, &listener).await else { return };
    tracing::info!("The address has come: listener {} accepts clients on {} now", listener.name(), listening.place());
    run(front, listening, listener).await;
}

/// Returns the socket once the address exists, or `None` if the broker stops first.
async fn appears(hub: &Hub, place: &Bind, listener: &Listener) -> Option<Listening> {
    let mut told = io::ErrorKind::AddrNotAvailable;
    loop {
        tokio::select! {
            biased;
            () = sleep(limits::ADDRESS_RETRY) => {}
            () = hub.stop.notified() => return None,
        }
        if hub.is_stopping() {
            return None;
        }
        match bind(place, None) {
            Ok(Some(listening)) => return Some(listening),
            Ok(None) => {}
            Err(error) if error.kind() == told => {}
            Err(error) => {
                told = error.kind();
                tracing::warn!(%error, "listener {} cannot listen on {place}; it is tried again", listener.name());
            }
        }
    }
}
