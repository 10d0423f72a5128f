//! Round trips: every packet, for every version and sender, decodes unchanged, and every proper prefix is incomplete.

use crate::{
    generate::{Kind, Sample, Source, VERSIONS, kinds},
    targets,
};
use primer_mqtt::codec::EndpointRole;
use proptest::prelude::*;

/// Checks packets of one type in each version, from every sender that may send them.
fn check(kind: Kind, choices: &[u8]) {
    for version in VERSIONS {
        for sender in [EndpointRole::Client, EndpointRole::Server] {
            if kinds(sender, version).contains(&kind) {
                let sample = Sample::new(kind, version, sender, &mut Source::new(choices));
                targets::check_roundtrip(&sample, sender);
            }
        }
    }
}

macro_rules! round_trips {
    ($($name:ident: $kind:ident;)*) => {
        proptest! {
            #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]
            $(#[test]
            fn $name(choices in proptest::collection::vec(any::<u8>(), 0..300)) {
                check(Kind::$kind, &choices);
            })*
        }
    };
}

round_trips! {
    connect: Connect;
    connack: ConnAck;
    publish: Publish;
    puback: PubAck;
    pubrec: PubRec;
    pubrel: PubRel;
    pubcomp: PubComp;
    subscribe: Subscribe;
    suback: SubAck;
    unsubscribe: Unsubscribe;
    unsuback: UnsubAck;
    pingreq: PingReq;
    pingresp: PingResp;
    disconnect: Disconnect;
    auth: Auth;
}
