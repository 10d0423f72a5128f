//! The serialized form of a will, used in the store and between nodes.

use prost::Message;

use super::content_head;

/// A client's will.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct WillRecord {
    /// Topic, properties and payload, as encoded by [`WillRecord::content`].
    #[prost(bytes = "vec", tag = "1")]
    pub content: Vec<u8>,
    /// QoS of the publication: 0, 1 or 2.
    #[prost(uint32, tag = "2")]
    pub qos: u32,
    /// Retain flag of the publication.
    #[prost(bool, tag = "3")]
    pub retain: bool,
    /// Delay between the end of the connection and the publication, in seconds.
    #[prost(uint32, tag = "4")]
    pub delay_s: u32,
    /// Message expiry interval in seconds.
    #[prost(uint32, optional, tag = "5")]
    pub expiry_s: Option<u32>,
}

impl WillRecord {
    /// Encodes the content like any other stored message, so [`parts`](super::parts) can decode it.
    #[must_use]
    pub fn content(topic: &str, properties: &[u8], payload: &[u8]) -> Vec<u8> {
        [&content_head(topic, properties), topic.as_bytes(), properties, payload].concat()
    }

    /// Decodes a record. Returns `None` if the bytes are invalid. The caller validates the QoS and content when it
    /// reads them.
    #[must_use]
    pub fn read(value: &[u8]) -> Option<Self> {
        Self::decode(value).ok()
    }

    /// Encodes the record.
    #[must_use]
    pub fn to_bytes(&self) -> Box<[u8]> {
        self.encode_to_vec().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_is_stable_and_preserves_zero_expiry() {
        let content = WillRecord::content("t", b"pp", b"x");
        let will = WillRecord { content, qos: 1, retain: true, delay_s: 7, expiry_s: Some(0) };
        let bytes = b"\x0A\x0A\x01\x00\x02\x00\x00\x00tppx\x10\x01\x18\x01\x20\x07\x28\x00";
        assert_eq!(*will.to_bytes(), *bytes);
        assert_eq!(WillRecord::read(bytes), Some(will));
    }
}
