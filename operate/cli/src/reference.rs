//! Generates the book's command and settings reference pages. Run `UPDATE=1 cargo test reference` to update them.

use std::{env, fmt::Write, fs, path::Path};

use clap::{Arg, Command};
use primer::{Definition, LogDefinition, frontend::definitions::DefinitionSettings};
use primer_config::schema::{ConfigSection, KeyDefault, listener_sections, sections};

const GENERATED: &str = "This page is generated from the source code (`UPDATE=1 cargo test reference`).";

/// Escapes a string for use in a table cell, leaving code spans intact.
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

fn write_options_table<'a>(page: &mut String, options: impl Iterator<Item = &'a Arg>) {
    let row = |option: &Arg| {
        let short = option.get_short().map(|letter| format!("-{letter}, ")).unwrap_or_default();
        format!("| `{short}{option}` | {} |\n", cell(&option.get_help().map(ToString::to_string).unwrap_or_default()))
    };
    let rows = String::from_iter(options.map(row));
    if !rows.is_empty() {
        write!(page, "\n| | |\n|---|---|\n{rows}").unwrap();
    }
}

fn write_command_section(page: &mut String, command: &Command, path: &str) {
    let level = if path.matches(' ').count() == 1 { "##" } else { "###" };
    let about = command.get_long_about().or(command.get_about()).unwrap().to_string();
    write!(page, "\n{level} {path}\n\n{}\n", cell(&about)).unwrap();
    write_options_table(page, command.get_arguments().filter(|option| !is_shared(option)));
    write_subcommand_sections(page, command, path);
}

fn write_subcommand_sections(page: &mut String, command: &Command, path: &str) {
    for subcommand in command.get_subcommands().filter(|sub| !sub.is_hide_set() && sub.get_name() != "help") {
        write_command_section(page, subcommand, &format!("{path} {}", subcommand.get_name()));
    }
}

fn commands() -> String {
    let mut program = crate::program();
    program.build();
    let mut page = format!(
        "# Commands\n\n{GENERATED} [The command line](../guides/command-line.md) explains the conventions.\n\n\
         All commands that connect to a running broker accept these options:\n"
    );
    write_options_table(&mut page, program.find_subcommand("status").unwrap().get_arguments());
    write_subcommand_sections(&mut page, &program, "primer");
    page
}

fn write_keys_table(page: &mut String, section: &ConfigSection) {
    write!(page, "\n{}\n\n| Key | Default | Description |\n|---|---|---|\n", section.doc).unwrap();
    for key in &section.keys {
        let default = match &key.default {
            KeyDefault::Value(value) => format!("`{value}`"),
            KeyDefault::Nothing { means, .. } => cell(means),
        };
        let restart = if key.is_live { "" } else { " Requires a restart." };
        let meaning = cell(&format!("{} Must be {}.{restart}", key.doc, key.allowed));
        writeln!(page, "| `{}` | {default} | {meaning} |", key.name).unwrap();
    }
}

fn write_settings_table<D: DefinitionSettings>(page: &mut String, noun: &str) {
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
        write_keys_table(&mut page, section);
    }
    page.push_str("\n## `[listeners.KIND.NAME]`\n\nKIND is `tcp`, `ssl`, `ws`, `wss` or `unix`.\n");
    for section in listener_sections() {
        write_keys_table(&mut page, &section);
    }
    write_settings_table::<Definition>(&mut page, "queue");
    write_settings_table::<LogDefinition>(&mut page, "log");
    page
}

#[test]
fn book_reference_pages_are_up_to_date() {
    for (name, page) in [("commands.md", commands()), ("settings.md", settings())] {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference").join(name);
        if env::var_os("UPDATE").is_some() {
            fs::write(&path, &page).unwrap();
        }
        assert!(fs::read_to_string(&path).is_ok_and(|there| there == page), "{name} is out of date. {GENERATED}");
    }
}
