//! Authentication while the access rules change.

use std::sync::{
    atomic::{AtomicBool, Ordering},
    mpsc::{Receiver, SyncSender, sync_channel},
};

use parking_lot::Mutex;
use primer_mqtt::auth::scram::Credentials;

use super::*;
use crate::access::{Attempt, Identity, Verification};

/// Authenticator that signals each attempt, and accepts the client after a signal of the test. `may_stay` is
/// independent of that.
struct Slow {
    asked: SyncSender<()>,
    go: Mutex<Receiver<()>>,
    may_stay: Arc<AtomicBool>,
}

impl Authenticator for Slow {
    fn authenticate(&self, _: &Attempt<'_>) -> Result<Verification, ReasonCode> {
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

/// A reload removes the user after the password check and before the session opens. The check of all sessions in
/// between does not find the new session.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_is_let_in_while_access_changes_is_asked_about_again() {
    let (asked, is_asked) = sync_channel(1);
    let (go, may_go) = sync_channel(1);
    let may_stay = Arc::new(AtomicBool::new(true));
    let slow = Slow { asked, go: Mutex::new(may_go), may_stay: Arc::clone(&may_stay) };
    let options = Options { listeners: Vec::new(), sys_interval: Duration::ZERO, ..Options::default() };
    let broker = Broker::start(options, slow, Open).unwrap();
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
