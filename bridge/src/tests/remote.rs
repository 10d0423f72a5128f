//! A scripted remote that can reject, discard, duplicate and disconnect.

use std::{collections::BTreeSet, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use primer_harness::wire::{self, Ack, Connect, Packet, Prop, Publish, Version, prop};
use tokio::io::{AsyncWriteExt, DuplexStream};

use super::{network::Network, peer};

/// How the remote responds to a publish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reaction {
    Accept,
    AcknowledgeTwice,
    Refuse(u8),
    /// Drops the message without acknowledging it.
    Discard,
    HangUp,
}

pub(super) struct Script {
    pub(super) react: Box<dyn FnMut(&Publish) -> Reaction + Send>,
    /// False for a broker that supports neither MQTT 5.0 nor the bridge bit, and therefore echoes publishes back.
    pub(super) is_modern: bool,
    /// True for a broker that never responds to an MQTT 5.0 CONNECT.
    pub(super) ignores_v5: bool,
    /// CONNACK properties.
    pub(super) limits: Vec<Prop>,
    pub(super) connects: Vec<Connect>,
    pub(super) accepted: Vec<Publish>,
    pub(super) filters: BTreeSet<String>,
    /// Packet IDs of QoS 2 exchanges awaiting PUBREL.
    held: BTreeSet<u16>,
    has_session: bool,
}

pub(super) struct Remote(Arc<Mutex<Script>>);

impl Remote {
    pub(super) fn start(network: &Network, host: &str) -> Self {
        let (limits, connects, accepted, filters, held) = Default::default();
        let react = Box::new(|_: &Publish| Reaction::Accept);
        let script = Script {
            react,
            is_modern: true,
            ignores_v5: false,
            limits,
            connects,
            accepted,
            filters,
            held,
            has_session: false,
        };
        let remote = Self(Arc::new(Mutex::new(script)));
        let script = Arc::clone(&remote.0);
        network.listen(host, move |stream| drop(tokio::spawn(serve(Arc::clone(&script), stream))));
        remote
    }

    pub(super) fn script(&self) -> MutexGuard<'_, Script> {
        self.0.lock()
    }

    pub(super) fn react(&self, react: impl FnMut(&Publish) -> Reaction + Send + 'static) {
        self.script().react = Box::new(react);
    }

    pub(super) fn numbers(&self, topic: &str) -> Vec<u32> {
        peer::numbers(&self.script().accepted, topic)
    }
}

async fn serve(script: Arc<Mutex<Script>>, mut stream: DuplexStream) -> Option<()> {
    let mut input = Vec::new();
    let Packet::Connect(connect) = peer::read(&mut stream, &mut input, false).await? else { return None };
    let is_v5 = connect.version.is_v5();
    if is_v5 && script.lock().ignores_v5 {
        peer::read(&mut stream, &mut input, is_v5).await?;
    }
    let is_known = script.lock().is_modern || !connect.version.is_v5() && !connect.bridge;
    if !is_known {
        return stream.write_all(&[0x20, 2, 0, 1]).await.ok();
    }
    let (mut answer, number) = script.lock().admit(connect);
    loop {
        stream.write_all(&answer).await.ok()?;
        let packet = peer::read(&mut stream, &mut input, is_v5).await?;
        let mut script = script.lock();
        answer = (script.connects.len() == number).then(|| script.answer(packet, is_v5))??;
    }
}

impl Script {
    /// Returns the CONNACK and the connection's sequence number.
    fn admit(&mut self, connect: Connect) -> (Vec<u8>, usize) {
        let is_resumed = std::mem::replace(&mut self.has_session, !connect.clean) && !connect.clean;
        if !is_resumed {
            (self.held, self.filters) = Default::default();
        }
        let limits = if connect.version.is_v5() { prop::with_length(&prop::encode(&self.limits)) } else { Vec::new() };
        self.connects.push(connect);
        (wire::frame(0x20, &[&[u8::from(is_resumed), 0], &limits[..]].concat()), self.connects.len())
    }

    /// Returns the response to a packet, or `None` to disconnect.
    fn answer(&mut self, packet: Packet, is_v5: bool) -> Option<Vec<u8>> {
        let list = |kind, pid: u16, codes: Vec<u8>| {
            wire::frame(kind, &[&pid.to_be_bytes()[..], &[0][..usize::from(is_v5)], &codes].concat())
        };
        Some(match packet {
            Packet::Publish(message) => return self.take(message),
            Packet::Ack { kind: Ack::Pubrel, pid, .. } => {
                self.held.remove(&pid);
                wire::pubcomp(pid)
            }
            Packet::Subscribe { filters, .. } if filters.iter().any(|(name, _)| name == "forbidden") => return None,
            Packet::Subscribe { pid, filters, .. } => {
                let codes =
                    filters.iter().map(|(name, options)| if name == "denied" { 0x80 } else { options & 3 }).collect();
                self.filters.extend(filters.into_iter().map(|(name, _)| name));
                list(0x90, pid, codes)
            }
            Packet::Unsubscribe { pid, filters, .. } => {
                self.filters.retain(|name| !filters.contains(name));
                list(0xB0, pid, vec![0; if is_v5 { filters.len() } else { 0 }])
            }
            Packet::Pingreq => wire::pingresp(),
            Packet::Disconnect { .. } => return None,
            _ => Vec::new(),
        })
    }

    fn take(&mut self, message: Publish) -> Option<Vec<u8>> {
        let kind = if message.qos == 2 { Ack::Pubrec } else { Ack::Puback };
        let pid = message.pid.unwrap_or(0);
        let times = match (self.react)(&message) {
            Reaction::Accept => usize::from(message.qos > 0),
            Reaction::AcknowledgeTwice => 2,
            Reaction::Refuse(code) => return Some(wire::ack_with(kind, pid, code, None)),
            Reaction::Discard => return Some(Vec::new()),
            Reaction::HangUp => return None,
        };
        let mut answer = [&[kind.first_byte(), 2], &pid.to_be_bytes()[..]].concat().repeat(times);
        if message.qos < 2 || self.held.insert(pid) {
            if !self.is_modern && self.filters.iter().any(|filter| primer_core::topic::matches(filter, &message.topic))
            {
                answer.extend(wire::publish(Version::V311, &message.topic, &message.payload).build());
            }
            self.accepted.push(message);
        }
        Some(answer)
    }
}
