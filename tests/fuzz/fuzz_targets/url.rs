//! libFuzzer entry point for server URL parsing.

#![no_main]

libfuzzer_sys::fuzz_target!(|text: &str| {
    if let Ok(url) = primer_dial::url::parse(text) {
        assert!(!url.host.is_empty() && !url.host.contains(['@', '/']) && url.port != Some(0));
    }
});
