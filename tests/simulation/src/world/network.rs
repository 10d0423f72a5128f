//! Simulated cables between the machines. Bytes move only in [`Network::step`].

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;
use primer::{
    NodeId,
    frontend::cluster::{ConnectFuture, PeerStream, Transport},
};
use primer_bridge::Dialer;
use tokio::{
    io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf, duplex},
    sync::mpsc,
};

use super::trace::{Source, Trace};
use crate::rng::Rng;

/// Index of the machine that runs the broker at the far end of the bridge.
pub(crate) const REMOTE: usize = usize::MAX;

/// Bytes that a cable carries per step in each direction: 13 Mbit/s.
const FAST_BYTES: usize = 1 << 14;

/// The same for a slow cable: 160 kbit/s.
pub(crate) const SLOW_BYTES: usize = 200;

/// A socket buffer size large enough to hold all the bytes of a run.
const WHOLE_RUN_BYTES: usize = 1 << 24;

/// Largest write that still gets through when large packets are being dropped.
const SMALL_PACKET_BYTES: usize = 1400;

/// Per-write overhead in bytes: a TLS record, the TCP and IP headers, and an acknowledgment.
const OVERHEAD_BYTES: usize = 22 + 52 + 52;

/// One end of a connection, which the simulator reads and writes without a runtime.
#[derive(Debug)]
pub(crate) struct Socket(DuplexStream);

impl Socket {
    /// Returns both ends of a connection.
    pub(crate) fn pair() -> (Self, DuplexStream) {
        Self::pair_with(WHOLE_RUN_BYTES)
    }

    fn pair_with(buffer_bytes: usize) -> (Self, DuplexStream) {
        let (near, far) = duplex(buffer_bytes);
        (Self(near), far)
    }

    /// Returns the bytes received so far, or `None` at the end of the stream.
    pub(crate) fn read<'b>(&mut self, buffer: &'b mut [u8]) -> Option<&'b [u8]> {
        let mut filled = ReadBuf::new(buffer);
        let poll = Pin::new(&mut self.0).poll_read(&mut Context::from_waker(Waker::noop()), &mut filled);
        let len = filled.filled().len();
        (poll.is_pending() || len > 0).then_some(&buffer[..len])
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) {
        match Pin::new(&mut self.0).poll_write(&mut Context::from_waker(Waker::noop()), bytes) {
            Poll::Ready(Ok(len)) => assert_eq!(len, bytes.len(), "the buffer must be large enough for a whole run"),
            Poll::Ready(Err(_)) => {}
            Poll::Pending => panic!("the buffer must be large enough for a whole run"),
        }
    }
}

/// Network faults. The nodes are not notified of them.
#[derive(Debug, Default)]
pub(crate) struct LinkFaults {
    /// Directions in which all traffic is blocked.
    pub(crate) cut: BTreeSet<(usize, usize)>,
    /// Directions in which large packets are dropped, as behind a tunnel that blocks ICMP.
    pub(crate) drops_large_packets: BTreeSet<(usize, usize)>,
    /// Bytes that each cable carries per step in each direction, or `None` for full speed.
    pub(crate) bandwidth: Option<usize>,
}

/// One machine's end of a cable.
#[derive(Debug)]
struct CableEnd {
    machine: usize,
    socket: Socket,
    /// Bytes of a dropped packet. TCP retransmits them until they get through, and all later bytes wait behind them.
    stuck: Vec<u8>,
}

#[derive(Debug)]
pub(crate) struct Network {
    /// Buffer size at each end of new cables. With small buffers, each node must keep reading.
    pub(crate) buffer_bytes: usize,
    /// Machines that are powered on.
    listeners: BTreeMap<usize, (NodeId, mpsc::Sender<PeerStream>)>,
    cables: Vec<[CableEnd; 2]>,
    /// Bridge connections that the remote broker has not accepted yet.
    pub(crate) for_remote: Vec<DuplexStream>,
    pub(crate) links: LinkFaults,
    /// Bytes sent from one machine to another, including TLS, TCP and IP overhead.
    pub(crate) traffic: BTreeMap<(usize, usize), usize>,
    rng: Rng,
    trace: Trace,
    buffer: Vec<u8>,
}

impl Network {
    pub(crate) fn new(rng: Rng, trace: Trace) -> Self {
        Self {
            buffer_bytes: WHOLE_RUN_BYTES,
            listeners: BTreeMap::new(),
            cables: Vec::new(),
            for_remote: Vec::new(),
            links: LinkFaults::default(),
            traffic: BTreeMap::new(),
            rng,
            trace,
            buffer: vec![0; FAST_BYTES],
        }
    }

    /// Moves bytes, randomly delaying some.
    pub(crate) fn step(&mut self) {
        let mut cables = std::mem::take(&mut self.cables);
        cables.retain_mut(|[one, other]| self.carry(one, other) && self.carry(other, one));
        self.cables = cables;
    }

    /// Moves bytes in one direction. Returns false if the sender has closed the connection.
    fn carry(&mut self, sender: &mut CableEnd, receiver: &mut CableEnd) -> bool {
        let from = sender.machine;
        let to = receiver.machine;
        if !self.passes(from, to) || self.rng.one_in(4) {
            return true;
        }
        if sender.stuck.is_empty() {
            let budget = self.links.bandwidth.unwrap_or(FAST_BYTES);
            let Some(bytes) = sender.socket.read(&mut self.buffer[..budget]) else { return false };
            sender.stuck.extend_from_slice(bytes);
        }
        let is_lost = sender.stuck.len() > SMALL_PACKET_BYTES && self.links.drops_large_packets.contains(&(from, to));
        if !is_lost && !sender.stuck.is_empty() {
            self.trace.note(Source::Cable { from, to }, &sender.stuck);
            receiver.socket.write(&sender.stuck);
            *self.traffic.entry((from, to)).or_default() += sender.stuck.len() + OVERHEAD_BYTES;
            sender.stuck.clear();
        }
        true
    }

    /// Creates a cable and returns its two ends.
    fn connect(&mut self, machines: [usize; 2]) -> [DuplexStream; 2] {
        let [(one, near), (other, far)] = machines.map(|machine| {
            let (socket, stream) = Socket::pair_with(self.buffer_bytes);
            (CableEnd { machine, socket, stuck: Vec::new() }, stream)
        });
        self.cables.push([one, other]);
        [near, far]
    }

    /// Silences a machine. Its connections stay open on the other machines.
    pub(crate) fn unplug(&mut self, machine: usize) {
        self.listeners.remove(&machine);
    }

    /// Closes a machine's connections and drops the bytes in flight.
    pub(crate) fn reset(&mut self, machine: usize) {
        self.cables.retain(|ends| ends.iter().all(|plug| plug.machine != machine));
    }

    fn passes(&self, from: usize, to: usize) -> bool {
        let has_power = |machine| machine == REMOTE || self.listeners.contains_key(&machine);
        has_power(from) && has_power(to) && !self.links.cut.contains(&(from, to))
    }
}

/// Returns the dialer that a machine's bridges use to reach the remote broker.
pub(crate) fn dialer(network: &Arc<Mutex<Network>>, machine: usize) -> Dialer {
    let network = Arc::clone(network);
    Arc::new(move |_| {
        let mut network = network.lock();
        let [near, far] = network.connect([machine, REMOTE]);
        network.for_remote.push(far);
        Box::pin(std::future::ready(Ok(Box::new(near) as _)))
    })
}

/// One process's access to the network. A machine's address is its index.
#[derive(Debug)]
pub(crate) struct Interface {
    network: Arc<Mutex<Network>>,
    machine: usize,
    node: NodeId,
    incoming: tokio::sync::Mutex<mpsc::Receiver<PeerStream>>,
}

impl Interface {
    pub(crate) fn plug_in(network: &Arc<Mutex<Network>>, machine: usize, node: NodeId) -> Self {
        let (sender, incoming) = mpsc::channel(64);
        network.lock().reset(machine);
        network.lock().listeners.insert(machine, (node, sender));
        Self { network: Arc::clone(network), machine, node, incoming: incoming.into() }
    }

    fn open(&self, to: usize) -> Option<PeerStream> {
        let mut network = self.network.lock();
        let is_open = network.passes(self.machine, to) && network.passes(to, self.machine);
        let (node, listener) = network.listeners.get(&to).filter(|_| is_open)?.clone();
        let [here, there] = network.connect([self.machine, to]);
        let stream = |stream, node, machine: usize| PeerStream {
            stream: Box::new(stream),
            node,
            address: machine.to_string(),
            reached_at: None,
        };
        listener.try_send(stream(there, self.node, self.machine)).ok()?;
        Some(stream(here, node, to))
    }
}

impl Transport for Interface {
    fn node(&self) -> NodeId {
        self.node
    }

    fn dial<'t>(&'t self, address: &'t str) -> ConnectFuture<'t> {
        Box::pin(async move {
            match self.open(address.parse().unwrap()) {
                Some(peer) => Ok(peer),
                None => pending().await,
            }
        })
    }

    fn accept(&self) -> ConnectFuture<'_> {
        Box::pin(async {
            match self.incoming.lock().await.recv().await {
                Some(peer) => Ok(peer),
                None => pending().await,
            }
        })
    }
}
