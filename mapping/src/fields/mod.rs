//! Reports payload fields that a rule reads but that have never appeared in any message.
//!
//! A missing field is `()`, and `() > 80` is false, so a misspelled name would go unnoticed forever. Failing the call
//! is not an option, because devices do omit fields now and then. Instead, each field that the rule reads is looked up
//! in the decoded payloads until it has been seen once.

mod reads;

use std::{
    collections::BTreeSet,
    fmt,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use parking_lot::Mutex;
use rhai::{AST, Dynamic, Map, Position};
use serde::{Deserialize, Serialize};

use self::reads::{FieldPath, PathStep};

/// Number of payloads without a field after which it is logged, and may raise an alarm.
const PAYLOADS_TO_WARN: u64 = 10;
/// The real names are collected from this many first payloads, and then from one in this many.
const SAMPLE_PAYLOADS: u64 = 100;
/// Maximum number of elements that are searched in each array.
const ELEMENTS_MAX: usize = 1_000;
/// Real names that are longer than this are not compared or reported.
const NAME_BYTES_MAX: usize = 100;

/// Field that a rule reads but that has not appeared in any payload since the script was loaded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct MissingField {
    /// Path of the field, such as `air.celsius`. `*` stands for any element.
    pub field: String,
    /// Line of the script that reads the field.
    pub line: usize,
    /// Number of payloads that lacked the field.
    pub payloads: u64,
    /// Most similar field name found in the payloads.
    pub nearest: Option<String>,
    /// True if `nearest` is so similar that the field is probably misspelled.
    pub is_misspelled: bool,
}

impl MissingField {
    /// Returns true once so many payloads have lacked the field that chance is unlikely.
    #[must_use]
    pub const fn is_persistent(&self) -> bool {
        self.payloads >= PAYLOADS_TO_WARN
    }
}

impl fmt::Display for MissingField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: field {:?} not found in any payload", self.line, self.field)?;
        match &self.nearest {
            Some(nearest) if self.is_misspelled => write!(f, "; did you mean {nearest:?}?"),
            Some(nearest) => write!(f, "; closest match is {nearest:?}"),
            None => Ok(()),
        }
    }
}

/// Fields that one version of a rule reads, and whether they have been seen. Shared by all calls of the rule.
#[derive(Debug, Default)]
pub(crate) struct FieldTracker {
    rule: String,
    fields: Vec<Field>,
}

#[derive(Debug)]
struct Field {
    /// Path of the map that should have the field.
    parent: FieldPath,
    name: String,
    position: Position,
    /// Other names that the rule reads from the same map. The author knows those, so they are not suggested.
    siblings: BTreeSet<String>,
    is_seen: AtomicBool,
    /// Number of payloads that had the map, but not the field.
    misses: AtomicU64,
    nearest: Mutex<Option<String>>,
}

impl FieldTracker {
    /// Finds the fields that a rule's function reads. The message is the last of its `parameters`.
    pub(crate) fn new(rule: &str, ast: &AST, function: &str, parameters: usize) -> Self {
        let reads = reads::find(ast, function, parameters);
        let split = |path: &FieldPath| match path.split_last()? {
            (PathStep::Key(name), parent) => Some((parent.to_vec(), name.clone())),
            (PathStep::Any, _) => None,
        };
        let field = |(path, position): (&FieldPath, &Position)| {
            let (parent, name) = split(path)?;
            let siblings = reads.keys().filter_map(split).filter(|(other, _)| *other == parent).map(|(_, name)| name);
            let (is_seen, misses, nearest) = Default::default();
            Some(Field { siblings: siblings.collect(), parent, name, position: *position, is_seen, misses, nearest })
        };
        Self { rule: rule.to_owned(), fields: reads.iter().filter_map(field).collect() }
    }

    /// Looks for the fields that haven't been seen yet in the decoded payload of one message.
    pub(crate) fn observe(&self, payload: &Dynamic) {
        for field in self.fields.iter().filter(|field| !field.is_seen.load(Relaxed)) {
            if field.observe(payload) == Some(PAYLOADS_TO_WARN) {
                let MissingField { field, line, nearest, .. } = field.report();
                tracing::warn!(
                    rule = self.rule,
                    line,
                    field,
                    nearest,
                    "rule reads a field that has not appeared in any payload"
                );
            }
        }
    }

    pub(crate) fn missing(&self) -> Vec<MissingField> {
        let missing = self.fields.iter().filter(|field| !field.is_seen.load(Relaxed) && field.misses.load(Relaxed) > 0);
        missing.map(Field::report).collect()
    }
}

impl Field {
    /// Returns the number of misses so far, if this payload is one.
    fn observe(&self, payload: &Dynamic) -> Option<u64> {
        let misses = self.misses.load(Relaxed);
        let is_sampled = misses < SAMPLE_PAYLOADS || misses.is_multiple_of(SAMPLE_PAYLOADS);
        let mut has_parent = false;
        let mut is_present = false;
        for_each_map(payload, &self.parent, &mut |map| {
            has_parent = true;
            is_present |= map.contains_key(self.name.as_str());
            if is_sampled && !is_present {
                self.compare_names(map);
            }
        });
        if is_present {
            self.is_seen.store(true, Relaxed);
        }
        (has_parent && !is_present).then(|| self.misses.fetch_add(1, Relaxed) + 1)
    }

    fn compare_names(&self, map: &Map) {
        let names = map.keys().take(ELEMENTS_MAX).map(rhai::Identifier::as_str);
        let candidates = names.filter(|name| name.len() <= NAME_BYTES_MAX && !self.siblings.contains(*name));
        let mut nearest = self.nearest.lock();
        let best = nearest.as_deref().into_iter().chain(candidates).min_by_key(|name| self.distance(name));
        *nearest = best.map(str::to_owned);
    }

    /// Returns the number of edits from this field's name to another one. Case doesn't count, and an abbreviation such
    /// as `temp` for `temperature` counts as one edit.
    fn distance(&self, other: &str) -> usize {
        let (own, other) = (self.name.to_lowercase(), other.to_lowercase());
        let is_abbreviation = own.len().min(other.len()) >= 3 && (own.starts_with(&other) || other.starts_with(&own));
        let edits = strsim::osa_distance(&own, &other);
        if is_abbreviation { edits.min(1) } else { edits }
    }

    fn report(&self) -> MissingField {
        let parent = self.parent.iter().map(|step| if let PathStep::Key(key) = step { key.as_str() } else { "*" });
        let nearest = self.nearest.lock().clone();
        MissingField {
            field: Vec::from_iter(parent.chain([self.name.as_str()])).join("."),
            line: self.position.line().unwrap_or(0),
            payloads: self.misses.load(Relaxed),
            is_misspelled: nearest.as_ref().is_some_and(|nearest| self.distance(nearest) <= self.name.len() / 3),
            nearest,
        }
    }
}

/// Calls `visit` with each map at a path.
fn for_each_map(value: &Dynamic, path: &[PathStep], visit: &mut impl FnMut(&Map)) {
    match (value.as_map_ref(), path) {
        (Ok(map), []) => visit(&map),
        (Ok(map), [PathStep::Key(key), rest @ ..]) => {
            map.get(key.as_str()).into_iter().for_each(|inner| for_each_map(inner, rest, visit));
        }
        (Ok(map), [PathStep::Any, rest @ ..]) => {
            map.values().take(ELEMENTS_MAX).for_each(|inner| for_each_map(inner, rest, visit));
        }
        (Err(_), [PathStep::Any, rest @ ..]) => {
            if let Ok(array) = value.as_array_ref() {
                array.iter().take(ELEMENTS_MAX).for_each(|inner| for_each_map(inner, rest, visit));
            }
        }
        (Err(_), _) => {}
    }
}
