//! A non-blocking MQTT client connection that shares no code with the broker.

use primer_harness::wire::{self, Packet};

use super::{
    network::Socket,
    trace::{Source, Trace},
};

pub(crate) struct Connection {
    socket: Socket,
    input: Vec<u8>,
    machine: usize,
    client_id: String,
    trace: Trace,
    pub(crate) is_closed: bool,
}

impl Connection {
    pub(crate) const fn new(socket: Socket, machine: usize, client_id: String, trace: Trace) -> Self {
        Self { socket, input: Vec::new(), machine, client_id, trace, is_closed: false }
    }

    pub(crate) fn send(&mut self, packet: &[u8]) {
        self.socket.write(packet);
    }

    /// Returns the next received packet, if any.
    pub(crate) fn next(&mut self) -> Option<Packet> {
        loop {
            if let Some(len) = wire::packet_length(&self.input).unwrap().filter(|len| *len <= self.input.len()) {
                let packet = wire::parse(self.input.drain(..len).as_slice(), true);
                tracing::trace!(target: "packets", "{:?} gets from node{}: {packet:?}", self.client_id, self.machine);
                return Some(packet);
            }
            let mut buffer = [0; 1 << 10];
            let bytes = self.socket.read(&mut buffer);
            self.is_closed = bytes.is_none();
            let bytes = bytes.filter(|bytes| !bytes.is_empty())?;
            self.trace.note(Source::Client { from: self.machine }, bytes);
            self.input.extend(bytes);
        }
    }
}
