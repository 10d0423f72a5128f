//! End of a connection: handles the remaining input, releases the session, and closes the socket so that the last
//! packet still arrives.

use std::task::{Context, Poll};

use primer::internal::cluster::Confirmation;
use primer_mqtt::ReasonCode;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    time::{sleep, timeout},
};

use super::Connection;
use crate::{
    cluster::sessions::replicas,
    front::linger::drain,
    limits::{LAST_WAIT, LINGER, LINGER_AT_STOP, READS_PER_TURN_MAX},
    session::{disconnect_reason::Ending, end},
    sys::events,
};

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Ends the connection if its end was requested or the socket cannot be written to any more. First handles
    /// everything that the client had sent until then: a publish, or a DISCONNECT that cancels the will. Returns false
    /// while there may be more input.
    pub(super) fn hear_out(&mut self, cx: &mut Context<'_>) -> Result<bool, Ending> {
        let close = self.session.lock().must_close(&self.hub.shutdown);
        let is_ending = close.is_some() || self.activity.lost_because.is_some();
        if (is_ending || self.hub.shutdown.is_stopping()) && self.activity.last_bytes > 0 {
            if !self.read_last(cx)? {
                cx.waker().wake_by_ref();
                return Ok(false);
            }
            // A busy system may deliver the new CONNECT before the last packets of this connection.
            if close == Some(ReasonCode::SESSION_TAKEN_OVER) && self.waits_for_last(cx) {
                return Ok(false);
            }
            self.activity.last_bytes = 0;
            if let Some(connected) = self.session.lock().attachment.connected_mut() {
                connected.is_heard_out = true;
            }
        }
        match (close, &self.activity.lost_because) {
            (Some(reason), _) => {
                if reason == ReasonCode::SESSION_TAKEN_OVER {
                    self.hub.stats.counters.totals.taken_over.add(1);
                }
                let is_expired =
                    reason == ReasonCode::NOT_AUTHORIZED && self.identity.is_expired(self.hub.plane.clock.unix_ms());
                Err(Ending::told(reason, is_expired.then(|| "the login has expired".to_owned())))
            }
            (None, Some(why)) => Err(Ending::lost(why.clone())),
            (None, None) => Ok(true),
        }
    }

    /// Returns true for a short time, in which input that the system has received can still reach the connection.
    pub(super) fn waits_for_last(&mut self, cx: &mut Context<'_>) -> bool {
        let wait = self.activity.last_wait.get_or_insert_with(|| Box::pin(sleep(LAST_WAIT)));
        wait.as_mut().poll(cx).is_pending()
    }

    /// Reads and handles the input that has arrived, regardless of the rate limit. Returns true if there is no more
    /// input, or after as many bytes as a socket holds, so that a client cannot keep its session by sending more.
    fn read_last(&mut self, cx: &mut Context<'_>) -> Result<bool, Ending> {
        for _ in 0..READS_PER_TURN_MAX {
            if std::mem::take(&mut self.activity.has_rest) {
                self.work_on_pending()?;
            }
            if self.stop_waiting_for_links() || self.activity.has_rest {
                continue; // the next read may find the end of the stream, so the packets that wait come first
            }
            match self.read_once(cx) {
                Poll::Pending => return Ok(!self.activity.has_rest),
                Poll::Ready(read) => self.activity.last_bytes = self.activity.last_bytes.saturating_sub(read?),
            }
        }
        Ok(self.activity.last_bytes == 0 && !self.activity.has_rest)
    }

    /// Ends the connection. Releases the session before writing the last bytes, so that a slow socket does not delay
    /// the next connection.
    pub(super) async fn finish(mut self, ending: Ending) {
        if self.hub.plane.node.cluster().is_some() {
            // After a pause of the process, another node may have published the will.
            self.session.lock().attachment.request_close(ReasonCode::UNSPECIFIED_ERROR);
            self.hub.replication.awake(&self.hub.plane.clock).await;
        }
        self.await_last_confirmation().await;
        self.await_store().await;
        let last = {
            let mut guard = self.session.lock();
            let state = &mut *guard;
            if let Some((reason, why)) = &ending.tell {
                let active = &mut *state.active;
                active.machine.disconnect(*reason, why.as_deref(), &mut active.outbox);
            }
            self.activity.gate =
                Confirmation::all(self.activity.gate.take().into_iter().chain(replicas::take_gate(&self.hub, state)));
            std::mem::take(&mut state.active.outbox)
        };
        self.trace(&last);
        self.has_let_go = true;
        self.limiter = None; // the limiter has the client's place in its quotas
        end::let_go(&self.hub, &self.session, ending.farewell, ending.session_expiry_s, || {
            events::disconnected(&self.hub, &self.session, &self.identity, &ending);
        });
        let speaks = ending.tell.is_some();
        let writing = std::mem::take(&mut self.activity.writing);
        let unwritten = writing.get(self.activity.written..).unwrap_or_default();
        let stream = &mut self.stream;
        let gate = self.activity.gate.take();
        let close = async {
            if let Some(gate) = gate {
                // Nodes never refuse a notice.
                let _ = gate.wait().await;
            }
            stream.write_all(unwritten).await?;
            stream.write_all(&last).await?;
            stream.shutdown().await?;
            if speaks {
                drain(stream).await?;
            }
            std::io::Result::Ok(())
        };
        // A socket that is lost, or too slow for the last packet, is closed anyway.
        let linger = if self.hub.shutdown.is_stopping() { LINGER_AT_STOP } else { LINGER };
        if let Ok(Err(error)) = timeout(linger, close).await {
            tracing::trace!(%error, "the last bytes were not written");
        }
    }
}
