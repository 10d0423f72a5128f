//! Keys of the table `http`.

use super::{
    Default::{Nothing, Value},
    Key,
};
use crate::kind::{
    Kind::{Addresses, Boolean, Hosts, Names, Path},
    Wanted,
};

pub(super) const KEYS: &[Key] = &[
    Key::new("enabled", Boolean, Value("true"), "Runs the HTTP server.")
        .switch_to("false", "no-http", None, "Run without dashboard, REST API, metrics and health checks.")
        .fixed(),
    Key::new(
        "bind",
        Addresses,
        Value("127.0.0.1:18083"),
        "Address of the HTTP server. If the default is taken, the broker runs without HTTP.",
    )
    .flag("http-bind", "ADDRESS")
    .fixed(),
    Key::new(
        "certfile",
        Path(Wanted::File),
        Nothing { means: "plain HTTP", example: "\"server.crt\"" },
        "Certificate for HTTPS, reloaded when the file changes.",
    )
    .fixed(),
    Key::new(
        "keyfile",
        Path(Wanted::File),
        Nothing { means: "plain HTTP", example: "\"server.key\"" },
        "Private key of the certificate.",
    )
    .fixed(),
    Key::new("viewers", Names, Value(""), "Users who may look, without payloads."),
    Key::new(
        "operators",
        Names,
        Value(""),
        "Users who may also see payloads, publish, disconnect, trace, and pause, move and purge queues.",
    ),
    Key::new(
        "administrators",
        Names,
        Value(""),
        "Users who may also change queues, rules, bans, keys and the log level.",
    ),
    Key::new(
        "keys_file",
        Path(Wanted::File),
        Nothing { means: "only keys of `primer key create`", example: "\"api-keys\"" },
        "File with lines of KEY:SECRET[:ROLE], like the bootstrap file of EMQX.",
    ),
    Key::new(
        "hosts",
        Hosts,
        Value(""),
        "Names of the server beside its addresses, localhost and the machine's name. Other names get status 421.",
    ),
    Key::new(
        "open_metrics",
        Boolean,
        Nothing { means: "true while `bind` is a loopback address", example: "true" },
        "Serves metrics without an API key.",
    ),
];
