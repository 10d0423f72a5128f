//! Logging to stderr, as text or JSON lines, with an adjustable level. A slow reader on stderr does not block the
//! broker: lines that don't fit in the buffer are dropped and counted.

use std::{io::IsTerminal, time::Duration};

use anyhow::Context;
use primer_config::LoggingSettings;
use primer_diagnostic::{Diagnostic, escape};
use tracing_appender::non_blocking::{ErrorCounter, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::{
    field::RecordFields,
    fmt::format::{DefaultFields, FormatFields, Writer},
    layer::SubscriberExt,
    reload,
    util::SubscriberInitExt,
};

use super::log_level::{LogLevelControl, parse_filter};

/// Environment variable that sets per-module log levels. Overrides the configuration.
const VARIABLE: &str = "PRIMER_LOG";

/// Maximum number of buffered lines. Further lines are dropped.
const LINES_MAX: usize = 10_000;

/// Interval between reports of dropped lines.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// A handle to the running logger. Dropping it flushes the buffered lines.
pub(super) struct LogOutput {
    pub(super) level: LogLevelControl,
    /// True if the environment variable overrides the configuration.
    is_fixed: bool,
    lost: ErrorCounter,
    _writer: WorkerGuard,
}

/// Escapes the message and all fields of an event or span, so that a client cannot forge a line or affect the terminal.
struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escape::line(&text))
    }
}

/// Initializes logging.
pub(super) fn start(log: &LoggingSettings) -> anyhow::Result<LogOutput> {
    let named = std::env::var(VARIABLE).ok().filter(|text| !text.is_empty());
    let text = named.as_ref().unwrap_or(&log.level);
    let filter = parse_filter(text).with_context(|| {
        Diagnostic::new(format!("invalid log filter {text:?} in {VARIABLE}"))
            .with_hint("use a level such as `info`, or a filter such as `primer_broker=debug`")
    })?;
    let (filter, handle) = reload::Layer::new(filter);
    let (output, writer) = NonBlockingBuilder::default().buffered_lines_limit(LINES_MAX).finish(std::io::stderr());
    let lost = output.error_counter();
    let lines = tracing_subscriber::fmt::layer().with_writer(output).with_target(false);
    let registry = tracing_subscriber::registry().with(filter);
    if log.is_json {
        registry.with(lines.json().flatten_event(true)).init();
    } else {
        registry.with(lines.fmt_fields(EscapedFields).with_ansi(std::io::stderr().is_terminal())).init();
    }
    Ok(LogOutput {
        is_fixed: named.is_some(),
        level: LogLevelControl::new(handle, named.unwrap_or_else(|| log.level.clone())),
        lost,
        _writer: writer,
    })
}

impl LogOutput {
    /// Applies the configured level, unless the environment variable overrides it.
    pub(super) fn set(&self, log: &LoggingSettings) {
        if !self.is_fixed {
            self.level.configure(&log.level);
        }
    }

    /// Reports dropped lines periodically. Never returns.
    pub(super) async fn report_dropped_lines(&self) {
        let mut reported = 0;
        loop {
            tokio::time::sleep(REPORT_INTERVAL).await;
            let lost = self.lost.dropped_lines();
            if lost > reported {
                tracing::warn!(
                    count = lost - reported,
                    "dropped log lines because standard error is not being read fast enough"
                );
                reported = lost;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn text_log_escapes_messages_and_fields() {
        let (mut reader, writer) = std::io::pipe().unwrap();
        let subscriber = tracing_subscriber::fmt().fmt_fields(EscapedFields).with_ansi(false);
        let hostile = "a\nb\u{202e}";
        tracing::subscriber::with_default(subscriber.with_writer(std::sync::Arc::new(writer)).finish(), || {
            tracing::info!(error = %hostile, "from {hostile}");
        });
        let mut log = String::new();
        reader.read_to_string(&mut log).unwrap();
        assert!(log.trim_end().ends_with(r"from a\nb\u{202e} error=a\nb\u{202e}"), "{log:?}");
    }
}
