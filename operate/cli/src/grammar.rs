//! The grammar that all commands share: `primer NOUN VERB NAME`, with the verbs `ls`, `show`, `create`, `update` and
//! `rm`. This module also has the page of `primer --help`, and the advice for names that have changed.

use std::fmt::Write;

use clap::{
    Command,
    error::{ContextKind, ErrorKind},
};
use primer_config::schema::sections;
use primer_core::renamed_settings;

/// Headings of `primer --help`, each with its commands.
const CHAPTERS: [(&str, &[&str]); 6] = [
    ("Run a broker", &["serve", "init", "demo", "config", "reload", "import"]),
    ("Send and receive", &["pub", "sub", "rr"]),
    ("Manage", &["queue", "log", "bridge", "rule", "client", "device", "cluster"]),
    ("Control access", &["user", "acl", "key", "ban", "context"]),
    ("Watch", &["status", "top", "dashboard", "why", "trace", "audit", "health", "log-level"]),
    ("Maintain", &["backup", "restore", "store", "completions"]),
];

/// Verbs that every noun also takes as a whole word.
const LONG_VERBS: [(&str, &str); 2] = [("ls", "list"), ("rm", "delete")];

/// Last words of former commands and of likely guesses, with the words that replace them. The first match counts.
const FORMER_COMMANDS: &[(&str, &str)] = &[
    ("log put", "log append"),
    ("log get", "log read"),
    ("queue append", "queue put"),
    ("queue read", "queue browse"),
    ("rule create", "rule apply FILE"),
    ("rule update", "rule apply FILE"),
    ("cluster show", "cluster status"),
    ("cluster ls", "cluster status"),
    ("primer rules", "primer rule"),
    ("primer dump", "primer backup --data DIR"),
    ("primer passwd", "primer user create|passwd|rm|hash --file FILE"),
    ("device bans", "ban ls"),
    ("device ban", "ban create"),
    ("device unban", "ban rm"),
    ("log reset", "log group reset"),
    ("groups", "group ls"),
    ("add", "create"),
    ("info", "show"),
    ("remove", "rm"),
    ("edit", "update"),
];

/// Former options, with their present names.
const FORMER_OPTIONS: [(&str, &str); 7] = [
    ("calls", "--count"),
    ("cases", "--count"),
    ("limit", "--count"),
    ("max", "--count"),
    ("cluster_network", "--set cluster.network=VALUE"),
    ("no_retain", "--set mqtt.retain_available=false"),
    ("definition", "an option for each setting"),
];

/// Options of one noun that people guess for another: the noun, the guess, and the right words.
const GUESSED_OPTIONS: &[(&str, &str, &str)] = &[
    ("log", "ttl", "--max-age"),
    ("queue", "max_age", "--ttl"),
    ("bridge", "max_age", "--ttl"),
    ("bridge", "remote", "the URL after the name"),
    ("bridge", "url", "the URL after the name"),
    ("ban", "ttl", "--for"),
];

/// Completes the description of the program with the long verbs and the page of `--help`.
pub(crate) fn complete(program: Command) -> Command {
    let mut page = String::from("{about}\n\n{usage-heading} {usage}\n");
    for (heading, names) in CHAPTERS {
        let _ = writeln!(page, "\n{heading}:");
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(page, "  {:<12} {about}", command.get_name());
        }
    }
    page.push_str("\nMost nouns have the verbs ls, show, create, update and rm: `primer queue ls`.");
    page.push_str("\n`primer COMMAND --help` explains a command.{after-help}");
    with_long_verbs(program).help_template(page)
}

fn with_long_verbs(command: Command) -> Command {
    let long = LONG_VERBS.into_iter().find(|(short, _)| command.get_name() == *short);
    command.visible_aliases(long.map(|(_, long)| long)).mut_subcommands(with_long_verbs)
}

/// Returns what to write in place of a command or an option that clap does not know. `words` follow `primer`.
pub(crate) fn advice(words: &[String], error: &clap::Error) -> Option<String> {
    match error.kind() {
        ErrorKind::InvalidSubcommand => {
            let unknown = error.get(ContextKind::InvalidSubcommand)?.to_string();
            let given = format!("primer {}", words[..=words.iter().position(|word| *word == unknown)?].join(" "));
            let replaced = |(old, new): (&str, &str)| Some(format!("{}{new}", given.strip_suffix(old)?));
            let meant = FORMER_COMMANDS.iter().copied().find_map(replaced)?;
            Some(format!("there is no `{given}`: write `{meant}`"))
        }
        ErrorKind::UnknownArgument => {
            let unknown = error.get(ContextKind::InvalidArg)?.to_string();
            let name = unknown.strip_prefix("--")?.replace('-', "_");
            let noun = words.first()?.as_str();
            if let Some((.., meant)) = GUESSED_OPTIONS.iter().find(|(of, guess, _)| *of == noun && *guess == name) {
                return Some(format!("there is no option {unknown}: write {meant}"));
            }
            if noun == "bridge" && crate::bridge::OF_REMOTE.contains(&&*name) {
                return Some(format!("there is no option {unknown}: write --remote-{}", name.replace('_', "-")));
            }
            let takes_keys = matches!(noun, "serve" | "config");
            let former = FORMER_OPTIONS.into_iter().find(|(old, _)| *old == name).map(|(_, new)| new.to_owned());
            let present = renamed_settings::setting(&name);
            let meant = match takes_keys {
                true => key_of_option(present.unwrap_or(&name)).map(|key| format!("--set {key}=VALUE")),
                false => present.map(|new| format!("--{}", new.replace('_', "-"))),
            };
            Some(format!("there is no option {unknown}: write {}", meant.or(former)?))
        }
        _ => None,
    }
}

/// Returns the key of the configuration that has this name, with or without its table.
fn key_of_option(name: &str) -> Option<String> {
    let mut keys = sections().iter().flat_map(|section| section.keys.iter().map(|key| (section.name, key.name)));
    let (table, key) = keys.find(|(table, key)| *key == name || format!("{table}_{key}") == name)?;
    Some(format!("{table}.{key}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all_commands(command: &Command) -> Vec<&Command> {
        command.get_subcommands().flat_map(all_commands).chain([command]).collect()
    }

    #[test]
    fn the_help_has_each_command_under_a_heading_and_on_one_line() {
        let program = crate::program();
        program.clone().debug_assert();
        for command in program.get_subcommands().filter(|command| !command.is_hide_set()) {
            let name = command.get_name();
            assert!(CHAPTERS.iter().any(|(_, names)| names.contains(&name)), "{name} has no heading");
            assert!(command.get_about().unwrap().to_string().len() <= 85, "the first sentence of {name} is too long");
        }
    }

    #[test]
    fn all_commands_share_their_verbs_and_the_name_of_their_count() {
        for command in all_commands(&crate::program()) {
            let name = command.get_name();
            assert!(!["add", "info", "remove", "list", "delete", "edit", "groups"].contains(&name), "{name}");
            // `pub` and `rr` have mosquitto's meaning of -n.
            let count =
                command.get_arguments().find(|one| one.get_short() == Some('n') && !["pub", "rr"].contains(&name));
            assert!(count.is_none_or(|count| count.get_long() == Some("count")), "{name}");
        }
    }

    #[test]
    fn a_former_name_gets_the_present_one() {
        for (line, meant) in [
            ("queue info jobs", "`primer queue show`"),
            ("log put t x", "`primer log append`"),
            ("log create t --ttl 7d", "--max-age"),
            ("bridge create b --client-id x", "--remote-client-id"),
            ("rules ls", "`primer rule`"),
            ("device claim add", "`primer device claim create`"),
            ("device unban pump", "`primer ban rm`"),
            ("queue create jobs --short wait", "--under-replicated"),
            ("log read t --max 5", "--count"),
            ("serve --sys-interval 1", "--set sys.interval=VALUE"),
            ("serve --short wait", "--set cluster.under_replicated=VALUE"),
        ] {
            let words = Vec::from_iter(line.split(' ').map(str::to_owned));
            let error = crate::program().no_binary_name(true).try_get_matches_from(&words).unwrap_err();
            assert!(advice(&words, &error).is_some_and(|advice| advice.ends_with(meant)), "{line}: {error}");
        }
    }
}
