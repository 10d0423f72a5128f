//! The transport for a session: moves bytes between the session and its connection, keeps the connection alive, and
//! reconnects. Message handling is left to the caller.

use std::{
    future::poll_fn,
    io::{self, ErrorKind, IsTerminal},
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use primer_core::address::{FilterAddress, FilterDialect};
use primer_diagnostic::Diagnostic;
use primer_dial::{DialedStream, reason, tls};
use primer_mqtt::{
    ReasonCode, Violation,
    client::{ClientPublishError, ClientSession, OutgoingMessage, SessionEvent},
    codec::{
        EncodeError,
        packet::{QoS, RetainHandling, SubscribeOptions},
    },
};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf},
    time::{Instant, sleep_until, timeout},
};

use crate::{
    failure::{ClientError, ENABLE_TLS, refused},
    limits::{DISCONNECT_TIMEOUT, READ_BYTES, RECONNECT_DELAY},
    options::ClientOptions,
    print_warning, printer,
};

/// An MQTT client and its connection.
pub(crate) struct MqttClient<'a> {
    options: &'a ClientOptions,
    tls: Option<tls::ClientTlsConfig>,
    session: ClientSession,
    link: Option<DialedStream>,
    buffer: Vec<u8>,
    /// How many bytes of the session's output have been written.
    written: usize,
    is_flushed: bool,
    last_received: Instant,
    sent: Instant,
    /// True while waiting for a response to PINGREQ.
    is_ping_pending: bool,
    /// The earliest time for the next connection attempt.
    retry_at: Instant,
}

/// The result of [`MqttClient::next`].
#[derive(Debug)]
pub(crate) enum ClientEvent {
    Event(SessionEvent),
    /// The connection was lost. The next call waits one second and reconnects.
    Lost(Diagnostic),
}

/// The result of a single read or write on the connection.
enum IoProgress {
    /// Number of bytes read into the buffer.
    Read(usize),
    Wrote,
}

impl<'a> MqttClient<'a> {
    /// Opens the initial connection.
    ///
    /// # Errors
    /// Returns an error if the connection fails or a TLS file is invalid.
    pub(crate) async fn open(options: &'a ClientOptions) -> Result<Self, ClientError> {
        let tls = tls::config(&options.server)?;
        let link = primer_dial::open(&options.server, tls.as_ref()).await?;
        let mut session = ClientSession::new(options.session.clone());
        session.begin()?;
        let now = Instant::now();
        Ok(Self {
            options,
            tls,
            session,
            link: Some(link),
            buffer: vec![0; READ_BYTES],
            written: 0,
            is_flushed: true,
            last_received: now,
            sent: now,
            is_ping_pending: false,
            retry_at: now,
        })
    }

    /// Returns the session, for sending packets.
    pub(crate) fn session(&mut self) -> &mut ClientSession {
        &mut self.session
    }

    /// Publishes a message with the QoS and properties from the command line.
    pub(crate) fn publish(&mut self, topic: &str, payload: Vec<u8>, retain: bool) -> Result<u16, ClientPublishError> {
        let properties = self.options.publish_properties.clone();
        self.session.publish(OutgoingMessage {
            topic: topic.to_owned(),
            payload,
            qos: self.options.qos,
            retain,
            properties,
        })
    }

    /// Subscribes with the options from the command line, raising the QoS to at least 1 if any filter joins a consumer
    /// group.
    pub(crate) fn subscribe(&mut self, filters: &[impl AsRef<str>]) -> Result<(), EncodeError> {
        let properties = self.options.subscribe_properties.as_properties();
        let mut options = SubscribeOptions::from_qos(self.options.qos);
        if self.options.output.no_retained {
            options.retain_handling = RetainHandling::Never;
        }
        let mut addresses =
            filters.iter().filter_map(|filter| FilterAddress::of(filter.as_ref(), FilterDialect::Standard));
        if addresses
            .any(|address| matches!(address, FilterAddress::Queue { .. } | FilterAddress::Log { group: Some(_), .. }))
        {
            if options.qos == QoS::AtMostOnce && io::stderr().is_terminal() {
                print_warning(
                    self.options,
                    Diagnostic::new("this subscription uses QoS 1 and consumes messages from the consumer group")
                        .with_hint("to view a queue without consuming messages, subscribe to $browse/NAME"),
                );
            }
            options.qos = options.qos.max(QoS::AtLeastOnce);
        }
        self.session.subscribe(filters, options, properties)
    }

    /// Returns the number of bytes that have not been written yet.
    pub(crate) fn unsent(&mut self) -> usize {
        self.session.output().len() - self.written
    }

    /// Waits for the next event. Cancel safe: dropping the future loses nothing.
    ///
    /// # Errors
    /// Returns an error if the broker violates the protocol.
    pub(crate) async fn next(&mut self) -> Result<ClientEvent, ClientError> {
        loop {
            let event = self.session.next_event();
            printer::print_lines(&self.session.take_trace());
            match event {
                Ok(Some(event)) => return Ok(ClientEvent::Event(event)),
                Ok(None) => {}
                Err(violation) => return Err(self.broken(violation)),
            }
            if self.link.is_none() {
                self.reopen().await?;
                continue;
            }
            let deadline = self.deadline();
            tokio::select! {
                moved = self.step() => match moved {
                    Ok(IoProgress::Read(len)) => {
                        self.last_received = Instant::now();
                        self.is_ping_pending = false;
                        self.session.received(self.buffer.get(..len).unwrap_or_default());
                    }
                    Ok(IoProgress::Wrote) => self.sent = Instant::now(),
                    Err(error) => {
                        let why = self.diagnose_connection_loss(&error);
                        return Ok(self.lose(why));
                    }
                },
                () = until(deadline) => {
                    if self.is_ping_pending || !self.session.is_connected() {
                        return Ok(self.lose("the broker is not responding".into()));
                    }
                    self.session.ping();
                    self.is_ping_pending = true;
                    self.last_received = Instant::now();
                    self.sent = Instant::now();
                }
            }
        }
    }

    /// Sends DISCONNECT and waits for the broker to read it. If `grace_period` is `None`, all pending output is sent,
    /// however long the broker takes.
    ///
    /// # Errors
    /// If `grace_period` is `None`, returns an error when the connection is lost before all output is sent.
    pub(crate) async fn goodbye(
        mut self,
        reason: ReasonCode,
        grace_period: Option<Duration>,
    ) -> Result<(), ClientError> {
        if self.link.is_none() {
            return Ok(());
        }
        self.session.disconnect(reason)?;
        printer::print_lines(&self.session.take_trace());
        let place = self.options.server.place();
        let sending = async {
            while self.unsent() > 0 || !self.is_flushed {
                self.step().await?; // packets that arrive now are ignored
            }
            io::Result::Ok(())
        };
        match grace_period {
            Some(grace_period) => {
                // Ignore the result: the user asked to stop, and the broker has had its grace period.
                let _ = timeout(grace_period, sending).await;
            }
            None => {
                sending.await.map_err(|error| ClientError::Lost { place, why: primer_dial::reason(&error) })?;
            }
        }
        // Closing a connection with unread input resets it, which can discard bytes that the broker has not read yet.
        // Wait for the broker to close it instead.
        let ending = async {
            if let Some(link) = &mut self.link
                && link.shutdown().await.is_err()
            {
                return;
            }
            while self.step().await.is_ok() {}
        };
        let _ = timeout(DISCONNECT_TIMEOUT, ending).await;
        Ok(())
    }

    /// Performs a single read or write as soon as the connection is ready.
    async fn step(&mut self) -> io::Result<IoProgress> {
        poll_fn(|context| self.poll_step(context)).await
    }

    fn poll_step(&mut self, context: &mut Context<'_>) -> Poll<io::Result<IoProgress>> {
        let Some(link) = &mut self.link else { return Poll::Ready(Err(ErrorKind::NotConnected.into())) };
        let output = self.session.output();
        if let Some(unsent) = output.get(self.written..).filter(|unsent| !unsent.is_empty()) {
            match Pin::new(&mut *link).poll_write(context, unsent) {
                Poll::Ready(Ok(0)) => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                Poll::Ready(Ok(len)) => {
                    self.written += len;
                    self.is_flushed = false;
                    if self.written >= output.len() / 2 {
                        output.drain(..self.written);
                        self.written = 0;
                    }
                    return Poll::Ready(Ok(IoProgress::Wrote));
                }
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => {}
            }
        }
        if !self.is_flushed {
            match Pin::new(&mut *link).poll_flush(context) {
                Poll::Ready(Ok(())) => {
                    self.is_flushed = true;
                    return Poll::Ready(Ok(IoProgress::Wrote));
                }
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => {}
            }
        }
        let mut buf = ReadBuf::new(&mut self.buffer);
        match Pin::new(&mut *link).poll_read(context, &mut buf) {
            Poll::Ready(Ok(())) if buf.filled().is_empty() => {
                let why = "the broker closed the connection";
                Poll::Ready(Err(io::Error::new(ErrorKind::UnexpectedEof, why)))
            }
            Poll::Ready(Ok(())) => Poll::Ready(Ok(IoProgress::Read(buf.filled().len()))),
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Pending => Poll::Pending,
        }
    }

    fn lose(&mut self, why: Diagnostic) -> ClientEvent {
        self.link = None;
        self.retry_at = Instant::now() + RECONNECT_DELAY;
        ClientEvent::Lost(why)
    }

    async fn reopen(&mut self) -> Result<(), ClientError> {
        sleep_until(self.retry_at).await;
        let Ok(link) = primer_dial::open(&self.options.server, self.tls.as_ref()).await else {
            self.retry_at = Instant::now() + RECONNECT_DELAY;
            return Ok(());
        };
        self.session.begin()?;
        self.link = Some(link);
        self.written = 0;
        self.is_flushed = true;
        self.is_ping_pending = false;
        self.last_received = Instant::now();
        self.sent = Instant::now();
        Ok(())
    }

    /// Returns the time when the next PINGREQ is due, or when the response to the last one is overdue.
    fn deadline(&self) -> Option<Instant> {
        let seconds = self.options.session.keep_alive;
        (seconds > 0).then(|| self.last_received.min(self.sent) + Duration::from_secs(seconds.into()))
    }

    /// Explains why the connection was lost. OpenSSL closes the connection without an alert if the client does not
    /// speak TLS, so a close before CONNACK gets a hint.
    fn diagnose_connection_loss(&self, error: &io::Error) -> Diagnostic {
        let is_closed = matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset);
        let why = reason(error);
        if is_closed && self.tls.is_none() && !self.session.is_connected() {
            return Diagnostic::new(format!("{why} before CONNACK"))
                .with_hint(format!("if this is a TLS port, {ENABLE_TLS}"));
        }
        why
    }

    fn broken(&self, violation: Violation) -> ClientError {
        let place = self.options.server.place();
        if self.tls.is_none() && self.session.received_tls_alert() {
            return ClientError::TlsPort { place };
        }
        // An MQTT 3.x broker rejects version 5 with a CONNACK in its own format, which is malformed in MQTT 5.0.
        if !self.session.is_connected() && self.buffer.starts_with(&[0x20, 2, 0, 1]) {
            return refused(self.options, 0x84, None);
        }
        ClientError::Protocol { place, violation }
    }
}

/// Waits until `deadline`, or forever if it is `None`.
pub(crate) async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
