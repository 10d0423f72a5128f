//! Authentication while the access rules change.

use std::sync::{
    atomic::{AtomicBool, Ordering},
    mpsc::{Receiver, SyncSender, sync_channel},
};

use parking_lot::Mutex;
use primer_mqtt::auth::scram::Credentials;

use super::*;
use crate::access::{AuthRequest, Identity, Verification};

/// An authenticator that signals each attempt, then waits for the test's signal before accepting the client. `may_stay`
/// is controlled separately.
struct GatedAuthenticator {
    asked: SyncSender<()>,
    go: Mutex<Receiver<()>>,
    may_stay: Arc<AtomicBool>,
}

impl Authenticator for GatedAuthenticator {
    fn authenticate(&self, _: &AuthRequest<'_>) -> Result<Verification, ReasonCode> {
        self.asked.send(()).unwrap();
        self.go.lock().recv_timeout(TIMEOUT).unwrap();
        Ok(Verification::Proven)
    }

    fn may_stay(&self, _: &Identity) -> bool {
        self.may_stay.load(Ordering::SeqCst)
    }

    fn is_slow(&self) -> bool {
        true
    }

    fn credentials(&self, _: &str) -> Option<Credentials> {
        None
    }

    fn offers_scram(&self) -> bool {
        false
    }
}

/// A reload removes the user between the password check and the session opening, so its sweep over all sessions misses
/// the new one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn login_racing_with_access_change_is_rechecked() {
    let (asked, is_asked) = sync_channel(1);
    let (go, may_go) = sync_channel(1);
    let may_stay = Arc::new(AtomicBool::new(true));
    let slow = GatedAuthenticator { asked, go: Mutex::new(may_go), may_stay: Arc::clone(&may_stay) };
    let options = Options { listeners: Vec::new(), sys_interval: Duration::ZERO, ..Options::default() };
    let broker = Broker::start(options, slow, OpenAuthorizer).unwrap();
    let mut client = Client::of(&broker);
    client.connect("c").await;
    tokio::task::spawn_blocking(move || is_asked.recv_timeout(TIMEOUT).unwrap()).await.unwrap();
    may_stay.store(false, Ordering::SeqCst);
    broker.access_changed();
    go.send(()).unwrap();
    let mut last = client.read().await;
    if last == "ConnAck 0x00" {
        last = client.read().await;
    }
    assert_eq!(last, "closed");
    broker.shutdown(Duration::ZERO).await;
}
