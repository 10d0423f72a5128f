//! Script functions for nested maps and arrays: paths, flattening, merging.

use primer_payload::DEPTH_MAX;
use rhai::{Array, Dynamic, Identifier, Map, Module, NativeCallContext, plugin::*};

use super::{NativeResult, check_map_size, check_string_size, failed};

pub(super) fn module() -> Module {
    exported_module!(structure_functions)
}

/// Returns the value at a path of map keys and array indexes.
fn follow<'a>(value: &Dynamic, mut parts: impl Iterator<Item = &'a str>) -> Option<Dynamic> {
    let Some(part) = parts.next() else { return Some(value.clone()) };
    if let Ok(map) = value.as_map_ref() {
        return follow(map.get(part)?, parts);
    }
    let array = value.as_array_ref().ok()?;
    follow(array.get(part.parse::<usize>().ok()?)?, parts)
}

/// Flat map under construction.
struct MapFlattener<'a> {
    ctx: &'a NativeCallContext<'a>,
    separator: &'a str,
    map: Map,
    key_bytes: usize,
}

impl MapFlattener<'_> {
    fn add(&mut self, path: &mut String, value: &Dynamic, depth: usize) -> NativeResult<()> {
        if depth > DEPTH_MAX {
            return Err(failed(self.ctx, format!("value is nested more than {DEPTH_MAX} levels deep")));
        }
        if let Ok(map) = value.as_map_ref()
            && !map.is_empty()
        {
            return map.iter().try_for_each(|(key, value)| self.add_under(path, key, value, depth));
        }
        if let Ok(array) = value.as_array_ref()
            && !array.is_empty()
        {
            let mut places = array.iter().enumerate();
            return places.try_for_each(|(place, value)| self.add_under(path, &place.to_string(), value, depth));
        }
        self.key_bytes += path.len();
        check_string_size(self.ctx, self.key_bytes)?;
        check_map_size(self.ctx, self.map.len() + 1)?;
        self.map.insert(path.as_str().into(), value.clone());
        Ok(())
    }

    fn add_under(&mut self, path: &mut String, key: &str, value: &Dynamic, depth: usize) -> NativeResult<()> {
        let end = path.len();
        if depth > 0 {
            path.push_str(self.separator);
        }
        path.push_str(key);
        self.add(path, value, depth + 1)?;
        path.truncate(end);
        Ok(())
    }
}

/// Inserts a value at a path of names, and creates the maps on the way. Returns false if the path is already taken.
/// `entry_count` counts the created entries.
fn put<'a>(
    map: &mut Map,
    name: &str,
    mut rest: impl Iterator<Item = &'a str>,
    value: Dynamic,
    entry_count: &mut usize,
) -> bool {
    let Some(next) = rest.next() else {
        *entry_count += 1;
        return map.insert(Identifier::from(name), value).is_none();
    };
    let entry = map.entry(Identifier::from(name)).or_insert_with(|| {
        *entry_count += 1;
        Map::new().into()
    });
    entry.as_map_mut().is_ok_and(|mut inner| put(&mut inner, next, rest, value, entry_count))
}

/// Converts maps with the keys 0, 1, 2 and so on to arrays, nested maps included.
fn with_arrays(map: Map, depth: usize) -> Dynamic {
    let inner = |value: Dynamic| match depth < DEPTH_MAX && value.is_map() {
        true => with_arrays(value.try_cast().unwrap_or_default(), depth + 1),
        false => value,
    };
    let map: Map = map.into_iter().map(|(key, value)| (key, inner(value))).collect();
    let places: Option<Vec<usize>> = map.keys().map(|key| key.parse().ok()).collect();
    let Some(places) = places.filter(|places| !places.is_empty()) else { return map.into() };
    let mut elements: Vec<(usize, &Dynamic)> = places.into_iter().zip(map.values()).collect();
    elements.sort_by_key(|(place, _)| *place);
    if elements.iter().enumerate().any(|(count, (place, _))| count != *place) {
        return map.into();
    }
    elements.into_iter().map(|(_, value)| value.clone()).collect::<Array>().into()
}

fn merged(ctx: &NativeCallContext, mut base: Map, over: Map, depth: usize) -> NativeResult<Map> {
    if depth > DEPTH_MAX {
        return Err(failed(ctx, format!("maps are nested more than {DEPTH_MAX} levels deep")));
    }
    for (key, value) in over {
        let value = match (base.remove(&key), value) {
            (Some(old), new) if old.is_map() && new.is_map() => {
                let old = old.try_cast().unwrap_or_default();
                let new = new.try_cast().unwrap_or_default();
                merged(ctx, old, new, depth + 1)?.into()
            }
            (_, new) => new,
        };
        base.insert(key, value);
        check_map_size(ctx, base.len())?;
    }
    Ok(base)
}

#[export_module]
#[expect(
    unreachable_pub,
    clippy::unwrap_used,
    reason = "the macro only registers pub items, and unwraps values it has checked"
)]
mod structure_functions {
    /// Returns the value at a path, or `default` if there is none: `get(value, "sensors.0.name", "")`. Numbers are
    /// array indexes. Keys that contain a dot are not supported.
    pub fn get(value: Dynamic, path: &str, default: Dynamic) -> Dynamic {
        follow(&value, path.split('.')).unwrap_or(default)
    }

    /// Merges `other` into the map in place, overwriting existing keys, and returns the map.
    pub fn mixin(map: &mut Map, other: Map) -> Map {
        map.extend(other);
        map.clone()
    }

    /// Merges `other` into the map in place, without overwriting existing keys, and returns the map.
    pub fn fill_with(map: &mut Map, other: Map) -> Map {
        for (key, value) in other {
            map.entry(key).or_insert(value);
        }
        map.clone()
    }

    /// Flattens nested maps and arrays into one map, joining keys and array indexes with `separator`. Empty maps and
    /// arrays are kept.
    #[rhai_fn(return_raw)]
    pub fn flatten(ctx: NativeCallContext, map: Map, separator: &str) -> NativeResult<Map> {
        let mut flat = MapFlattener { ctx: &ctx, separator, map: Map::new(), key_bytes: 0 };
        if !map.is_empty() {
            flat.add(&mut String::new(), &map.into(), 0)?;
        }
        Ok(flat.map)
    }

    /// Reverses `flatten`. Maps with the keys 0, 1, 2 and so on become arrays.
    #[rhai_fn(return_raw)]
    pub fn unflatten(ctx: NativeCallContext, map: Map, separator: &str) -> NativeResult<Dynamic> {
        if separator.is_empty() {
            return Err(failed(&ctx, "separator must not be empty"));
        }
        let mut out = Map::new();
        let mut entry_count = 0;
        for (key, value) in map {
            let mut names = key.split(separator);
            if names.clone().count() > DEPTH_MAX {
                return Err(failed(&ctx, format!("key {key:?} has more than {DEPTH_MAX} parts")));
            }
            if !put(&mut out, names.next().unwrap_or_default(), names, value, &mut entry_count) {
                return Err(failed(&ctx, format!("key {key:?} conflicts with another key")));
            }
            check_map_size(&ctx, entry_count)?;
        }
        Ok(with_arrays(out, 0))
    }

    /// Returns `base` with `over` merged into it recursively. In contrast, `+` and `mixin` replace nested maps.
    #[rhai_fn(return_raw)]
    pub fn merge_deep(ctx: NativeCallContext, base: Map, over: Map) -> NativeResult<Map> {
        merged(&ctx, base, over, 0)
    }
}
