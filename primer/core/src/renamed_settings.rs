//! Former names of settings. They are not accepted, and an error gives the present name.

const SETTINGS: [(&str, &str); 15] = [
    ("age_max", "max_age"),
    ("age_max_ms", "max_age"),
    ("bytes_max", "max_bytes"),
    ("dedupe_window_ms", "dedupe_window"),
    ("default_priority", "priority"),
    ("deliveries_max", "max_deliveries"),
    ("group_expiry_ms", "group_expiry"),
    ("key_of", "key"),
    ("lease_ms", "lease"),
    ("messages_max", "max_messages"),
    ("retry_delay_ms", "retry_delay"),
    ("short", "under_replicated"),
    ("topics_group", "topics_batch"),
    ("topics_never", "topics_background"),
    ("ttl_ms", "ttl"),
];

/// Returns the present name of a setting that had the name `old`.
#[must_use]
pub fn setting(old: &str) -> Option<&'static str> {
    SETTINGS.iter().find(|(former, _)| *former == old).map(|(_, present)| *present)
}
