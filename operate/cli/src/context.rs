//! `primer context`: saved addresses and logins of brokers. Commands use the current one unless they name a broker.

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
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    atomic_write,
    control::{Connection, write},
    table::{Align::Left, Table, plain},
};

/// Commands of `primer context`.
#[derive(Debug, Subcommand)]
pub(crate) enum ContextCommand {
    /// List the contexts.
    Ls(Output),
    /// Show a context without its password.
    Show {
        /// Name of the context [default: the current one].
        name: Option<String>,
        #[command(flatten)]
        output: Output,
    },
    /// Save an address and a login. The first context becomes the current one.
    Create(Define),
    /// Change the given options of a context.
    Update(Define),
    /// Delete a context.
    Rm(Named),
    /// Make a context the current one.
    Use(Named),
    /// Make no context the current one, so that commands go to the broker at this machine.
    Unset(Output),
}

#[derive(Debug, Args)]
pub(crate) struct Output {
    /// Print one JSON value instead of text.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Named {
    /// Name of the context.
    name: String,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Define {
    #[command(flatten)]
    named: Named,
    #[command(flatten)]
    connection: Connection,
    /// Print help.
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
}

/// Content of the file `primer/contexts.toml` in the user's directory of configurations.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Contexts {
    current: Option<String>,
    contexts: BTreeMap<String, Connection>,
}

impl Contexts {
    /// Reads the file. A missing file has no contexts.
    pub(crate) fn load() -> anyhow::Result<Self> {
        let Some(path) = path() else { return Ok(Self::default()) };
        // A service user may have the HOME of another user.
        let is_absent =
            |kind| matches!(kind, ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::PermissionDenied);
        let text = match fs::read_to_string(&path) {
            Err(error) if is_absent(error.kind()) => return Ok(Self::default()),
            read => read.with_context(|| format!("cannot read {}", path.display()))?,
        };
        // The error as a whole would show the line, which may have a password.
        toml::from_str(&text)
            .map_err(|error| anyhow::anyhow!("{}: {}; mend or delete it", path.display(), error.message()))
    }

    /// Adds a context, makes it the current one, and writes the file. Returns its name, which has a number if `base`
    /// is taken: that context may have the only copy of a password.
    pub(crate) fn add_as_current(mut self, base: &str, connection: Connection) -> anyhow::Result<String> {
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

    pub(crate) fn get(&self, name: &str) -> anyhow::Result<&Connection> {
        self.contexts.get(name).with_context(|| format!("there is no context {name:?}: see `primer context ls`"))
    }

    fn save(&self) -> anyhow::Result<()> {
        let path = path().context("contexts need the variable HOME or XDG_CONFIG_HOME")?;
        let cannot = || format!("cannot write {}", path.display());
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
            return "no contexts yet: run `primer context create NAME -h HOST -u USER -P PASSWORD`\n".to_owned();
        }
        let mut table = Table::new(&[("CURRENT", Left), ("NAME", Left), ("BROKER", Left), ("USER", Left)]);
        for (name, connection) in &self.contexts {
            let mark = if self.current() == Some(name) { "*" } else { "" };
            let user = connection.username.as_deref().unwrap_or("-");
            table.row([mark, name, &connection.server().place(), user].map(plain).to_vec());
        }
        table.print(None)
    }
}

/// Returns the beginning of an error about a connection. The user may have forgotten that a context is in use.
pub(crate) fn blame(context: &str) -> String {
    format!("cannot connect with the context {context:?} (`primer context unset` stops using it)")
}

fn path() -> Option<PathBuf> {
    let named = env::var_os("XDG_CONFIG_HOME").filter(|path| !path.is_empty()).map(PathBuf::from);
    Some(named.or_else(|| Some(PathBuf::from(env::var_os("HOME")?).join(".config")))?.join("primer/contexts.toml"))
}

impl Output {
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
            let Some(name) = name.as_deref().or(all.current()) else { bail!("no context is the current one") };
            let described = all.described(name)?;
            return output.print(&described, &toml::to_string(&described)?);
        }
        ContextCommand::Create(Define { named: Named { name, output }, connection, .. }) => {
            ensure!(
                !all.contexts.contains_key(&name),
                "the context {name:?} exists: `primer context update` changes it"
            );
            if all.contexts.is_empty() {
                all.current = Some(name.clone());
            }
            all.contexts.insert(name.clone(), with_absolute_paths(connection)?.marked_if_local());
            (output, format!("the context {name:?} is saved"))
        }
        ContextCommand::Update(Define { named: Named { name, output }, connection, .. }) => {
            let changed = with_absolute_paths(connection)?.or(all.get(&name)?);
            all.contexts.insert(name.clone(), changed);
            (output, format!("the context {name:?} is changed"))
        }
        ContextCommand::Rm(Named { name, output }) => {
            all.get(&name)?;
            all.contexts.remove(&name);
            all.current.take_if(|current| *current == name);
            (output, format!("the context {name:?} is gone"))
        }
        ContextCommand::Use(Named { name, output }) => {
            let place = all.get(&name)?.server().place();
            all.current = Some(name);
            (output, format!("commands go to {place}"))
        }
        ContextCommand::Unset(output) => {
            all.current = None;
            (output, "commands go to the broker at this machine".to_owned())
        }
    };
    all.save()?;
    output.print(&json!({ "current": all.current }), &format!("{done}\n"))
}

/// A context is used in any working directory.
fn with_absolute_paths(mut connection: Connection) -> anyhow::Result<Connection> {
    for file in connection.paths_mut() {
        *file = path::absolute(&file)?;
    }
    Ok(connection)
}
