//! Optional features that can be excluded from a build (docs/guides/packages.md).

use primer_config::Settings;
use primer_diagnostic::Diagnostic;

/// The Cargo features, and whether each is enabled in this build.
const FEATURES: [(&str, bool); 6] = [
    ("http", cfg!(feature = "http")),
    ("kafka", cfg!(feature = "kafka")),
    ("postgres", cfg!(feature = "postgres")),
    ("protobuf", cfg!(feature = "protobuf")),
    ("rules", cfg!(feature = "rules")),
    ("tools", cfg!(feature = "tools")),
];

/// Returns a sentence listing the features missing from this build, if any.
pub(crate) fn missing() -> Option<String> {
    let missing: Vec<&str> = FEATURES.iter().filter(|(_, is_built)| !is_built).map(|(name, _)| *name).collect();
    (!missing.is_empty())
        .then(|| format!("This binary was built without the following features: {}.", missing.join(", ")))
}

/// Rejects a configuration whose rules would not run, since they may be there to keep messages away from subscribers.
pub(crate) fn check(settings: &Settings) -> anyhow::Result<()> {
    anyhow::ensure!(
        cfg!(feature = "rules") || settings.rules.is_none(),
        Diagnostic::new("`rules.directory` is set, but this binary was built without the `rules` feature")
            .with_hint("remove the setting, or rebuild with `--features rules`")
    );
    Ok(())
}

/// Returns a warning if an HTTP address is configured but this build has no HTTP server.
pub(crate) fn warning(settings: &Settings) -> Option<&'static str> {
    let expects_http = settings.http.bind.is_some() && !settings.http.has_default_address;
    (expects_http && !cfg!(feature = "http"))
        .then_some("`http.bind` is ignored because this binary was built without the `http` feature")
}
