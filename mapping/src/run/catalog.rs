//! Exposes scripts as definitions that can be managed in a file.

use std::sync::Arc;

use primer::frontend::definitions::{
    Catalog, CatalogChanges, DefinitionAuthor, DefinitionKey, DefinitionKind, Definitions,
};
use primer_diagnostic::Diagnostic;
use serde_json::{Value, json};

use super::{
    MappingState,
    active::{SAVE_FAILED, ScriptCandidate, ScriptRequest},
    directory::{self, EXTENSION},
    library::VersionSource,
};

pub(crate) struct ScriptCatalog(pub(crate) Arc<MappingState>);

/// Returns a script's definition key, whose name omits the file extension.
pub(super) fn key_of(script: &str) -> DefinitionKey {
    DefinitionKind::Rule.key(script.strip_suffix(&format!(".{EXTENSION}")).unwrap_or(script))
}

fn candidates(changes: &CatalogChanges) -> Vec<ScriptCandidate> {
    let candidate = |(key, value): (&DefinitionKey, &Option<Value>)| {
        let text = value.as_ref().and_then(|value| value["script"].as_str());
        let request =
            text.map_or(ScriptRequest::Gone, |text| ScriptRequest::Text(text.to_owned(), VersionSource::Applied));
        ScriptCandidate { name: format!("{}.{EXTENSION}", key.name), request }
    };
    changes.iter().map(candidate).collect()
}

impl Catalog for ScriptCatalog {
    fn kinds(&self) -> &'static [DefinitionKind] {
        &[DefinitionKind::Rule]
    }

    fn list(&self) -> Definitions {
        let scripts = self.0.active.lock().library.active();
        scripts.into_iter().map(|(name, text)| (key_of(&name), json!({ "script": text }))).collect()
    }

    fn resolve(
        &self,
        key: &DefinitionKey,
        wanted: &Value,
        _: Option<&Value>,
        _: DefinitionAuthor,
    ) -> Result<Value, Diagnostic> {
        directory::name(&format!("{}.{EXTENSION}", key.name))?;
        let text = wanted["script"].as_str().filter(|text| !text.is_empty());
        Ok(json!({ "script": text.ok_or("`script` must be a non-empty string")? }))
    }

    fn check(&self, changes: &CatalogChanges) -> Result<(), Diagnostic> {
        let checked = self.0.active.lock().check(&self.0, &candidates(changes));
        checked.map(drop).map_err(|errors| errors.to_string().into())
    }

    fn store(&self, changes: &CatalogChanges) -> Result<(), Diagnostic> {
        let switched = self.0.active.lock().switch(&self.0, candidates(changes));
        match (switched.failed.into_iter().next(), switched.save_error) {
            (Some((_, why)), _) => Err(why.into()),
            (None, Some(error)) => Err(format!("{SAVE_FAILED}: {error}").into()),
            (None, None) => Ok(()),
        }
    }
}
