//! The remote end of the bridge. It acknowledges and counts messages without storing or forwarding them, so it uses
//! little CPU and the edge is the bottleneck.

use std::{
    io::{self, ErrorKind, Read, Write},
    net::{Ipv4Addr, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use hashbrown::HashMap;
use parking_lot::Mutex;
use primer_mqtt::{
    ReasonCode, Version,
    codec::{
        self, AckKind, DecodeOptions, Decoded, EndpointRole, encode_ack,
        packet::{ConnAck, Packet},
        properties::{PropertiesBuf, Property},
    },
};

use crate::{
    limits::{PACKET_BYTES_MAX, READ_BYTES, REMOTE_RECEIVE_MAXIMUM},
    stamp::Stamp,
    track::{Faults, Sent, SequenceTracker},
};

/// A listening remote. It drops all connections until [`open`](Self::open) is called.
#[derive(Debug)]
pub(super) struct Remote {
    port: u16,
    inner: Arc<RemoteInner>,
}

#[derive(Debug, Default)]
struct RemoteInner {
    /// Delay applied to every response.
    delay: Duration,
    is_open: AtomicBool,
    is_over: AtomicBool,
    arrivals: Mutex<Arrivals>,
}

#[derive(Debug, Default)]
struct Arrivals {
    /// Time of the first CONNECT.
    connected: Option<Instant>,
    /// Number of distinct messages.
    count: u64,
    /// When the most recent new message arrived.
    last: Option<Instant>,
    by_publisher: HashMap<u32, SequenceTracker>,
}

impl Remote {
    /// Starts a remote that responds after `delay`. To a bridge, this looks like a high-latency link.
    pub(super) fn start(delay: Duration) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let inner = Arc::new(RemoteInner { delay, ..RemoteInner::default() });
        let remote = Self { port: listener.local_addr()?.port(), inner: Arc::clone(&inner) };
        thread::Builder::new().name("bench-remote".to_owned()).spawn(move || {
            for stream in listener.incoming().take_while(|_| !inner.is_over.load(Ordering::Acquire)).flatten() {
                if inner.is_open.load(Ordering::Acquire) {
                    let inner = Arc::clone(&inner);
                    // An error closes the connection. Either the bridge reconnects or its messages are counted as lost.
                    thread::spawn(move || inner.serve(&stream));
                }
            }
        })?;
        Ok(remote)
    }

    pub(super) const fn port(&self) -> u16 {
        self.port
    }

    pub(super) fn open(&self) {
        self.inner.is_open.store(true, Ordering::Release);
    }

    /// Returns the time of the first CONNECT.
    pub(super) fn connected(&self) -> Option<Instant> {
        self.inner.arrivals.lock().connected
    }

    /// Returns the number of distinct messages and when the latest one arrived.
    pub(super) fn arrived(&self) -> (u64, Option<Instant>) {
        let arrivals = self.inner.arrivals.lock();
        (arrivals.count, arrivals.last)
    }

    /// Computes the delivery faults from what each publisher sent. Rejected messages are not counted as lost.
    pub(super) fn faults(&self, sent: &[Sent]) -> Faults {
        let mut arrivals = self.inner.arrivals.lock();
        let mut faults = Faults::default();
        for (sent, publisher) in sent.iter().zip(0_u32..) {
            let found = arrivals.by_publisher.entry(publisher).or_default().faults(Some(sent.messages));
            faults.add(Faults { lost: found.lost.saturating_sub(sent.refused), ..found });
        }
        faults
    }
}

impl Drop for Remote {
    fn drop(&mut self) {
        self.inner.is_over.store(true, Ordering::Release);
        let _ = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)); // wakes the listening thread
    }
}

impl RemoteInner {
    /// Serves a connection until the edge closes it.
    fn serve(&self, mut stream: &TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let (line, delayed) = mpsc::sync_channel::<(Instant, Vec<u8>)>(usize::from(u16::MAX));
        let mut writer = stream.try_clone()?;
        thread::spawn(move || {
            delayed.into_iter().try_for_each(|(due, answers)| {
                while let Some(left) = due.checked_duration_since(Instant::now()) {
                    thread::park_timeout(left);
                }
                writer.write_all(&answers)
            })
        });
        let mut rules = DecodeOptions { role: EndpointRole::Server, version: None, max_packet_size: PACKET_BYTES_MAX };
        let mut chunk = vec![0; READ_BYTES];
        let mut input = Vec::new();
        while let read @ 1.. = stream.read(&mut chunk)? {
            let now = Instant::now();
            let mut answers = Vec::new();
            input.extend_from_slice(&chunk[..read]);
            let used = self.arrivals.lock().take_in(&input, &mut rules, now, &mut answers)?;
            input.drain(..used);
            if self.delay.is_zero() {
                stream.write_all(&answers)?;
            } else {
                line.send((now + self.delay, answers)).map_err(|_| ErrorKind::BrokenPipe)?;
            }
        }
        Ok(())
    }
}

impl Arrivals {
    /// Responds to all complete packets and returns the number of bytes consumed.
    fn take_in(
        &mut self,
        bytes: &[u8],
        rules: &mut DecodeOptions,
        now: Instant,
        out: &mut Vec<u8>,
    ) -> io::Result<usize> {
        let mut used = 0;
        while let Decoded::Packet { packet, len } =
            codec::decode(&bytes[used..], rules).map_err(|_| ErrorKind::InvalidData)?
        {
            used += len;
            match (packet, rules.version) {
                (Packet::Connect(connect), None) => {
                    rules.version = Some(connect.version);
                    self.connected.get_or_insert(now);
                    accept(connect.version, out)?;
                }
                (Packet::Publish(publish), Some(version)) => {
                    if let Some(stamp) = Stamp::read(publish.payload)
                        && self.by_publisher.entry(stamp.publisher).or_default().note(stamp.sequence)
                    {
                        self.count += 1;
                        self.last = Some(now);
                    }
                    if let Some(id) = publish.packet_id {
                        encode_ack(AckKind::PubAck, id, ReasonCode::SUCCESS, version, out);
                    }
                }
                (Packet::PingReq, Some(version)) => {
                    codec::encode(&Packet::PingResp, version, out).map_err(io::Error::other)?;
                }
                _ => {}
            }
        }
        Ok(used)
    }
}

/// Writes a CONNACK packet.
fn accept(version: Version, out: &mut Vec<u8>) -> io::Result<()> {
    let mut properties = PropertiesBuf::new();
    if version.is_v5() {
        properties.push(&Property::ReceiveMaximum(REMOTE_RECEIVE_MAXIMUM));
    }
    let properties = properties.as_properties();
    let connack = ConnAck { session_present: false, reason: ReasonCode::SUCCESS, properties };
    codec::encode(&Packet::ConnAck(connack), version, out).map_err(io::Error::other)
}
