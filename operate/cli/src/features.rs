//! Parts of the program that a build can leave out (docs/guides/packages.md).

use primer_config::Settings;
use primer_diagnostic::Diagnostic;

/// The cargo features, each with whether this build has it.
const FEATURES: [(&str, bool); 6] = [
    ("http", cfg!(feature = "http")),
    ("kafka", cfg!(feature = "kafka")),
    ("postgres", cfg!(feature = "postgres")),
    ("protobuf", cfg!(feature = "protobuf")),
    ("rules", cfg!(feature = "rules")),
    ("tools", cfg!(feature = "tools")),
];

/// Returns a sentence that names the features that this build lacks, if there are any.
pub(crate) fn missing() -> Option<String> {
    let missing: Vec<&str> = FEATURES.iter().filter(|(_, is_built)| !is_built).map(|(name, _)| *name).collect();
    (!missing.is_empty())
        .then(|| format!("This binary was built without the following features: {}.", missing.join(", ")))
}

/// Refuses a configuration whose rules would not run. They may be there to keep messages from their subscribers.
pub(crate) fn check(settings: &Settings) -> anyhow::Result<()> {
    anyhow::ensure!(
        cfg!(feature = "rules") || settings.rules.is_none(),
        Diagnostic::new("`rules.directory` is set, but this binary was built without the `rules` feature")
            .with_hint("remove the setting, or rebuild with `--features rules`")
    );
    Ok(())
}

/// Returns a warning if the configuration has an address for an HTTP server that will not start.
pub(crate) fn warning(settings: &Settings) -> Option<&'static str> {
    let expects_http = settings.http.bind.is_some() && !settings.http.has_default_address;
    (expects_http && !cfg!(feature = "http"))
        .then_some("`http.bind` is ignored because this binary was built without the `http` feature")
}
