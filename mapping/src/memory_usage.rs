//! Measures the memory held by a call's variables while it runs.
//!
//! Rhai limits the size of each value produced by an operation. It does not limit containers that grow by assignment
//! (`map[key] = text`), values captured by functions (`f.curry(x)`), or nesting depth, which consumes stack. The
//! running function's variables are therefore measured periodically: after a certain number of variable reads, in this
//! function or across all functions, or sooner if large variables were read. Each of its callers is counted at its last
//! measured size plus the size of all variables it has read since.

use rhai::{Array, Blob, Dynamic, FnPtr, ImmutableString, Map, Scope};

/// Number of variable reads between measurements, both per function and across all functions.
const READS_PER_MEASUREMENT: u32 = 64;
/// Total size of the variables that a function may read between measurements, in bytes.
const BYTES_PER_MEASUREMENT: usize = 16 << 20;
/// Reading a variable of at least this many bytes triggers a deadline check, because operations on large values are
/// slow.
const BYTES_PER_CHECK: usize = 64 << 10;
/// Maximum nesting depth of arrays, maps and functions. Measuring, comparing and dropping them is recursive.
const DEPTH_MAX: usize = 256;
/// Overhead in bytes of an array element or map entry, on top of its content.
const ELEMENT_BYTES: usize = 32;
/// Overhead in bytes of a function, on top of its captured values.
const FUNCTION_BYTES: usize = 128;

/// Memory accounting for one call.
#[derive(Debug, Default)]
pub(crate) struct Footprint {
    /// One entry per function on the call stack.
    levels: Vec<FrameUsage>,
    /// Number of variable reads across all functions since the last measurement.
    reads: u32,
}

/// Memory accounting for one function's variables.
#[derive(Debug, Default, Clone)]
struct FrameUsage {
    /// Bytes held by the variables at the last measurement.
    held: usize,
    /// Bytes of the variables read since the last measurement.
    read: usize,
    /// Number of variable reads since the last measurement.
    reads: u32,
}

/// The result of accounting for a variable read.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum UsageCheck {
    Fine,
    /// Within the limits, but a deadline check is due, because a large value was read or many values were measured.
    Slowly,
    /// The variables exceed the size limit or the nesting limit.
    TooMuch(&'static str),
}

impl Footprint {
    pub(crate) fn clear(&mut self) {
        self.levels.clear();
        self.reads = 0;
    }

    /// Accounts for a variable read at this call level. `variable` is `None` if the name is not in scope.
    pub(crate) fn read(
        &mut self,
        level: usize,
        variable: Option<&Dynamic>,
        scope: &Scope<'_>,
        bytes_max: usize,
    ) -> UsageCheck {
        if self.levels.len() != level + 1 {
            self.levels.resize(level + 1, FrameUsage::default());
        }
        let bytes = match variable.map_or(Ok(0), |value| weight(value, bytes_max)) {
            Ok(bytes) => bytes,
            Err(what) => return UsageCheck::TooMuch(what),
        };
        self.reads += 1;
        let here = &mut self.levels[level];
        here.reads += 1;
        here.read = here.read.saturating_add(bytes);
        if self.reads.max(here.reads) >= READS_PER_MEASUREMENT || here.read >= BYTES_PER_MEASUREMENT {
            return self.measure(level, scope, bytes_max);
        }
        // The size excludes a container's contents, and an array of twenty arrays can hold a million values.
        let may_be_large = bytes >= BYTES_PER_CHECK || variable.is_some_and(|value| value.is_array() || value.is_map());
        if may_be_large { UsageCheck::Slowly } else { UsageCheck::Fine }
    }

    fn measure(&mut self, level: usize, scope: &Scope<'_>, bytes_max: usize) -> UsageCheck {
        self.reads = 0;
        let mut measured = SizeCounter { bytes_max, ..SizeCounter::default() };
        if let Err(what) = scope.iter_raw().try_for_each(|(_, _, value)| measured.add(value, 0)) {
            return UsageCheck::TooMuch(what);
        }
        self.levels[level] = FrameUsage { held: measured.bytes, read: 0, reads: 0 };
        if self.levels.iter().map(|level| level.held.saturating_add(level.read)).sum::<usize>() > bytes_max {
            UsageCheck::TooMuch(TOO_LARGE)
        } else if measured.elements > 1_000 {
            UsageCheck::Slowly
        } else {
            UsageCheck::Fine
        }
    }
}

const TOO_DEEP: &str = "arrays, maps or closures are nested too deeply";
const TOO_LARGE: &str = "variables exceed the memory limit";

/// Returns a variable's size in bytes, excluding the contents of arrays and maps. A function's size includes its
/// captured values, because copying the function copies them too.
pub(crate) fn weight(value: &Dynamic, bytes_max: usize) -> Result<usize, &'static str> {
    if let Some(text) = value.read_lock::<ImmutableString>() {
        Ok(text.len())
    } else if let Some(array) = value.read_lock::<Array>() {
        Ok(array.len() * ELEMENT_BYTES)
    } else if let Some(map) = value.read_lock::<Map>() {
        Ok(map.len() * ELEMENT_BYTES)
    } else if let Some(blob) = value.read_lock::<Blob>() {
        Ok(blob.len())
    } else if value.read_lock::<FnPtr>().is_some_and(|function| !function.curry().is_empty()) {
        let mut measured = SizeCounter { bytes_max, ..SizeCounter::default() };
        measured.add(value, 0)?;
        Ok(measured.bytes)
    } else {
        Ok(0)
    }
}

/// Returns a value's size in bytes including its contents, or `usize::MAX` if it is nested too deeply.
pub(crate) fn bytes(value: &Dynamic) -> usize {
    let mut measured = SizeCounter { bytes_max: usize::MAX, ..SizeCounter::default() };
    measured.add(value, 0).map_or(usize::MAX, |()| measured.bytes)
}

#[derive(Default)]
struct SizeCounter {
    bytes: usize,
    elements: usize,
    bytes_max: usize,
}

impl SizeCounter {
    /// Adds a value and its content. Fails as soon as a limit is exceeded.
    fn add(&mut self, value: &Dynamic, depth: usize) -> Result<(), &'static str> {
        self.bytes += ELEMENT_BYTES;
        self.elements += 1;
        if depth > DEPTH_MAX {
            return Err(TOO_DEEP);
        }
        if let Some(text) = value.read_lock::<ImmutableString>() {
            self.bytes += text.len();
        } else if let Some(array) = value.read_lock::<Array>() {
            array.iter().try_for_each(|element| self.add(element, depth + 1))?;
        } else if let Some(map) = value.read_lock::<Map>() {
            self.bytes += map.keys().map(|key| key.len()).sum::<usize>();
            map.values().try_for_each(|element| self.add(element, depth + 1))?;
        } else if let Some(blob) = value.read_lock::<Blob>() {
            self.bytes += blob.len();
        } else if let Some(function) = value.read_lock::<FnPtr>() {
            self.bytes += FUNCTION_BYTES;
            function.curry().iter().try_for_each(|value| self.add(value, depth + 1))?;
        }
        if self.bytes > self.bytes_max { Err(TOO_LARGE) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: `loop { a += [a]; }` doubled its work on each iteration, and ran far past its time limit
    /// between two checks.
    #[test]
    fn reading_nested_array_triggers_deadline_check() {
        let read = |value: Dynamic| Footprint::default().read(0, Some(&value), &Scope::new(), usize::MAX);
        let content = Dynamic::from_array(vec![Dynamic::UNIT; 100_000]);
        assert_eq!(read(Dynamic::from_array(vec![content])), UsageCheck::Slowly);
        assert_eq!(read(Dynamic::UNIT), UsageCheck::Fine);
    }
}
