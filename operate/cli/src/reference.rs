//! Generator of the book's references of commands and of settings. `UPDATE=1 cargo test reference` writes them.

use std::{env, fmt::Write, fs, path::Path};

use clap::{Arg, Command};
use primer::{Definition, LogDefinition, internal::frontend::Settings};
use primer_config::schema::{Default, Section, listener_sections, sections};

const GENERATED: &str = "This page is generated from the source code (`UPDATE=1 cargo test reference`).";

/// Escapes a text for a cell of a table, outside of its spans of code.
fn cell(text: &str) -> String {
    let escaped = |(index, part): (usize, &str)| match index % 2 {
        0 => part.replace('<', "&lt;").replace('[', "\\[").replace('*', "\\*"),
        _ => part.to_owned(),
    };
    Vec::from_iter(text.replace('\n', " ").replace('|', "\\|").split('`').enumerate().map(escaped)).join("`")
}

fn is_shared(option: &Arg) -> bool {
    option.get_help_heading() == Some("Broker") || ["help", "json"].contains(&option.get_id().as_str())
}

fn put_options<'a>(page: &mut String, options: impl Iterator<Item = &'a Arg>) {
    let row = |option: &Arg| {
        let short = option.get_short().map(|letter| format!("-{letter}, ")).unwrap_or_default();
        format!("| `{short}{option}` | {} |\n", cell(&option.get_help().map(ToString::to_string).unwrap_or_default()))
    };
    let rows = String::from_iter(options.map(row));
    if !rows.is_empty() {
        write!(page, "\n| | |\n|---|---|\n{rows}").unwrap();
    }
}

fn put_command(page: &mut String, command: &Command, path: &str) {
    let level = if path.matches(' ').count() == 1 { "##" } else { "###" };
    let about = command.get_long_about().or(command.get_about()).unwrap().to_string();
    write!(page, "\n{level} {path}\n\n{}\n", cell(&about)).unwrap();
    put_options(page, command.get_arguments().filter(|option| !is_shared(option)));
    put_subcommands(page, command, path);
}

fn put_subcommands(page: &mut String, command: &Command, path: &str) {
    for one in command.get_subcommands().filter(|one| !one.is_hide_set() && one.get_name() != "help") {
        put_command(page, one, &format!("{path} {}", one.get_name()));
    }
}

fn commands() -> String {
    let mut program = crate::program();
    program.build();
    let mut page = format!(
        "# Commands\n\n{GENERATED} [The command line](../guides/command-line.md) explains the conventions.\n\n\
         All commands that connect to a running broker accept these options:\n"
    );
    put_options(&mut page, program.find_subcommand("status").unwrap().get_arguments());
    put_subcommands(&mut page, &program, "primer");
    page
}

fn put_keys(page: &mut String, section: &Section) {
    write!(page, "\n{}\n\n| Key | Default | Description |\n|---|---|---|\n", section.doc).unwrap();
    for key in &section.keys {
        let default = match &key.default {
            Default::Value(value) => format!("`{value}`"),
            Default::Nothing { means, .. } => cell(means),
        };
        let restart = if key.is_live { "" } else { " Requires a restart." };
        let meaning = cell(&format!("{} Must be {}.{restart}", key.doc, key.allowed));
        writeln!(page, "| `{}` | {default} | {meaning} |", key.name).unwrap();
    }
}

fn put_settings<D: Settings>(page: &mut String, noun: &str) {
    let about = format!(
        "`primer {noun} create` has an option for each setting, and the REST API accepts the same names and values."
    );
    write!(page, "\n## `[{noun}s.NAME]`\n\n{about}\n\n| Key | Default | Description |\n|---|---|---|\n").unwrap();
    let defaults = crate::settings::rows(&D::default());
    for setting in D::describe() {
        let default = defaults.iter().find(|(name, _)| *name == setting.name).map(|(_, value)| format!("`{value}`"));
        writeln!(page, "| `{}` | {} | {} |", setting.name, default.unwrap_or_default(), cell(&setting.help)).unwrap();
    }
}

fn settings() -> String {
    let mut page = format!("# Settings\n\n{GENERATED} Bridges have a [separate reference](bridges.md).\n");
    for section in sections() {
        writeln!(page, "\n## `[{}]`", section.name).unwrap();
        put_keys(&mut page, section);
    }
    page.push_str("\n## `[listeners.KIND.NAME]`\n\nKIND is `tcp`, `ssl`, `ws`, `wss` or `unix`.\n");
    for section in listener_sections() {
        put_keys(&mut page, &section);
    }
    put_settings::<Definition>(&mut page, "queue");
    put_settings::<LogDefinition>(&mut page, "log");
    page
}

#[test]
fn the_references_in_the_book_are_those_of_the_program() {
    for (name, page) in [("commands.md", commands()), ("settings.md", settings())] {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference").join(name);
        if env::var_os("UPDATE").is_some() {
            fs::write(&path, &page).unwrap();
        }
        assert!(fs::read_to_string(&path).is_ok_and(|there| there == page), "{name} is out of date. {GENERATED}");
    }
}
