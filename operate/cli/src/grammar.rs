//! The grammar shared by all commands: `primer NOUN VERB NAME`, with the verbs `ls`, `show`, `create`, `update` and
//! `rm`. This module also builds the `primer --help` page and suggests corrections for commonly guessed names.

use std::fmt::Write;

use clap::{
    Command,
    error::{ContextKind, ErrorKind},
};
use primer_config::schema::sections;
use primer_diagnostic::Diagnostic;

/// The headings in `primer --help` and the commands under each.
const CHAPTERS: [(&str, &[&str]); 7] = [
    ("Run a broker", &["serve", "init", "demo", "config", "reload", "import"]),
    ("Site files", &["export", "diff", "apply"]),
    ("Send and receive", &["pub", "sub", "rr"]),
    ("Manage", &["queue", "log", "bridge", "rule", "client", "device", "cluster"]),
    ("Access control", &["user", "acl", "key", "ban", "context"]),
    ("Monitor", &["status", "top", "dashboard", "why", "trace", "audit", "health", "log-level"]),
    ("Maintenance", &["backup", "restore", "store", "completions"]),
];

/// Aliases that every noun accepts for its verbs.
const LONG_VERBS: [(&str, &[&str]); 2] = [("ls", &["list"]), ("rm", &["delete", "remove"])];

/// Command suffixes that people are likely to guess, and their replacements. The first match wins.
const GUESSED_COMMANDS: &[(&str, &str)] = &[
    ("log put", "log append"),
    ("log get", "log read"),
    ("queue append", "queue put"),
    ("queue read", "queue browse"),
    ("rule create", "rule apply FILE"),
    ("rule update", "rule apply FILE"),
    ("cluster show", "cluster status"),
    ("cluster ls", "cluster status"),
    ("cluster list", "cluster status"),
    ("add", "create"),
    ("info", "show"),
    ("edit", "update"),
];

/// Likely guesses for `--count`.
const GUESSES_FOR_COUNT: [&str; 2] = ["limit", "max"];

/// Options that people carry over from one noun to another: the noun, the guess, and the hint to show.
const GUESSED_OPTIONS: &[(&str, &str, &str)] = &[
    ("log", "ttl", "use `--max-age`"),
    ("queue", "max_age", "use `--ttl`"),
    ("bridge", "max_age", "use `--ttl`"),
    ("bridge", "remote", "pass the URL as an argument after the bridge name"),
    ("bridge", "url", "pass the URL as an argument after the bridge name"),
    ("ban", "ttl", "use `--for`"),
];

/// Adds the long verb aliases and the `--help` page to the command definition.
pub(crate) fn complete(program: Command) -> Command {
    let mut page = String::from("{about}\n\n{usage-heading} {usage}\n");
    for (heading, names) in CHAPTERS {
        let _ = writeln!(page, "\n{heading}:");
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(page, "  {:<12} {about}", command.get_name());
        }
    }
    page.push_str("\nMost resources support ls, show, create, update and rm, for example `primer queue ls`.");
    page.push_str("\nRun `primer COMMAND --help` for more information on a command.{after-help}");
    with_long_verbs(program).help_template(page)
}

fn with_long_verbs(command: Command) -> Command {
    let long = LONG_VERBS.into_iter().find(|(short, _)| command.get_name() == *short);
    command
        .visible_aliases(long.into_iter().flat_map(|(_, long)| long.iter().copied()))
        .mut_subcommands(with_long_verbs)
}

/// Returns an error with a suggestion for an unknown command or option, if there is one. `words` are the arguments
/// after `primer`.
pub(crate) fn advice(words: &[String], error: &clap::Error) -> Option<Diagnostic> {
    let program = crate::program();
    let command = words.iter().fold(&program, |command, word| command.find_subcommand(word).unwrap_or(command));
    match error.kind() {
        ErrorKind::InvalidSubcommand => {
            let unknown = error.get(ContextKind::InvalidSubcommand)?.to_string();
            let parent = words[..words.iter().position(|word| *word == unknown)?].join(" ");
            let given = format!("primer {parent} {unknown}");
            let replaced = |(guess, right): (&str, &str)| {
                Some(format!("{} {right}", given.strip_suffix(guess)?.strip_suffix(' ')?))
            };
            let suggestion = GUESSED_COMMANDS.iter().copied().find_map(replaced)?;
            // Not every noun has every verb.
            command.find_subcommand(suggestion.trim_end_matches(" FILE").rsplit(' ').next()?)?;
            Some(Diagnostic::new(format!("unknown command `{given}`")).with_hint(format!("use `{suggestion}`")))
        }
        ErrorKind::UnknownArgument => {
            let unknown = error.get(ContextKind::InvalidArg)?.to_string();
            let name = unknown.strip_prefix("--")?.replace('-', "_");
            let noun = words.first()?.as_str();
            let has_count = command.get_arguments().any(|option| option.get_long() == Some("count"));
            let hint =
                if let Some((.., hint)) = GUESSED_OPTIONS.iter().find(|(of, guess, _)| *of == noun && *guess == name) {
                    (*hint).to_owned()
                } else if noun == "bridge" && crate::bridge::REMOTE_SETTINGS.contains(&&*name) {
                    format!("use `--remote-{}`", name.replace('_', "-"))
                } else if has_count && GUESSES_FOR_COUNT.contains(&&*name) {
                    "use `--count`".to_owned()
                } else if matches!(noun, "serve" | "config") {
                    format!("use `--set {}=VALUE`", config_key_for_option(&name)?)
                } else {
                    return None;
                };
            Some(Diagnostic::new(format!("unknown option `{unknown}`")).with_hint(hint))
        }
        _ => None,
    }
}

/// Returns the configuration key that has this name, with or without its table prefix.
fn config_key_for_option(name: &str) -> Option<String> {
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
    fn help_lists_each_command_under_heading_on_one_line() {
        let program = crate::program();
        program.clone().debug_assert();
        for command in program.get_subcommands().filter(|command| !command.is_hide_set()) {
            let name = command.get_name();
            assert!(CHAPTERS.iter().any(|(_, names)| names.contains(&name)), "{name} has no heading");
            assert!(command.get_about().unwrap().to_string().len() <= 85, "the first sentence of {name} is too long");
        }
    }

    #[test]
    fn commands_use_consistent_verbs_and_count_option() {
        for command in all_commands(&crate::program()) {
            let name = command.get_name();
            assert!(!["add", "info", "remove", "list", "delete", "edit", "groups"].contains(&name), "{name}");
            // In `pub` and `rr`, -n has the same meaning as in mosquitto's tools.
            let count =
                command.get_arguments().find(|arg| arg.get_short() == Some('n') && !["pub", "rr"].contains(&name));
            assert!(count.is_none_or(|count| count.get_long() == Some("count")), "{name}");
        }
    }

    #[test]
    fn ls_and_rm_accept_long_aliases_everywhere() {
        let program = crate::program();
        let mut checked = 0;
        for noun in all_commands(&program) {
            for (alias, verb) in [("list", "ls"), ("delete", "rm"), ("remove", "rm")] {
                if noun.find_subcommand(verb).is_some() {
                    assert_eq!(noun.find_subcommand(alias).map(Command::get_name), Some(verb), "{noun} {alias}");
                    checked += 1;
                }
            }
        }
        assert!(checked >= 30, "only {checked} aliases were checked");
        let matches = program.try_get_matches_from(["primer", "queue", "group", "remove", "jobs", "g"]).unwrap();
        let group = matches.subcommand_matches("queue").unwrap().subcommand_matches("group").unwrap();
        assert_eq!(group.subcommand_name(), Some("rm"));
    }

    fn suggestion(line: &str) -> Option<String> {
        let words = Vec::from_iter(line.split(' ').map(str::to_owned));
        let error = crate::program().no_binary_name(true).try_get_matches_from(&words).unwrap_err();
        advice(&words, &error)?.hint
    }

    #[test]
    fn suggestion_is_omitted_if_it_would_not_parse() {
        for line in ["add", "key info", "cluster edit", "queue ls --limit 5"] {
            assert_eq!(suggestion(line), None, "{line}");
        }
    }

    #[test]
    fn likely_guess_gets_suggestion() {
        for (line, intended) in [
            ("queue info jobs", "`primer queue show`"),
            ("log put t x", "`primer log append`"),
            ("log create t --ttl 7d", "`--max-age`"),
            ("bridge create b --client-id x", "`--remote-client-id`"),
            ("cluster ls", "`primer cluster status`"),
            ("device claim add", "`primer device claim create`"),
            ("log read t --max 5", "`--count`"),
            ("serve --sys-interval 1", "`--set sys.interval=VALUE`"),
        ] {
            assert_eq!(suggestion(line), Some(format!("use {intended}")), "{line}");
        }
    }
}
