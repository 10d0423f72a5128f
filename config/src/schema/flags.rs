//! Keys used often enough to have their own `primer serve` option. Any key can be set with `--set`.

/// A command-line option for `primer serve`.
#[derive(Debug)]
pub struct Flag {
    /// Full name of the key that the option sets.
    pub key: &'static str,
    /// Long name without the dashes.
    pub long: &'static str,
    /// Single-letter name.
    pub short: Option<char>,
    /// Whether the option takes a value or sets a fixed one.
    pub argument: FlagArgument,
}

/// The argument of a command-line option.
#[derive(Debug, Clone, Copy)]
pub enum FlagArgument {
    /// Takes a value, which the help shows under this placeholder name.
    Value(&'static str),
    /// No argument: the option sets a fixed value.
    Nothing {
        /// The value, written as it would be in an environment variable.
        value: &'static str,
        /// Help text for the option.
        doc: &'static str,
    },
}

pub(super) static FLAGS: &[Flag] = &[
    with_value("node.name", "node", "NODE"),
    with_value("node.memory_limit", "memory-limit", "BYTES"),
    with_value("access.users", "user", "NAME:PASSWORD"),
    with_value("storage.directory", "data", "DIR"),
    with_value("storage.disk_limit", "disk-limit", "BYTES"),
    with_value("rules.directory", "rules", "DIR"),
    with_value("cluster.join", "join", "SECRET@HOST"),
    with_value("cluster.bind", "cluster-bind", "ADDRESS"),
    with_value("http.bind", "http-bind", "ADDRESS"),
    Flag {
        key: "log.level",
        long: "verbose",
        short: Some('v'),
        argument: FlagArgument::Nothing { value: "debug", doc: "Enable debug logging." },
    },
    Flag {
        key: "http.enabled",
        long: "no-http",
        short: None,
        argument: FlagArgument::Nothing {
            value: "false",
            doc: "Disable the dashboard, REST API, metrics and health checks.",
        },
    },
];

const fn with_value(key: &'static str, long: &'static str, value_name: &'static str) -> Flag {
    Flag { key, long, short: None, argument: FlagArgument::Value(value_name) }
}
