//! Stored definitions for queues and queue name patterns.

use primer_core::queue::name;
use primer_diagnostic::{Context, Diagnostic};
use serde_json::Value;

use crate::{
    commands::{
        Catalog, CatalogChanges, DefinitionAuthor, DefinitionKey, DefinitionKind, Definitions, RedefinedQueue,
        non_default_settings, parse_definition,
    },
    definition::Definition,
    node::{Node, queue_handle::Queue},
    queue::{
        QueueError, definitions,
        registry::{QUEUES_MAX, check_definition},
    },
};

pub(super) const NOT_STORED: &str = "failed to store queue definition";

pub(crate) struct QueueCatalog(pub(crate) Node);

impl Catalog for QueueCatalog {
    fn kinds(&self) -> &'static [DefinitionKind] {
        &[DefinitionKind::Queue]
    }

    fn list(&self) -> Definitions {
        let queues = &self.0.parts.queues;
        let explicit = queues.registry.page(None, usize::MAX).into_iter().filter(|queue| queue.state.lock().is_own);
        let explicit = explicit.filter(|queue| !is_generated(&queue.name));
        let all = explicit.map(|queue| (queue.name.to_string(), Definition::clone(&queue.definition())));
        let all = all.chain(definitions::stored_patterns(queues));
        all.map(|(name, definition)| (DefinitionKind::Queue.key(&name), non_default_settings(&definition))).collect()
    }

    fn resolve(
        &self,
        key: &DefinitionKey,
        wanted: &Value,
        _: Option<&Value>,
        _: DefinitionAuthor,
    ) -> Result<Value, Diagnostic> {
        let name = &key.name;
        name::check_pattern(name).map_err(|why| QueueError::Name { name: name.clone(), why })?;
        if is_generated(name) && !name::is_pattern(name) {
            return Err(Diagnostic::new("this name is reserved for the queue of a bridge or a rule")
                .with_hint("set the limits in the bridge or the rule instead"));
        }
        let definition: Definition = parse_definition(wanted)?;
        check_definition(name, &definition)?;
        Ok(non_default_settings(&definition))
    }

    fn check(&self, changes: &CatalogChanges) -> Result<(), Diagnostic> {
        let registry = &self.0.parts.queues.registry;
        let is_new = |key: &&DefinitionKey| !name::is_pattern(&key.name) && registry.get(&key.name).is_none();
        if changes.keys().filter(is_new).count() > registry.remaining_slots() {
            return Err(QueueError::TooMany(QUEUES_MAX).into());
        }
        for RedefinedQueue { key, name, definition } in self.redefined_queues(changes)? {
            self.0.check_queue(&name, &definition)?;
            if changes.get(&key) == Some(&None)
                && let Some(queue) = self.0.find_queue(&name)
            {
                check_fallback(&queue, &key, &definition)?;
            }
        }
        Ok(())
    }

    fn redefined_queues(&self, changes: &CatalogChanges) -> Result<Vec<RedefinedQueue>, Diagnostic> {
        let old_patterns = self.0.parts.queues.registry.patterns();
        let mut patterns = old_patterns.clone();
        let mut redefined = Vec::new();
        for (key, value) in changes {
            let definition: Option<Definition> = value.as_ref().map(parse_definition).transpose()?;
            if name::is_pattern(&key.name) {
                patterns.set(&key.name, definition);
            } else if let Some(definition) = definition {
                redefined.push(RedefinedQueue { key: key.clone(), name: key.name.clone(), definition });
            }
        }
        for queue in self.0.queues(None, usize::MAX).iter().filter(|queue| !queue.shared_queue.state.lock().is_own) {
            let name = queue.name();
            let (definition, _) = patterns.of(name);
            let gets_own = matches!(changes.get(&DefinitionKind::Queue.key(name)), Some(Some(_)));
            if definition != *queue.definition() && !gets_own {
                // The cause is either the removal of the queue's old pattern, or the pattern that matches it now.
                let is_removed = |pattern: &&str| changes.get(&DefinitionKind::Queue.key(pattern)) == Some(&None);
                let cause = old_patterns.closest(name).filter(is_removed).or(patterns.closest(name)).unwrap_or(name);
                let key = DefinitionKind::Queue.key(cause);
                redefined.push(RedefinedQueue { key, name: name.to_owned(), definition });
            }
        }
        Ok(redefined)
    }

    fn store(&self, changes: &CatalogChanges) -> Result<(), Diagnostic> {
        // Store individual queues first, so that one being detached from a changed pattern never gets that pattern's
        // new limits.
        let (patterns, queues): (Vec<_>, Vec<_>) = changes.iter().partition(|(key, _)| name::is_pattern(&key.name));
        for (DefinitionKey { name, .. }, value) in queues {
            match (self.0.find_queue(name), value.as_ref().map(parse_definition).transpose()?) {
                (Some(queue), Some(definition)) => queue.redefine(definition)?,
                (None, Some(definition)) => drop(self.0.create_queue(name, definition)?),
                (Some(queue), None) => {
                    queue.redefine(Definition { bind: Vec::new(), ..Definition::clone(&queue.definition()) })?;
                }
                (None, None) => {}
            }
            definitions::persist_in_memory_definition(&self.0.parts.queues, name).context(NOT_STORED)?;
        }
        let parsed = patterns.into_iter().map(|(key, value)| {
            Ok::<_, Diagnostic>((key.name.as_str(), value.as_ref().map(parse_definition).transpose()?))
        });
        let patterns: Vec<_> = parsed.collect::<Result<_, _>>()?;
        definitions::store_patterns(&self.0.parts.queues, &patterns).context(NOT_STORED)
    }
}

/// Checks that removing a pattern doesn't subject a backlog to another pattern's lower limits.
fn check_fallback(queue: &Queue, removed: &DefinitionKey, new: &Definition) -> Result<(), Diagnostic> {
    let old = queue.definition();
    let is_lower = new.max_messages < old.max_messages || new.max_bytes < old.max_bytes;
    if !is_lower || queue.shared_queue.state.lock().messages() == 0 {
        return Ok(());
    }
    let name = queue.name();
    Err(Diagnostic::new(format!("cannot remove {removed} because queue {name:?} would get lower limits"))
        .with_hint(format!("drain the queue first, or add [{}]", DefinitionKind::Queue.key(name))))
}

/// Returns true if the queue's definition is derived from a bridge, a rule or a log.
fn is_generated(name: &str) -> bool {
    name::is_internal(name) || name.starts_with(name::BRIDGE_PREFIX) || name.starts_with(name::RULE_PREFIX)
}
