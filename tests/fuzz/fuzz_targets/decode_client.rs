//! libFuzzer entry point for [`primer_fuzz::targets::decode_client`].

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| primer_fuzz::targets::decode_client(data));
