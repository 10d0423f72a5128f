//! `primer export`, `primer diff` and `primer apply`: a site's definitions as a TOML file.

pub(crate) mod plan;
mod service;

use std::{
    collections::BTreeSet,
    fmt::Write,
    fs::DirBuilder,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context, bail};
use clap::Args;
use primer::frontend::definitions::{DefinitionKey, DefinitionKind};
use primer_broker::commands::{
    access::GetAccess,
    site::{self, ChangeAction, DefinitionChange, DefinitionDiff, ExportedDefinition, FieldChange, GetVariables},
};
use primer_config::site::{SiteFile, escape, format_value, to_toml};
use primer_diagnostic::Diagnostic;

pub(crate) use self::service::SiteService;
use crate::{
    atomic_write, confirmation,
    control::{self, ControlConnection, TargetArgs},
    machine::{self, ThisMachine},
    report,
    units::count_of,
};

/// Options of `primer export`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct ExportArgs {
    /// Write the secrets of bridges to files in this directory, and refer to those files instead of environment
    /// variables. Save the output in the current directory, because the paths are relative to it.
    #[arg(long, value_name = "DIR")]
    secrets: Option<PathBuf>,
    #[command(flatten)]
    target: TargetArgs,
}

/// Options of `primer diff`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct DiffArgs {
    /// TOML file with definitions, in the format that `primer export` prints.
    file: PathBuf,
    /// Delete definitions that are not in the file. Those in a node's own configuration are kept.
    #[arg(long)]
    prune: bool,
    #[command(flatten)]
    target: TargetArgs,
}

/// Options of `primer apply`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct ApplyArgs {
    /// Do not ask before discarding messages. Required when not running in a terminal.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    options: DiffArgs,
}

pub(crate) fn export(ExportArgs { secrets, target }: &ExportArgs) -> anyhow::Result<()> {
    let mut control = ControlConnection::open(target)?;
    let exported = control.call(&site::Export { secrets: secrets.is_some() })?;
    // A user who is allowed to export is not necessarily allowed to use the access commands.
    if let Ok(access) = control.call(&GetAccess {}) {
        for file in BTreeSet::from_iter(access.users_file.iter().chain(&access.rules_file)) {
            let warning = Diagnostic::new(format!("the export does not include the contents of {file}"));
            report::warning(warning.with_hint("run `primer acl import` first"));
        }
        control.end()?;
    }
    let mut names = BTreeSet::new();
    let mut definitions = Vec::new();
    for ExportedDefinition { key, value, secrets: masked } in exported.definitions {
        let mut value = escape(&key, &value);
        for (pointer, secret) in masked {
            let name = secret_name(&key, &pointer, &mut names);
            let reference = match secrets.as_ref().zip(secret) {
                Some((directory, secret)) => format!("file:{}", write_secret(directory, &name, &secret)?.display()),
                None => name,
            };
            value.pointer_mut(&pointer).into_iter().for_each(|masked| *masked = format!("${{{reference}}}").into());
        }
        definitions.push((key, value));
    }
    if secrets.is_none() && !names.is_empty() {
        let names = Vec::from_iter(names).join(", ");
        let warning = Diagnostic::new(format!("secrets were replaced with environment variables: {names}"));
        report::warning(warning.with_hint("set them before applying the file, or export with `--secrets DIR`"));
    }
    let json = serde_json::Map::from_iter(definitions.iter().map(|(key, value)| (key.to_string(), value.clone())));
    control::print(target, &json, |_| {
        format!("# Site definitions. Use `primer diff FILE` and `primer apply FILE`.\n{}", to_toml(&definitions))
    })
}

/// Returns an unused variable name for a secret, such as `BRIDGES_CLOUD_PASSWORD`.
fn secret_name(key: &DefinitionKey, pointer: &str, used: &mut BTreeSet<String>) -> String {
    let words = format!("{}/{}{pointer}", key.kind.table(), key.name);
    let mut name = words.to_ascii_uppercase().replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    while !used.insert(name.clone()) {
        name.push('_');
    }
    name
}

fn write_secret(directory: &Path, name: &str, secret: &str) -> anyhow::Result<PathBuf> {
    let path = directory.join(name.to_ascii_lowercase());
    let created = DirBuilder::new().recursive(true).mode(0o700).create(directory);
    let written = created.and_then(|()| atomic_write::place(&path, secret.as_bytes(), 0o600, None));
    written.with_context(|| format!("failed to write {}", path.display()))?;
    Ok(path)
}

/// Exits with status 3 if there are differences.
pub(crate) fn diff(options: &DiffArgs) -> anyhow::Result<ExitCode> {
    let mut control = ControlConnection::open(&options.target)?;
    let file = options.load(&mut control)?;
    if let Some((key, origin)) = file.node_settings.first() {
        report::warning(format!("{origin}: ignoring {key} and any other node settings; only definitions are compared"));
    }
    let changes = control.call(&site::DiffDefinitions(options.request(&file)))?;
    control.end()?;
    options.print(&changes, ["to create", "to update", "to delete"])?;
    Ok(control::exit_code(!changes.changes.is_empty()))
}

pub(crate) fn apply(ApplyArgs { yes, options }: &ApplyArgs) -> anyhow::Result<()> {
    let mut control = ControlConnection::open(&options.target)?;
    let file = options.load(&mut control)?;
    if let Some((key, origin)) = file.node_settings.first() {
        bail!(
            Diagnostic::new(format!("{origin}: cannot apply {key} because it is a node setting, not a definition"))
                .with_hint("put node settings in the node's own configuration file, and run `primer reload`")
        );
    }
    let mut request = options.request(&file);
    if *yes || confirmation::is_interactive() {
        let mut changes = control.call(&site::DiffDefinitions(request.clone()))?.changes;
        // `--yes` confirms every change, because a backlog can exceed its new limit between the two requests.
        changes.retain(|change| *yes || change.discards.is_some());
        if !yes && !changes.is_empty() {
            control.end()?; // the answer may take longer than the keep alive
            let list: String = changes.iter().map(describe).collect();
            confirmation::ask(&format!("{}Discard this data?", primer_diagnostic::escape::multiline(list.as_bytes())))?;
            control = ControlConnection::open(&options.target)?;
        }
        request.discard = changes.into_iter().map(|change| change.key).collect();
    }
    let changes = control.call(&request)?;
    // The file may have changed this client's own password, which closes the connection.
    let _ = control.end();
    options.print(&changes, ["created", "updated", "deleted"])
}

impl DiffArgs {
    /// Reads the file, with this process's environment and the broker's built-in variables.
    fn load(&self, control: &mut ControlConnection) -> anyhow::Result<SiteFile> {
        let mut variables = machine::environment()?;
        variables.extend(control.call(&GetVariables {})?);
        let file =
            primer_config::site::load(&self.file, &variables, &ThisMachine).map_err(report::config_errors_to_anyhow)?;
        file.warnings.iter().for_each(|warning| report::warning(Diagnostic::from(warning)));
        Ok(file)
    }

    fn request(&self, file: &SiteFile) -> site::ApplyDefinitions {
        site::ApplyDefinitions {
            file: self.file.display().to_string(),
            definitions: plan::inputs(&file.definitions),
            prune: self.prune,
            discard: Vec::new(),
        }
    }

    fn print(&self, changes: &DefinitionDiff, verbs: [&str; 3]) -> anyhow::Result<()> {
        control::print(&self.target, changes, |DefinitionDiff { changes, unlisted, warnings, missing }| {
            for warning in warnings {
                report::warning(warning.clone());
            }
            if !missing.is_empty() {
                let warning = Diagnostic::new(format!("changes not confirmed by {}", missing.join(", ")));
                report::warning(warning.with_hint("a node applies them once it is reachable"));
            }
            let count = |(action, verb)| format!("{} {verb}", changes.iter().filter(|it| it.action == action).count());
            let counts =
                [ChangeAction::Create, ChangeAction::Update, ChangeAction::Delete].into_iter().zip(verbs).map(count);
            let mut text = match changes.is_empty() {
                true => "No changes.\n".to_owned(),
                false => format!(
                    "{}\n{}.\n",
                    String::from_iter(changes.iter().map(describe)),
                    Vec::from_iter(counts).join(", ")
                ),
            };
            if !unlisted.is_empty() {
                let kept = count_of(unlisted.len(), "definition");
                let _ = writeln!(text, "Not in the file: {kept}. To list them, use `primer diff --prune`.");
            }
            text
        })
    }
}

fn describe(DefinitionChange { key, action, fields, discards }: &DefinitionChange) -> String {
    let sign = match action {
        ChangeAction::Create => '+',
        ChangeAction::Update => '~',
        ChangeAction::Delete => '-',
    };
    let discards = discards.as_ref().map(|data| format!(" (discards {data})")).unwrap_or_default();
    let mut text = format!("{sign} {key}{discards}\n");
    for FieldChange { name, before, after } in fields {
        let [old, new] = [before, after].map(|it| format_value(name, it).unwrap_or_else(|| "(default)".to_owned()));
        let _ = match action {
            _ if key.kind == DefinitionKind::Rule => {
                write!(text, "{}", changed_lines(control::text(before), control::text(after)))
            }
            ChangeAction::Create => writeln!(text, "    {name} = {new}"),
            _ if old == new => writeln!(text, "    {name}: (secret changed)"),
            _ => writeln!(text, "    {name}: {old} -> {new}"),
        };
    }
    text
}

/// Shows everything from the first to the last line that differs between two scripts.
fn changed_lines(before: &str, after: &str) -> String {
    let [before, after] = [before, after].map(|text| Vec::from_iter(text.lines()));
    let head = before.iter().zip(&after).take_while(|(a, b)| a == b).count();
    let tail = before[head..].iter().rev().zip(after[head..].iter().rev()).take_while(|(a, b)| a == b).count();
    let mut text = String::new();
    for (sign, lines) in [('-', before), ('+', after)] {
        for line in &lines[head..lines.len() - tail] {
            let _ = writeln!(text, "    {sign} {line}");
        }
    }
    text
}
