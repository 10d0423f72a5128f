//! libFuzzer entry point for [`primer_broker::transport::fuzzing::certificate`].

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| primer_broker::transport::fuzzing::certificate(data));
