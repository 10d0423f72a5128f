//! A blocking MQTT 3.1.1 client with one message in flight, like a sensor.

use std::{
    io::{self, Read, Write},
    net::{Ipv4Addr, TcpStream},
};

use primer_mqtt::{
    Version,
    client::{ClientSession, OutgoingMessage, SessionEvent, SessionOptions},
    codec::{
        packet::{QoS, RetainHandling, SubscribeOptions},
        properties::PropertiesBuf,
    },
};

use crate::limits::START_MAX;

pub(crate) struct Client {
    stream: TcpStream,
    session: ClientSession,
}

impl Client {
    pub(crate) fn connect(port: u16, client_id: &str, clean_start: bool) -> io::Result<Self> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(START_MAX))?;
        let client_id = Some(client_id.to_owned());
        let options = SessionOptions {
            version: Version::V311,
            client_id,
            clean_start,
            keep_alive: 0,
            ..SessionOptions::default()
        };
        let mut client = Self { stream, session: ClientSession::new(options) };
        client.session.begin().map_err(io::Error::other)?;
        client.expect(|event| *event == SessionEvent::Connected)?;
        Ok(client)
    }

    pub(crate) fn subscribe(&mut self, filter: &str) -> io::Result<()> {
        let options = SubscribeOptions {
            qos: QoS::AtLeastOnce,
            no_local: false,
            retain_as_published: false,
            retain_handling: RetainHandling::Always,
        };
        self.session.subscribe(&[filter], options, PropertiesBuf::new().as_properties()).map_err(io::Error::other)?;
        self.expect(|event| matches!(event, SessionEvent::Subscribed { codes, .. } if *codes == [1]))
    }

    /// Publishes a message and, at QoS 1, waits for the acknowledgment.
    pub(crate) fn publish(&mut self, topic: &str, payload: &[u8], qos: QoS, retain: bool) -> io::Result<()> {
        let topic = topic.to_owned();
        let payload = payload.to_vec();
        let properties = PropertiesBuf::new();
        self.session.publish(OutgoingMessage { topic, payload, qos, retain, properties }).map_err(io::Error::other)?;
        self.expect(|event| matches!(event, SessionEvent::Published { reason, .. } if !reason.is_error()))
    }

    /// Acknowledges each message immediately, until the connection closes.
    pub(crate) fn acknowledge_all(mut self) -> io::Result<()> {
        self.stream.set_read_timeout(None)?;
        loop {
            if let SessionEvent::Message(message) = self.next_event()? {
                self.session.acknowledge(&message);
            }
        }
    }

    fn expect(&mut self, is_it: impl Fn(&SessionEvent) -> bool) -> io::Result<()> {
        let event = self.next_event()?;
        if is_it(&event) {
            Ok(())
        } else {
            Err(io::Error::other(format!("unexpected response from the broker: {event:?}")))
        }
    }

    fn next_event(&mut self) -> io::Result<SessionEvent> {
        let mut input = [0; 4096];
        loop {
            self.stream.write_all(&std::mem::take(self.session.output()))?;
            if let Some(event) = self.session.next_event().map_err(io::Error::other)? {
                return Ok(event);
            }
            match self.stream.read(&mut input)? {
                0 => return Err(io::Error::other("the broker closed the connection")),
                len => self.session.received(&input[..len]),
            }
        }
    }
}
