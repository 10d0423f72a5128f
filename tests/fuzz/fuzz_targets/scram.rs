//! libFuzzer entry point for the SCRAM server. Each input line is a client message for a nonexistent user.

#![no_main]

use primer_mqtt::auth::scram::{Decoy, NONCE_BYTES, ScramServer, ServerStep};

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let mut server = ScramServer::new([0; NONCE_BYTES], Decoy { secret: [7; 32], iterations: 4096 });
    for message in data.split(|byte| *byte == b'\n') {
        assert!(!matches!(server.step(message, |_| None), Ok(ServerStep::Done { .. })));
    }
});
