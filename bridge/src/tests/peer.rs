//! MQTT peers that share no code with the broker.

use std::sync::Arc;

use parking_lot::Mutex;
use primer_harness::wire::{self, Ack, Packet, Publish, Version};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt, DuplexStream, WriteHalf},
    sync::{self, mpsc},
};

/// Reads the next packet, or returns `None` at the end of the stream.
pub(super) async fn read(stream: &mut (impl AsyncRead + Unpin), input: &mut Vec<u8>, is_v5: bool) -> Option<Packet> {
    loop {
        if let Some(len) = wire::packet_length(input).unwrap().filter(|len| *len <= input.len()) {
            return Some(wire::parse(input.drain(..len).as_slice(), is_v5));
        }
        stream.read_buf(input).await.ok().filter(|len| *len > 0)?;
    }
}

/// An MQTT 5.0 client that acknowledges and records all messages.
pub(super) struct Device {
    output: Arc<sync::Mutex<WriteHalf<DuplexStream>>>,
    answers: mpsc::Receiver<Packet>,
    messages: Arc<Mutex<Vec<Publish>>>,
}

impl Device {
    pub(super) async fn connect(stream: DuplexStream, filters: &[&str]) -> Self {
        let (mut stream, output) = tokio::io::split(stream);
        let (answer, answers) = mpsc::channel(8);
        let mut device = Self { output: Arc::new(output.into()), answers, messages: Arc::default() };
        let output = Arc::clone(&device.output);
        let messages = Arc::clone(&device.messages);
        let mut input = Vec::new();
        tokio::spawn(async move {
            while let Some(packet) = read(&mut stream, &mut input, true).await {
                let Packet::Publish(message) = packet else {
                    // The device may have been dropped.
                    let _ = answer.try_send(packet);
                    continue;
                };
                let ack = message.pid.map(wire::puback).unwrap_or_default();
                messages.lock().push(message);
                // The device may have disconnected.
                let _ = output.lock().await.write_all(&ack).await;
            }
        });
        device.ask(&wire::connect(Version::V5, "").keep_alive(0).build()).await;
        for filter in filters {
            device.ask(&wire::subscribe(Version::V5, 1, &[(filter, 1)])).await;
        }
        device
    }

    /// Publishes at QoS 1 or 2, and returns the reason code.
    pub(super) async fn publish(&mut self, topic: &str, payload: &str, qos: u8, retain: bool) -> u8 {
        self.send(Publish { retain, ..wire::publish(Version::V5, topic, payload.as_bytes()).qos(qos, 1) }).await
    }

    pub(super) async fn send(&mut self, message: Publish) -> u8 {
        let answer = self.ask(&message.build()).await;
        if matches!(answer, Packet::Ack { kind: Ack::Pubrec, reason: ..0x80, .. }) {
            self.ask(&wire::pubrel(1)).await;
        }
        answer.reason().unwrap()
    }

    pub(super) fn messages(&self) -> Vec<Publish> {
        self.messages.lock().clone()
    }

    pub(super) fn count(&self) -> usize {
        self.messages.lock().len()
    }

    /// Returns the payloads received on a topic, parsed as numbers.
    pub(super) fn numbers(&self, topic: &str) -> Vec<u32> {
        numbers(&self.messages.lock(), topic)
    }

    async fn ask(&mut self, packet: &[u8]) -> Packet {
        self.output.lock().await.write_all(packet).await.unwrap();
        self.answers.recv().await.unwrap()
    }
}

pub(super) fn numbers(messages: &[Publish], topic: &str) -> Vec<u32> {
    messages.iter().filter(|message| message.topic == topic).map(|message| message.text().parse().unwrap()).collect()
}
