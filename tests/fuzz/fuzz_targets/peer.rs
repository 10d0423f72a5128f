//! libFuzzer entry point for [`primer_fuzz::peer::peer`].

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| primer_fuzz::peer::peer(data));
