//! Differential tests against mqttbytes 0.6: each codec decodes the other's packets.
//!
//! `v4` and `v5` exclude packets that mqttbytes does not support or mishandles, with the reason for each.

mod v4;
mod v5;

use crate::generate::{Kind, Sample, Source, kinds};
use bytes::BytesMut;
use primer_mqtt::{
    Version,
    codec::{
        DecodeOptions, Decoded, EndpointRole, decode, encode,
        packet::{Connect, Packet, QoS},
    },
};

const SENDERS: [EndpointRole; 2] = [EndpointRole::Client, EndpointRole::Server];

/// A packet in mqttbytes 0.6 types, for one protocol version.
trait MqttbytesPacket: Sized + PartialEq + std::fmt::Debug {
    const VERSION: Version;

    /// Converts a packet. Returns `None` if mqttbytes does not support it.
    fn from_ours(packet: &Packet<'_>) -> Option<Self>;
    /// Returns true if mqttbytes decodes the packet correctly.
    fn decodes_correctly(packet: &Packet<'_>) -> bool;
    /// Returns true if mqttbytes encodes the packet correctly.
    fn encodes_correctly(packet: &Packet<'_>) -> bool;
    fn read(bytes: &mut BytesMut) -> Self;
    fn write(&self, bytes: &mut BytesMut);
}

fn compare<T: MqttbytesPacket>(kind: Kind, sender: EndpointRole, choices: &[u8]) {
    let sample = Sample::new(kind, T::VERSION, sender, &mut Source::new(choices));
    let packet = sample.packet();
    let Some(theirs) = T::from_ours(&packet) else {
        return;
    };
    if T::decodes_correctly(&packet) {
        let mut ours = Vec::new();
        encode(&packet, T::VERSION, &mut ours).unwrap();
        let mut bytes = BytesMut::from(&ours[..]);
        assert_eq!(T::read(&mut bytes), theirs, "mqttbytes must decode what we encode");
        assert!(bytes.is_empty());
    }
    if T::encodes_correctly(&packet) {
        let mut bytes = BytesMut::new();
        theirs.write(&mut bytes);
        let version = if kind == Kind::Connect { None } else { Some(T::VERSION) };
        let role = if sender == EndpointRole::Client { EndpointRole::Server } else { EndpointRole::Client };
        let rules = DecodeOptions { role, version, max_packet_size: u32::MAX };
        let Ok(Decoded::Packet { packet, len }) = decode(&bytes, &rules) else {
            panic!("mqttbytes encodes {theirs:?} as {bytes:?}, which we decode as {:?}", decode(&bytes, &rules));
        };
        assert_eq!(len, bytes.len());
        assert_eq!(T::from_ours(&packet), Some(theirs), "we must decode what mqttbytes encodes");
    }
}

fn compare_all<T: MqttbytesPacket>(choices: &[u8]) {
    for sender in SENDERS {
        for kind in kinds(sender, T::VERSION) {
            compare::<T>(kind, sender, choices);
        }
    }
}

proptest::proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig {
        cases: 400,
        failure_persistence: None,
        ..Default::default()
    })]

    #[test]
    fn v311_codec_agrees_with_mqttbytes(choices in proptest::collection::vec(proptest::prelude::any::<u8>(), 0..250)) {
        compare_all::<mqttbytes::v4::Packet>(&choices);
    }

    #[test]
    fn v5_codec_agrees_with_mqttbytes(choices in proptest::collection::vec(proptest::prelude::any::<u8>(), 0..250)) {
        compare_all::<mqttbytes::v5::Packet>(&choices);
    }
}

const fn qos(qos: QoS) -> mqttbytes::QoS {
    match qos {
        QoS::AtMostOnce => mqttbytes::QoS::AtMostOnce,
        QoS::AtLeastOnce => mqttbytes::QoS::AtLeastOnce,
        QoS::ExactlyOnce => mqttbytes::QoS::ExactlyOnce,
    }
}

/// Returns the user name and password. mqttbytes only supports text passwords, and treats an empty field as absent.
fn login(connect: &Connect<'_>) -> Option<Option<(String, String)>> {
    let password = String::from_utf8(connect.password.unwrap_or_default().to_vec()).ok()?;
    let username = connect.username.unwrap_or_default().to_owned();
    let is_absent = username.is_empty() && password.is_empty();
    Some((!is_absent).then_some((username, password)))
}

/// Returns false if mqttbytes would omit an empty user name and write only a password, which 3.1.1 forbids.
fn encodes_login_correctly(connect: &Connect<'_>) -> bool {
    connect.version.is_v5() || connect.username.is_some_and(|name| !name.is_empty()) || connect.password.is_none()
}
