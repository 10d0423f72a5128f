//! Registry configuration.

use std::time::Duration;

use primer_devices::limits::SHADOW_BYTES_DEFAULT;

/// Options for the device registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryOptions {
    /// Maximum number of unregistered clients to keep after they disconnect. The most recently seen are kept.
    pub remembered_max: usize,
    /// How long a device has to reconnect after a broker restart or the loss of its node before it is marked offline.
    pub grace: Duration,
    /// Maximum size of a twin's state in bytes. `None` disables twins.
    pub twin_bytes_max: Option<usize>,
    /// True if the broker is a Sparkplug Aware MQTT Server.
    pub is_sparkplug_aware: bool,
}

impl RegistryOptions {
    /// AWS's size limit for a twin's state, in bytes.
    pub const TWIN_BYTES: usize = SHADOW_BYTES_DEFAULT;
}

impl Default for RegistryOptions {
    fn default() -> Self {
        Self {
            remembered_max: 100_000,
            grace: Duration::from_secs(30),
            twin_bytes_max: None,
            is_sparkplug_aware: false,
        }
    }
}
