//! `primer context`: saved broker addresses and credentials. Commands use the current context unless they specify a
//! broker.

use std::{
    collections::BTreeMap,
    env, fs,
    io::ErrorKind,
    iter,
    os::unix::fs::DirBuilderExt,
    path::{self, PathBuf},
};

use anyhow::{Context as _, bail, ensure};
use clap::{ArgAction, Args, Subcommand};
use primer_diagnostic::Diagnostic;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    atomic_write,
    control::{ConnectionArgs, write},
    report,
    table::{Align::Left, TextTable, plain},
};

/// Commands of `primer context`.
#[derive(Debug, Subcommand)]
pub(crate) enum ContextCommand {
    /// List contexts.
    Ls(JsonOutputArgs),
    /// Show a context, with its password hidden.
    Show {
        /// Context name [default: the current context].
        name: Option<String>,
        #[command(flatten)]
        output: JsonOutputArgs,
    },
    /// Save a broker address and credentials. The first context you create becomes the current context.
    Create(DefineContextArgs),
    /// Update a context. Options that you omit are left unchanged.
    Update(DefineContextArgs),
    /// Delete a context.
    Rm(ContextNameArgs),
    /// Set the current context.
    Use(ContextNameArgs),
    /// Clear the current context, so that commands connect to the local broker.
    Unset(JsonOutputArgs),
}

#[derive(Debug, Args)]
pub(crate) struct JsonOutputArgs {
    /// Print JSON instead of text.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ContextNameArgs {
    /// Context name.
    name: String,
    #[command(flatten)]
    output: JsonOutputArgs,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct DefineContextArgs {
    #[command(flatten)]
    named: ContextNameArgs,
    #[command(flatten)]
    connection: ConnectionArgs,
    /// Print help.
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
}

/// Content of the file `primer/contexts.toml` in the user's directory of configurations.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Contexts {
    current: Option<String>,
    contexts: BTreeMap<String, ConnectionArgs>,
}

impl Contexts {
    /// Reads the file. A missing file has no contexts.
    pub(crate) fn load() -> anyhow::Result<Self> {
        let Some(path) = path() else { return Ok(Self::default()) };
        // A service user may be running with another user's HOME.
        let is_absent =
            |kind| matches!(kind, ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::PermissionDenied);
        let text = match fs::read_to_string(&path) {
            Err(error) if is_absent(error.kind()) => return Ok(Self::default()),
            read => read.with_context(|| format!("failed to read {}", path.display()))?,
        };
        // The full error would quote the line, which may contain a password.
        toml::from_str(&text).map_err(|error| {
            Diagnostic::new(format!("failed to parse {}: {}", path.display(), error.message()))
                .with_hint("fix or delete the file")
                .into()
        })
    }

    /// Adds a context, makes it the current one, and writes the file. Returns its name, which has a number if `base`
    /// is taken: that context may have the only copy of a password.
    pub(crate) fn add_as_current(mut self, base: &str, connection: ConnectionArgs) -> anyhow::Result<String> {
        let mut names = iter::once(base.to_owned()).chain((2..).map(|number| format!("{base}-{number}")));
        let name = names.find(|name| !self.contexts.contains_key(name)).unwrap_or_default();
        self.contexts.insert(name.clone(), connection);
        self.current = Some(name.clone());
        self.save()?;
        Ok(name)
    }

    /// Returns the name of the current context.
    pub(crate) fn current(&self) -> Option<&str> {
        self.current.as_deref()
    }

    pub(crate) fn get(&self, name: &str) -> anyhow::Result<&ConnectionArgs> {
        self.contexts.get(name).with_context(|| {
            Diagnostic::new(format!("context {name:?} not found")).with_hint("run `primer context ls` to list contexts")
        })
    }

    fn save(&self) -> anyhow::Result<()> {
        let path = path().context("cannot save contexts: neither HOME nor XDG_CONFIG_HOME is set")?;
        let cannot = || format!("failed to write {}", path.display());
        fs::DirBuilder::new().recursive(true).mode(0o700).create(path.with_file_name("")).with_context(cannot)?;
        atomic_write::replace_private(&path, toml::to_string(self)?.as_bytes()).with_context(cannot)
    }

    /// Returns the options of a context that are set, with a hidden password.
    fn described(&self, name: &str) -> anyhow::Result<Value> {
        let mut connection = self.get(name)?.clone();
        connection.password = connection.password.map(|_| "***".to_owned());
        let mut options = serde_json::to_value(toml::Value::try_from(connection)?)?;
        options["name"] = name.into();
        options["is_current"] = (self.current() == Some(name)).into();
        Ok(options)
    }

    fn table(&self) -> String {
        if self.contexts.is_empty() {
            return "no contexts found; create one with `primer context create NAME -h HOST -u USER -P PASSWORD`\n"
                .to_owned();
        }
        let mut table = TextTable::new(&[("CURRENT", Left), ("NAME", Left), ("BROKER", Left), ("USER", Left)]);
        for (name, connection) in &self.contexts {
            let mark = if self.current() == Some(name) { "*" } else { "" };
            let user = connection.username.as_deref().unwrap_or("-");
            table.row([mark, name, &connection.server().place(), user].map(plain).to_vec());
        }
        table.print(None)
    }
}

/// Names the context in a connection error. The user may have forgotten that a context is in use.
pub(crate) fn add_context_to_error(context: &str, error: anyhow::Error) -> anyhow::Error {
    const UNSET: &str = "to stop using this context, run `primer context unset`";
    let hint = report::diagnose(&error).hint.map_or_else(|| UNSET.to_owned(), |hint| format!("{hint}; {UNSET}"));
    error.context(Diagnostic::new(format!("failed to connect using context {context:?}")).with_hint(hint))
}

fn path() -> Option<PathBuf> {
    let named = env::var_os("XDG_CONFIG_HOME").filter(|path| !path.is_empty()).map(PathBuf::from);
    Some(named.or_else(|| Some(PathBuf::from(env::var_os("HOME")?).join(".config")))?.join("primer/contexts.toml"))
}

impl JsonOutputArgs {
    fn print(&self, data: &Value, text: &str) -> anyhow::Result<()> {
        write(if self.json { format!("{data}\n") } else { text.to_owned() }.as_bytes())
    }
}

pub(crate) fn run(command: ContextCommand) -> anyhow::Result<()> {
    let mut all = Contexts::load()?;
    let (output, done) = match command {
        ContextCommand::Ls(output) => {
            let described = all.contexts.keys().map(|name| all.described(name)).collect::<anyhow::Result<Vec<_>>>()?;
            return output.print(&json!({ "contexts": described }), &all.table());
        }
        ContextCommand::Show { name, output } => {
            let Some(name) = name.as_deref().or(all.current()) else { bail!("no current context is set") };
            let described = all.described(name)?;
            return output.print(&described, &toml::to_string(&described)?);
        }
        ContextCommand::Create(DefineContextArgs { named: ContextNameArgs { name, output }, connection, .. }) => {
            ensure!(
                !all.contexts.contains_key(&name),
                Diagnostic::new(format!("context {name:?} already exists"))
                    .with_hint(format!("use `primer context update {name}` to change it"))
            );
            if all.contexts.is_empty() {
                all.current = Some(name.clone());
            }
            all.contexts.insert(name.clone(), with_absolute_paths(connection)?.marked_if_local());
            (output, format!("created context {name:?}"))
        }
        ContextCommand::Update(DefineContextArgs { named: ContextNameArgs { name, output }, connection, .. }) => {
            let changed = with_absolute_paths(connection)?.or(all.get(&name)?);
            all.contexts.insert(name.clone(), changed);
            (output, format!("updated context {name:?}"))
        }
        ContextCommand::Rm(ContextNameArgs { name, output }) => {
            all.get(&name)?;
            all.contexts.remove(&name);
            all.current.take_if(|current| *current == name);
            (output, format!("deleted context {name:?}"))
        }
        ContextCommand::Use(ContextNameArgs { name, output }) => {
            let place = all.get(&name)?.server().place();
            all.current = Some(name);
            (output, format!("commands now connect to {place}"))
        }
        ContextCommand::Unset(output) => {
            all.current = None;
            (output, "commands now connect to the local broker".to_owned())
        }
    };
    all.save()?;
    output.print(&json!({ "current": all.current }), &format!("{done}\n"))
}

/// A context is used in any working directory.
fn with_absolute_paths(mut connection: ConnectionArgs) -> anyhow::Result<ConnectionArgs> {
    for file in connection.paths_mut() {
        *file = path::absolute(&file)?;
    }
    Ok(connection)
}
