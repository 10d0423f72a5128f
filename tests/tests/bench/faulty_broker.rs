//! A QoS 0 MQTT 3.1.1 broker with one selectable fault.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

/// The fault to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BrokerFault {
    Nothing,
    /// Drops every tenth message.
    DropsTenth,
    /// Delivers every tenth message twice.
    DoublesTenth,
    /// Delivers every tenth message after the next message.
    SwapsTenth,
    /// Pauses for 300 ms at the hundredth message.
    Pauses,
    /// Responds to CONNECT with code 5 and closes the connection.
    Refuses,
    /// Accepts a CONNECT and closes the connection immediately.
    ClosesAtOnce,
    /// Closes all connections at the hundredth message and accepts no new ones.
    Dies,
    /// Stops delivering messages and responding to pings at the hundredth message.
    Hangs,
    /// Sends an invalid packet in place of the hundredth message.
    SendsInvalidPacket,
    /// Delivers the hundredth message to all subscribers.
    Misroutes,
    /// Corrupts the payload of the hundredth message.
    Damages,
    /// Grants QoS 0 for every subscription.
    Downgrades,
}

use BrokerFault::{
    ClosesAtOnce, Damages, Dies, DoublesTenth, Downgrades, DropsTenth, Hangs, Misroutes, Pauses, Refuses,
    SendsInvalidPacket, SwapsTenth,
};

struct State {
    fault: BrokerFault,
    subscribers: Vec<(Vec<u8>, TcpStream)>,
    connections: Vec<TcpStream>,
    messages: u64,
    held: Option<Vec<u8>>,
    is_dead: bool,
}

/// A broker that runs on the test's own threads until the test ends.
pub(crate) struct FaultyBroker {
    port: u16,
}

impl FaultyBroker {
    pub(crate) fn start(fault: BrokerFault) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let port = listener.local_addr().expect("its address").port();
        let state =
            State { fault, subscribers: Vec::new(), connections: Vec::new(), messages: 0, held: None, is_dead: false };
        let state = Arc::new(Mutex::new(state));
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let state = Arc::clone(&state);
                stream.set_nodelay(true).expect("TCP_NODELAY");
                thread::spawn(move || serve(&state, stream));
            }
        });
        Self { port }
    }

    pub(crate) fn port(&self) -> String {
        self.port.to_string()
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// Serves a connection until it closes.
fn serve(state: &Mutex<State>, mut stream: TcpStream) {
    let mut ours = stream.try_clone().expect("failed to clone the stream");
    lock(state).connections.push(stream.try_clone().expect("failed to clone the stream"));
    while let Some((first, body)) = packet(&mut stream) {
        let mut state = lock(state);
        if state.is_dead {
            let _ = ours.shutdown(Shutdown::Both);
            return;
        }
        match first >> 4 {
            1 if state.fault == Refuses => return drop(ours.write_all(&[0x20, 2, 0, 5])),
            1 if state.fault == ClosesAtOnce => {
                // Send the data and close together, so that the client sees both in one event.
                let _ = ours.write_all(&[0x20, 2, 0, 0]);
                let _ = ours.shutdown(Shutdown::Both);
                return;
            }
            1 => write(&mut ours, &[0x20, 2, 0, 0]),
            3 => state.publish(first, &body),
            8 => state.subscribe(&body, &mut ours),
            12 if state.fault == Hangs && state.messages >= 100 => {}
            12 => write(&mut ours, &[0xD0, 0]),
            14 => return,
            _ => {}
        }
    }
}

impl State {
    fn subscribe(&mut self, body: &[u8], stream: &mut TcpStream) {
        let length = usize::from(body[3]);
        let qos = if self.fault == Downgrades { 0 } else { body[4 + length] };
        self.subscribers.push((body[4..4 + length].to_vec(), stream.try_clone().expect("failed to clone the stream")));
        write(stream, &[0x90, 3, body[0], body[1], qos]);
    }

    fn publish(&mut self, first: u8, body: &[u8]) {
        self.messages += 1;
        let is_tenth = self.messages % 10 == 5;
        let is_hundredth = self.messages == 100;
        let topic = body[2..2 + usize::from(body[1])].to_vec();
        let mut bytes = vec![first, u8::try_from(body.len()).expect("the packet length must fit in one byte")];
        bytes.extend_from_slice(body);
        match self.fault {
            DropsTenth if is_tenth => return,
            DoublesTenth if is_tenth => bytes.extend_from_within(..),
            SwapsTenth if is_tenth => {
                self.held = Some(bytes);
                return;
            }
            Pauses if is_hundredth => thread::sleep(Duration::from_millis(300)),
            Dies if is_hundredth => {
                self.is_dead = true;
                self.connections.iter().for_each(|stream| drop(stream.shutdown(Shutdown::Both)));
                return;
            }
            Hangs if self.messages >= 100 => return,
            SendsInvalidPacket if is_hundredth => bytes = vec![0x3F, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF],
            Damages if is_hundredth => *bytes.get_mut(24 + topic.len()).expect("a payload") ^= 0x40,
            _ => {}
        }
        if let Some(held) = self.held.take() {
            bytes.extend_from_slice(&held);
        }
        let goes_to_all = self.fault == Misroutes && is_hundredth;
        for (_, stream) in self.subscribers.iter_mut().filter(|(filter, _)| goes_to_all || *filter == topic) {
            write(stream, &bytes);
        }
    }
}

/// Writes to a client. Errors are ignored, because the client may be gone.
fn write(stream: &mut TcpStream, bytes: &[u8]) {
    let _ = stream.write_all(bytes);
}

/// Returns the first byte and the body of the next packet. Bodies are at most 127 bytes.
fn packet(stream: &mut TcpStream) -> Option<(u8, Vec<u8>)> {
    let mut header = [0; 2];
    stream.read_exact(&mut header).ok()?;
    assert!(header[1] < 0x80, "packet exceeds 127 bytes");
    let mut body = vec![0; usize::from(header[1])];
    stream.read_exact(&mut body).ok()?;
    Some((header[0], body))
}
