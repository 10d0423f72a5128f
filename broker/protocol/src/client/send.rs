//! Sending of publishes, within the window and the broker's limits.

use super::{
    Event, Outgoing, PublishError, Session,
    packets::{packet_id, publish_packet},
};
use crate::{
    ReasonCode,
    codec::{
        self,
        packet::{Packet, Publish},
    },
};

impl Session {
    /// Sends as many publishes as the window allows. A publish that the broker would not accept is finished with
    /// an error event.
    pub(super) fn send_waiting(&mut self) {
        let window = usize::from(self.options.inflight_max.min(self.server.receive_max));
        while self.server.is_connected
            && let Some((flight, is_again)) = self.flights.start_next(window)
        {
            let mid = flight.mid;
            let qos = flight.message.qos;
            let packet = publish_packet(&flight.message, Some(packet_id(mid)), self.options.version);
            let result = self.send_publish(&Publish { dup: is_again, ..packet }, mid);
            self.flights.put_back(flight);
            if let Err(error) = result {
                self.flights.remove(mid, qos);
                let reason = ReasonCode::PACKET_TOO_LARGE;
                let why = Some(error.to_string());
                self.events.push_back(Event::Published { mid, reason, why });
            }
        }
    }

    pub(super) fn send_publish(&mut self, publish: &Publish<'_>, mid: u16) -> Result<(), PublishError> {
        let is_known = |alias: u16| self.named.get(&alias).is_some_and(|topic| topic == publish.topic);
        let topic = if publish.topic_alias.is_some_and(is_known) { "" } else { publish.topic };
        let start = self.output.len();
        let packet = Packet::Publish(Publish { topic, ..*publish });
        codec::encode(&packet, self.options.version, &mut self.output)?;
        let bytes = self.output.len() - start;
        let max = self.server.packet_bytes_max;
        if bytes > usize::try_from(max).unwrap_or(usize::MAX) {
            self.output.truncate(start);
            return Err(PublishError::TooLarge { bytes, max });
        }
        if let Some(alias) = publish.topic_alias {
            self.named.insert(alias, publish.topic.to_owned());
        }
        self.note(|id| {
            let dup = u8::from(publish.dup);
            let qos = publish.qos as u8;
            let retain = u8::from(publish.retain);
            let topic = if topic.is_empty() { "(null)" } else { topic };
            let len = publish.payload.len();
            format!("Client {id} sending PUBLISH (d{dup}, q{qos}, r{retain}, m{mid}, '{topic}', ... ({len} bytes))")
        });
        Ok(())
    }

    pub(super) fn check_size(&self, message: &Outgoing) -> Result<(), PublishError> {
        // Up to 5 bytes of fixed header, 2 of topic length, 2 of packet identifier, 1 of property length.
        let properties = message.properties.as_properties().as_bytes().len();
        let bytes = message.payload.len() + message.topic.len() + properties + 5 + 2 + 2 + 1;
        let max = self.server.packet_bytes_max;
        if bytes > usize::try_from(max).unwrap_or(usize::MAX) {
            return Err(PublishError::TooLarge { bytes, max });
        }
        Ok(())
    }
}
