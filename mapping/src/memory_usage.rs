//! Memory held by the variables of a call, measured while the call runs.
//!
//! Rhai limits the size of each value produced by an operation. It does not limit containers that grow by assignment
//! (`map[key] = text`), values captured by functions (`f.curry(x)`), or the nesting depth, which takes stack. The
//! variables of the running function are therefore measured from time to time: after a number of variable reads, in
//! this function or in all functions, or sooner if large variables were read. The functions that called it count with
//! the size at their last measurement plus the size of all variables read since.

use rhai::{Array, Blob, Dynamic, FnPtr, ImmutableString, Map, Scope};

/// Number of variable reads between two measurements, both for one function and for all functions together.
const READS_A_MEASUREMENT: u32 = 64;
/// Size of the variables that a function may read between two measurements, in bytes.
const BYTES_A_MEASUREMENT: usize = 16 << 20;
/// Size in bytes from which the read of a variable triggers a deadline check, because work on large values takes long.
const BYTES_A_LOOK: usize = 64 << 10;
/// Maximum nesting depth of arrays, maps and functions. Measuring, comparing and dropping them is recursive.
const DEPTH_MAX: usize = 256;
/// Bytes of an array element or map entry in addition to its content.
const ELEMENT_BYTES: usize = 32;
/// Bytes of a function in addition to its captured values.
const FUNCTION_BYTES: usize = 128;

/// Memory accounting of a call.
#[derive(Debug, Default)]
pub(crate) struct Footprint {
    /// Accounting of each function on the call stack.
    levels: Vec<Level>,
    /// Variable reads of all functions since the last measurement.
    reads: u32,
}

/// Memory accounting for the variables of one function.
#[derive(Debug, Default, Clone)]
struct Level {
    /// Bytes held by the variables at the last measurement.
    held: usize,
    /// Bytes of the variables read since the last measurement.
    read: usize,
    /// Number of variable reads since the last measurement.
    reads: u32,
}

/// Result of the accounting for one variable read.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Weighed {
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

    /// Accounts for the read of a variable at this call level. `variable` is `None` if the name is not in the scope.
    pub(crate) fn read(
        &mut self,
        level: usize,
        variable: Option<&Dynamic>,
        scope: &Scope<'_>,
        bytes_max: usize,
    ) -> Weighed {
        if self.levels.len() != level + 1 {
            self.levels.resize(level + 1, Level::default());
        }
        let bytes = match variable.map_or(Ok(0), |value| weight(value, bytes_max)) {
            Ok(bytes) => bytes,
            Err(what) => return Weighed::TooMuch(what),
        };
        self.reads += 1;
        let here = &mut self.levels[level];
        here.reads += 1;
        here.read = here.read.saturating_add(bytes);
        if self.reads.max(here.reads) >= READS_A_MEASUREMENT || here.read >= BYTES_A_MEASUREMENT {
            return self.measure(level, scope, bytes_max);
        }
        // The weight leaves out the content of a container, and an array of twenty arrays can hold a million values.
        let may_be_large = bytes >= BYTES_A_LOOK || variable.is_some_and(|value| value.is_array() || value.is_map());
        if may_be_large { Weighed::Slowly } else { Weighed::Fine }
    }

    fn measure(&mut self, level: usize, scope: &Scope<'_>, bytes_max: usize) -> Weighed {
        self.reads = 0;
        let mut measured = Measured { bytes_max, ..Measured::default() };
        if let Err(what) = scope.iter_raw().try_for_each(|(_, _, value)| measured.add(value, 0)) {
            return Weighed::TooMuch(what);
        }
        self.levels[level] = Level { held: measured.bytes, read: 0, reads: 0 };
        if self.levels.iter().map(|level| level.held.saturating_add(level.read)).sum::<usize>() > bytes_max {
            Weighed::TooMuch(TOO_LARGE)
        } else if measured.elements > 1_000 {
            Weighed::Slowly
        } else {
            Weighed::Fine
        }
    }
}

const TOO_DEEP: &str = "arrays, maps or closures are nested too deeply";
const TOO_LARGE: &str = "variables exceed the memory limit";

/// Returns the size of a variable in bytes, without the content of arrays and maps. Functions are measured with their
/// captured values, because copying a function copies these as well.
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
        let mut measured = Measured { bytes_max, ..Measured::default() };
        measured.add(value, 0)?;
        Ok(measured.bytes)
    } else {
        Ok(0)
    }
}

/// Returns the size of a value with its content in bytes, or `usize::MAX` if the value is nested too deeply.
pub(crate) fn bytes(value: &Dynamic) -> usize {
    let mut measured = Measured { bytes_max: usize::MAX, ..Measured::default() };
    measured.add(value, 0).map_or(usize::MAX, |()| measured.bytes)
}

#[derive(Default)]
struct Measured {
    bytes: usize,
    elements: usize,
    bytes_max: usize,
}

impl Measured {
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

    /// `loop { a += [a]; }` doubled its work with each turn, and ran for many times its limit between two checks.
    #[test]
    fn a_short_array_with_much_content_makes_a_deadline_check_due() {
        let read = |value: Dynamic| Footprint::default().read(0, Some(&value), &Scope::new(), usize::MAX);
        let content = Dynamic::from_array(vec![Dynamic::UNIT; 100_000]);
        assert_eq!(read(Dynamic::from_array(vec![content])), Weighed::Slowly);
        assert_eq!(read(Dynamic::UNIT), Weighed::Fine);
    }
}
