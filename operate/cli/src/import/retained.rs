//! `primer import --from URL`: copies the retained messages of a running broker into a data directory or a dump.

use std::{
    ffi::OsString,
    fs::File,
    io::{self, BufWriter, Seek, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context, bail};
use clap::Args;
use primer_broker::journal;
use primer_client::Copied;
use primer_dump::{Restore, RetainedDump};

use crate::data::{budget_bytes, leave_to_owner};

/// Exit code if some messages were not copied.
const INCOMPLETE: u8 = 2;

/// Maximum number of missing topics to list. Further topics are only counted.
const NAMED_MAX: usize = 20;

/// Source and target of retained messages.
#[derive(Debug, Args)]
pub(super) struct Source {
    /// Copy the retained messages of the broker at this URL into a data directory (--data) or a dump (-o), which
    /// `primer restore` reads. Schemes: mqtt://HOST[:PORT], mqtts:// (TLS), ws:// and wss:// (WebSocket). A topic
    /// filter may follow, as in mqtt://HOST/plant/#.
    #[arg(long, value_name = "URL", conflicts_with_all = ["file", "install"], help_heading = "Retained messages")]
    from: Option<String>,
    /// Data directory for the messages; its broker must be stopped. Retained messages on the same topics are replaced.
    #[arg(long, value_name = "DIR", requires = "from", conflicts_with = "output", help_heading = "Retained messages")]
    data: Option<PathBuf>,
    /// User name; the user needs read access to all topics to be copied.
    #[arg(short, long, value_name = "NAME", requires = "from", help_heading = "Retained messages")]
    username: Option<OsString>,
    /// Password.
    #[arg(short = 'P', long, requires = "username", help_heading = "Retained messages")]
    password: Option<OsString>,
    /// CA certificates to trust (PEM) [default: those of the system].
    #[arg(long, value_name = "FILE", requires = "from", help_heading = "Retained messages")]
    cafile: Option<OsString>,
    /// Client certificate (PEM).
    #[arg(long, value_name = "FILE", requires = "key", help_heading = "Retained messages")]
    cert: Option<OsString>,
    /// Private key of the client certificate (PEM).
    #[arg(long, value_name = "FILE", requires = "cert", help_heading = "Retained messages")]
    key: Option<OsString>,
    /// Do not verify the host name in the broker's certificate.
    #[arg(long, requires = "from", help_heading = "Retained messages")]
    insecure: bool,
}

impl Source {
    /// Returns the options in the form of `primer sub`.
    fn words(&self, url: &str) -> Vec<OsString> {
        let has_filter =
            url.split_once("://").is_some_and(|(_, rest)| rest.split_once('/').is_some_and(|it| !it.1.is_empty()));
        let url = if has_filter { url.to_owned() } else { format!("{}/#", url.trim_end_matches('/')) };
        let mut words: Vec<OsString> = vec!["-L".into(), url.into()];
        let options = [
            ("-u", &self.username),
            ("-P", &self.password),
            ("--cafile", &self.cafile),
            ("--cert", &self.cert),
            ("--key", &self.key),
        ];
        for (flag, value) in options {
            words.extend(value.iter().flat_map(|value| [flag.into(), value.clone()]));
        }
        words.extend(self.insecure.then(|| "--insecure".into()));
        words
    }
}

pub(super) fn run(source: &Source, output: Option<&Path>) -> anyhow::Result<ExitCode> {
    let Some(url) = &source.from else { bail!("no broker given: use --from mqtt://HOST") };
    if source.data.is_none() && output.is_none() {
        bail!("no target given: use --data DIR for a data directory, or -o FILE for a dump");
    }
    let mut file = match output {
        Some(path) => {
            let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(path);
            file.with_context(|| format!("cannot create {}", path.display()))?
        }
        None => nameless().context("cannot create a temporary file")?,
    };
    let copied = copy(source, url, &mut file);
    if let (Err(_), Some(path)) = (&copied, output) {
        // The file is of no use any more, and a leftover does no harm.
        let _ = std::fs::remove_file(path);
    }
    let copied = copied?;
    if let Some(directory) = &source.data {
        file.rewind().context("cannot read the copy")?;
        let store = journal::Options { budget_bytes: budget_bytes(directory), ..journal::Options::default() };
        let what = Restore { directory: directory.clone(), store, merge: true, holds: false, redact: |_, _, _| None };
        let restored = primer_dump::restore(what, primer_dump::Source::Stream(Box::new(file)), &mut |_| {});
        leave_to_owner(directory);
        restored.with_context(|| format!("no messages were copied into {}", directory.display()))?;
    }
    Ok(tell(&copied))
}

fn copy(source: &Source, url: &str, file: &mut File) -> anyhow::Result<Copied> {
    let mut out = BufWriter::new(file);
    let mut unseen = |_: &primer_dump::Progress| {};
    let mut dump = RetainedDump::begin(env!("CARGO_PKG_VERSION"), &mut out, &mut unseen);
    let copied = primer_client::retained(&source.words(url), &mut |message| {
        dump.add(&message.topic, &message.payload, message.qos, message.properties.as_properties());
        Ok(())
    })?;
    dump.end()?;
    out.flush().context("cannot write the copy")?;
    Ok(copied)
}

/// Prints the number of copied messages, and the missing topics.
fn tell(copied: &Copied) -> ExitCode {
    let Copied { messages, missing, counted } = copied;
    println!("{messages} retained messages copied");
    for (topic, why) in missing.iter().take(NAMED_MAX) {
        eprintln!("not copied: {topic}: {why}");
    }
    if missing.len() > NAMED_MAX {
        eprintln!("and {} others", missing.len() - NAMED_MAX);
    }
    let found = messages + missing.len() as u64;
    let unseen = counted.filter(|counted| *counted > found);
    if let Some(counted) = unseen {
        eprintln!(
            "The broker reports {counted} retained messages, but sent only {found}: this user may not read the others \
             (for mosquitto, add `topic read #` to the ACL file)"
        );
    }
    if missing.is_empty() && unseen.is_none() { ExitCode::SUCCESS } else { ExitCode::from(INCOMPLETE) }
}

/// Creates a file without a name, which is gone when the process ends for any reason.
fn nameless() -> io::Result<File> {
    let path = std::env::temp_dir().join(format!("primer-import-{}", std::process::id()));
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    std::fs::remove_file(path)?;
    Ok(file)
}
