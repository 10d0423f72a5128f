//! Options for `primer serve`. A few configuration keys have a dedicated option, and `--set` can set any key. The
//! values are passed to the configuration loader, which merges all sources.

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
};

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use primer_config::{
    Flags,
    schema::{ConfigKey, Flag, FlagArgument, KeyDefault, RawKeyValue, sections},
};

use crate::config::FILE;

/// Broker configuration options. Sizes are in bytes unless suffixed with K, M or G (powers of 1024). Durations are in
/// seconds unless suffixed with ms, s, m, h or d.
#[derive(Debug, Args)]
pub(crate) struct ConfigFlags {
    /// Configuration file [default: ./primer.toml, if it exists] [env: PRIMER_CONFIG]. Command-line options override
    /// environment variables, which override the file. See config/primer.toml for all settings.
    #[arg(short, long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Port to listen on, or 0 for any free port [default: 1883] [env: PRIMER_PORT]. Only applies to
    /// listeners.tcp.default.
    #[arg(short, long)]
    port: Option<u16>,
    /// IP address to listen on, or `::` for all IPv4 and IPv6 addresses. Can be repeated [default: 127.0.0.1 and ::1]
    /// [env: PRIMER_BIND].
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',', value_parser = primer_config::ip_address)]
    bind: Vec<IpAddr>,
    /// TOML file with additional queue definitions [env: PRIMER_QUEUES]. See config/queues.toml for all settings.
    #[arg(long, value_name = "FILE")]
    queues: Option<PathBuf>,
    #[command(flatten)]
    keys: KeyFlags,
    /// Override any setting, such as mqtt.max_qos=1. Can be repeated. Run `primer config explain KEY` for help on a
    /// setting.
    #[arg(long, value_name = "KEY=VALUE", value_parser = assignment)]
    set: Vec<(String, String)>,
}

fn assignment(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("must have the form KEY=VALUE, such as mqtt.max_qos=1")?;
    Ok((key.trim().to_owned(), value.to_owned()))
}

/// Options that stand for a key: the full name of each key, and the given values.
#[derive(Debug)]
struct KeyFlags(Vec<(String, Vec<String>)>);

impl ConfigFlags {
    pub(crate) fn into_flags(self) -> Flags {
        let Self { config, port, bind, queues, keys, set } = self;
        let named =
            config.or_else(|| std::env::var_os("PRIMER_CONFIG").filter(|path| !path.is_empty()).map(PathBuf::from));
        let config = named.or_else(|| Some(Path::new(".").join(FILE)).filter(|here| here.symlink_metadata().is_ok()));
        Flags { config, port, bind, queues, keys: keys.0, set }
    }
}

impl FromArgMatches for KeyFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut flags = Vec::new();
        for (_, flag) in all() {
            let values: Vec<String> = if matches!(flag.argument, FlagArgument::Nothing { .. }) {
                if matches.get_flag(flag.long) { vec![String::new()] } else { Vec::new() }
            } else {
                matches.get_many::<String>(flag.long).into_iter().flatten().cloned().collect()
            };
            if !values.is_empty() {
                flags.push((flag.key.to_owned(), values));
            }
        }
        Ok(Self(flags))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for KeyFlags {
    fn augment_args(command: Command) -> Command {
        all().fold(command, |command, (key, flag)| command.arg(argument(key, flag)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

/// Returns every key that has an option.
fn all() -> impl Iterator<Item = (&'static ConfigKey, &'static Flag)> {
    sections().iter().flat_map(|section| &section.keys).filter_map(|key| Some((key, key.flag?)))
}

fn argument(key: &'static ConfigKey, flag: &Flag) -> Arg {
    let argument = Arg::new(flag.long).long(flag.long).help(help(key, flag));
    let argument = if let Some(short) = flag.short { argument.short(short) } else { argument };
    match flag.argument {
        FlagArgument::Nothing { .. } => argument.action(ArgAction::SetTrue),
        // Validation errors echo the value, so secrets are validated later.
        FlagArgument::Value(name) if key.is_secret() => argument.value_name(name).action(ArgAction::Append),
        FlagArgument::Value(name) => {
            let check = |text: &str| key.read(RawKeyValue::Word(text), "".as_ref()).map(|_| text.to_owned());
            argument.value_name(name).value_parser(check)
        }
    }
}

/// Returns the description of the key, with its default.
fn help(key: &ConfigKey, flag: &Flag) -> String {
    let doc = if let FlagArgument::Nothing { doc, .. } = flag.argument { doc } else { &key.doc };
    let mut text = doc.trim_end_matches('.').to_owned();
    match (flag.argument, &key.default) {
        (FlagArgument::Nothing { .. }, _) => {}
        (_, KeyDefault::Value(value)) => text.extend(value.as_str().map(|word| format!(" [default: {word}]"))),
        (_, KeyDefault::Nothing { means, .. }) => text.push_str(&format!(" [default: {means}]")),
    }
    if let Some(variable) = key.variable {
        text.push_str(&format!(" [env: {variable}]"));
    }
    text
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        flags: ConfigFlags,
    }

    fn parse(arguments: &[&str]) -> Result<Flags, String> {
        let line = Line::try_parse_from([&["serve"], arguments].concat());
        line.map(|line| line.flags.into_flags()).map_err(|error| error.to_string())
    }

    #[test]
    fn only_specified_options_are_forwarded() {
        assert!(parse(&[]).unwrap().keys.is_empty());
        let flags = parse(&["--user", "a:b", "--user", "c:d", "--set", "hook.url=http://a/?b=c"]).unwrap();
        assert_eq!(flags.keys, [("access.users".to_owned(), vec!["a:b".to_owned(), "c:d".to_owned()])]);
        assert_eq!(flags.set, [("hook.url".to_owned(), "http://a/?b=c".to_owned())]);
        assert!(
            parse(&["--user", ":secret"]).is_ok(),
            "secrets must be validated later, so that clap does not print them"
        );
        let flags = parse(&["-c", "f", "-p", "1", "--bind", "::1,[::2]"]).unwrap();
        assert_eq!((flags.config, flags.port, flags.bind.len()), (Some("f".into()), Some(1), 2));
    }

    #[test]
    fn invalid_option_values_are_rejected_with_reason() {
        for (arguments, words) in [
            (["--disk-limit", "1M"], &["--disk-limit", "must be a size of at least"][..]),
            (["--set", "mqtt.max_qos"], &["KEY=VALUE"]),
            (["--bind", "example.org"], &["--bind", "must be an IP address"]),
        ] {
            let why = parse(&arguments).unwrap_err();
            assert!(words.iter().all(|word| why.contains(word)), "{arguments:?}: {why}");
        }
    }

    #[test]
    fn help_shows_defaults_and_env_vars() {
        let help = <ConfigFlags as Args>::augment_args(Command::new("serve")).render_long_help().to_string();
        let help = help.split_whitespace().collect::<Vec<_>>().join(" ");
        for text in ["[default: primer]", "PRIMER_DISK_LIMIT", "half of the machine's"] {
            assert!(help.contains(text), "missing {text} in {help}");
        }
    }
}
