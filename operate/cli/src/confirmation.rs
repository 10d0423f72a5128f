//! Confirmation prompts for commands that destroy data.

use std::io::{IsTerminal, stderr, stdin};

use anyhow::ensure;
use clap::Args;

/// Options of a command that destroys data, with `--yes` added.
#[derive(Debug, Args)]
pub(crate) struct DestructiveArgs<T: Args> {
    /// Skip the confirmation prompt. There is no prompt when not running in a terminal.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    pub(crate) options: T,
}

impl<T: Args> DestructiveArgs<T> {
    /// Returns the options once a person at a terminal has answered the question with yes.
    pub(crate) fn confirm(self, question: impl FnOnce(&T) -> String) -> anyhow::Result<T> {
        if !self.yes && is_interactive() {
            ask(&question(&self.options))?;
        }
        Ok(self.options)
    }
}

pub(crate) fn is_interactive() -> bool {
    stdin().is_terminal() && stderr().is_terminal()
}

/// Asks a question at the terminal, and fails unless the answer is yes.
pub(crate) fn ask(question: &str) -> anyhow::Result<()> {
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    stdin().read_line(&mut answer)?;
    ensure!(matches!(&*answer.trim().to_lowercase(), "y" | "yes"), "aborted; nothing was changed");
    Ok(())
}
