//! libFuzzer entry point for [`primer_broker::transport::fuzzing::websocket_handshake`].

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| primer_broker::transport::fuzzing::websocket_handshake(data));
