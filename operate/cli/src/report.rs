//! Prints errors, warnings and notes to standard error, each followed by its hint.

use std::error::Error;

use primer::{
    error::{FolderError, OpenError, PublishedSecret, ShortSecret},
    frontend::command::CommandError,
};
use primer_diagnostic::{Diagnostic, Hint, escape};
use serde_json::json;

use crate::control::CommandRejection;

/// Prints `warning: MESSAGE`, and the hint if there is one.
pub(crate) fn warning(warning: impl Into<Diagnostic>) {
    eprintln!("{}", render("warning", &warning.into()));
}

/// Prints `note: MESSAGE`, and the hint if there is one.
pub(crate) fn note(note: impl Into<Diagnostic>) {
    eprintln!("{}", render("note", &note.into()));
}

/// Prints `error: MESSAGE`, and the hint if there is one.
pub(crate) fn error(error: &Diagnostic) {
    eprintln!("{}", render("error", error));
}

/// Prints an error as one line of JSON. `hint` is `null` if there is none.
pub(crate) fn error_json(code: &str, Diagnostic { message, hint }: &Diagnostic) {
    eprintln!("{}", json!({"error": message, "code": code, "hint": hint}));
}

/// Returns `LEVEL: MESSAGE`, with the hint on a second line.
pub(crate) fn render(level: &str, Diagnostic { message, hint }: &Diagnostic) -> String {
    let text = match hint {
        Some(hint) => format!("{level}: {message}\nhint: {hint}"),
        None => format!("{level}: {message}"),
    };
    escape::multiline(text.as_bytes())
}

/// Builds a diagnostic from an error's full cause chain and its outermost hint.
pub(crate) fn diagnose(error: &anyhow::Error) -> Diagnostic {
    // A value passed to `context` can only be found through the error itself, not through its chain.
    let outer = error.downcast_ref::<Diagnostic>().and_then(|diagnostic| diagnostic.hint.clone());
    Diagnostic { message: format!("{error:#}"), hint: outer.or_else(|| error.chain().find_map(hint_of)) }
}

/// Returns the hint for a single cause. Every type that implements [`Hint`] and can reach the CLI must be listed here,
/// because `dyn Error` cannot be downcast to a trait.
fn hint_of(cause: &(dyn Error + 'static)) -> Option<String> {
    fn of<E: Hint + 'static>(cause: &(dyn Error + 'static)) -> Option<String> {
        cause.downcast_ref::<E>()?.hint()
    }
    let known = [
        of::<CommandError>,
        of::<CommandRejection>,
        of::<primer::log::LogError>,
        of::<primer::error::PublishError>,
        of::<primer::error::QueueError>,
        of::<primer::error::StartError>,
        of::<FolderError>,
        of::<OpenError>,
        of::<PublishedSecret>,
        of::<ShortSecret>,
        of::<primer_access::AclError>,
        of::<primer_access::DynamicSecurityError>,
        of::<primer_access::PasswordFileError>,
        of::<primer_bridge::BridgeDefinitionError>,
        of::<primer_broker::LimitsError>,
        of::<primer_broker::ListenerError>,
        of::<primer_broker::BrokerStartError>,
        of::<primer_broker::access::AccessError>,
        of::<primer_broker::transport::TlsError>,
        #[cfg(feature = "tools")]
        of::<primer_client::ClientError>,
        of::<primer_dial::LinkError>,
        of::<primer_dial::url::UrlError>,
        of::<primer_dump::DatabaseError>,
        of::<primer_dump::DumpError>,
        of::<primer_login::OptionError>,
        #[cfg(feature = "rules")]
        of::<primer_mapping::LookupError>,
        of::<primer_registry::CaLoadError>,
    ];
    match cause.downcast_ref::<Diagnostic>() {
        Some(diagnostic) => diagnostic.hint.clone(),
        None => known.iter().find_map(|hint| hint(cause)),
    }
}

/// Converts configuration errors. Multiple errors are listed with their hints inline; a single error keeps its hint in
/// a separate field.
pub(crate) fn config_errors_to_anyhow(faults: primer_config::Faults) -> anyhow::Error {
    match &faults.0[..] {
        [problem] => anyhow::Error::new(Diagnostic::from(problem)),
        _ => faults.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_of_typed_cause_survives_context() {
        let error = anyhow::Error::new(CommandError::invalid("disk is full").with_hint("free some space"));
        let text = render("error", &diagnose(&error.context("failed to save")));
        assert_eq!(text, "error: failed to save: disk is full\nhint: free some space");
    }

    #[test]
    fn outermost_hint_wins() {
        let error = anyhow::Error::new(Diagnostic::new("cause").with_hint("inner"));
        let error = error.context(Diagnostic::new("no hint"));
        assert_eq!(diagnose(&error).hint.as_deref(), Some("inner"));
        let error = error.context(Diagnostic::new("failed").with_hint("outer"));
        assert_eq!(diagnose(&error).hint.as_deref(), Some("outer"));
    }
}
