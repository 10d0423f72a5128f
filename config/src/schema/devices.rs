//! Keys of the table about devices.

use super::key::{
    Default::{Nothing, Value},
    Key,
};
use crate::kind::{
    Kind::{Boolean, Integer, Path, Quotas, Size, Time},
    Wanted,
};

pub(super) const KEYS: &[Key] = &[
    Key::new(
        "registry",
        Boolean,
        Value("true"),
        "Keep the registry. Without it, there is no presence, and the secrets of devices count for nothing.",
    )
    .fixed(),
    Key::new(
        "remember",
        Integer(0, 100_000_000),
        Value("100000"),
        "Number of unregistered clients that stay in the registry after their connections: those seen last.",
    ),
    Key::new(
        "grace",
        Time(1_000, 86_400_000, 1_000),
        Value("30s"),
        "Time that a device has to return after a restart, or the loss of its node, before it counts as offline.",
    ),
    Key::new(
        "connection_quotas",
        Quotas,
        Value(""),
        "Maximum numbers of connections, such as [\"user *=5\", \"group pumps=100\", \"address 10.1.0.0/16=50\"]. * \
         gives the number to each.",
    ),
    Key::new(
        "publish_quotas",
        Quotas,
        Value(""),
        "Publishes per second of a user, a group or a network together, written like `connection_quotas`. Above it, \
         their connections are read more slowly.",
    ),
    Key::new(
        "ca_certfile",
        Path(Wanted::File),
        Nothing { means: "claims get tokens only", example: "\"devices-ca.crt\"" },
        "Certificate of the authority that signs the certificate requests of claims.",
    )
    .fixed(),
    Key::new(
        "ca_keyfile",
        Path(Wanted::File),
        Nothing { means: "none", example: "\"devices-ca.key\"" },
        "Private key for `ca_certfile`.",
    )
    .fixed(),
    Key::new("twin", Boolean, Value("false"), "Keep twins, as AWS's device shadows below `$aws/things/`.").fixed(),
    Key::new("max_twin_size", Size(64, 128 << 10), Value("8K"), "Maximum size of the state of a twin.").fixed(),
    Key::new(
        "sparkplug",
        Boolean,
        Value("false"),
        "Be a Sparkplug Aware MQTT Server: retain births, set the time of deaths, list edge nodes as devices.",
    )
    .fixed(),
];
