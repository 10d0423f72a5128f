//! Cables between the machines. Bytes move only in [`Network::step`].

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;
use primer::cluster::{NodeId, Opening, PeerStream, Transport};
use tokio::{
    io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf, duplex},
    sync::mpsc,
};

use crate::sim::Random;

/// Bytes that pass a slow cable in one step and direction: 20 KB/s.
const SLOW_BYTES: usize = 200;
const FAST_BYTES: usize = 1 << 14;

/// End of a connection that the simulator reads and writes without a runtime.
#[derive(Debug)]
pub(crate) struct Socket(DuplexStream);

impl Socket {
    /// Returns both ends of a connection.
    pub(crate) fn pair() -> (Self, DuplexStream) {
        let (near, far) = duplex(1 << 24);
        (Self(near), far)
    }

    /// Returns the bytes that have arrived; `None` at the end of the stream.
    pub(crate) fn read<'b>(&mut self, buffer: &'b mut [u8]) -> Option<&'b [u8]> {
        let mut filled = ReadBuf::new(buffer);
        let poll = Pin::new(&mut self.0).poll_read(&mut Context::from_waker(Waker::noop()), &mut filled);
        let len = filled.filled().len();
        (poll.is_pending() || len > 0).then_some(&buffer[..len])
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) {
        match Pin::new(&mut self.0).poll_write(&mut Context::from_waker(Waker::noop()), bytes) {
            Poll::Ready(Ok(len)) => assert_eq!(len, bytes.len(), "the buffer holds a whole run"),
            Poll::Ready(Err(_)) => {}
            Poll::Pending => panic!("the buffer holds a whole run"),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Network {
    /// Machines that have power.
    listeners: BTreeMap<usize, (NodeId, mpsc::Sender<PeerStream>)>,
    cables: Vec<[(usize, Socket); 2]>,
    /// Directions in which nothing passes. Nobody is told.
    pub(crate) cut: BTreeSet<(usize, usize)>,
    pub(crate) is_slow: bool,
}

impl Network {
    /// Moves bytes, and delays some at random.
    pub(crate) fn step(&mut self, random: &mut Random) {
        let (mut buffer, room) = ([0; FAST_BYTES], if self.is_slow { SLOW_BYTES } else { FAST_BYTES });
        // The number of cables depends on the threads, and must not change the later choices of the seed.
        let (mut random, mut cables) = (Random(random.next()), std::mem::take(&mut self.cables));
        cables.retain_mut(|ends| {
            [(0, 1), (1, 0)].into_iter().all(|(from, to)| {
                if !self.passes(ends[from].0, ends[to].0) || random.below(4) == 0 {
                    return true;
                }
                ends[from].1.read(&mut buffer[..room]).inspect(|bytes| ends[to].1.write(bytes)).is_some()
            })
        });
        self.cables = cables;
    }

    /// Silences a machine. Its connections stay open at the other machines.
    pub(crate) fn unplug(&mut self, machine: usize) {
        self.listeners.remove(&machine);
    }

    /// Ends the connections of a machine, and loses the bytes on their way.
    pub(crate) fn reset(&mut self, machine: usize) {
        self.cables.retain(|ends| ends.iter().all(|(at, _)| *at != machine));
    }

    fn passes(&self, from: usize, to: usize) -> bool {
        self.listeners.contains_key(&from) && self.listeners.contains_key(&to) && !self.cut.contains(&(from, to))
    }
}

/// Access of one process to the network. The address of a machine is its number.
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
        let ((near, here), (far, there)) = (Socket::pair(), Socket::pair());
        let stream = |stream, node, machine: usize| PeerStream {
            stream: Box::new(stream),
            node,
            address: machine.to_string(),
            reached_at: None,
        };
        listener.try_send(stream(there, self.node, self.machine)).ok()?;
        network.cables.push([(self.machine, near), (to, far)]);
        Some(stream(here, node, to))
    }
}

impl Transport for Interface {
    fn node(&self) -> NodeId {
        self.node
    }

    fn dial<'t>(&'t self, address: &'t str) -> Opening<'t> {
        Box::pin(async move {
            match self.open(address.parse().unwrap()) {
                Some(peer) => Ok(peer),
                None => pending().await,
            }
        })
    }

    fn accept(&self) -> Opening<'_> {
        Box::pin(async {
            match self.incoming.lock().await.recv().await {
                Some(peer) => Ok(peer),
                None => pending().await,
            }
        })
    }
}
