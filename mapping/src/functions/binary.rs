//! Script functions for numbers in binary data, such as Modbus registers and frames of LoRaWAN devices.

use std::any::TypeId;

use rhai::{Array, Blob, Dynamic, FLOAT, INT, Map, Module, NativeCallContext, plugin::*};

use super::{NativeResult, check_array_size, check_map_size, failed, number, shown};
use crate::values::{self, Number};

/// Binary format of a number.
#[derive(Debug, Clone, Copy)]
struct NumberFormat {
    kind: NumberKind,
    bytes: usize,
    is_little_endian: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum NumberKind {
    Unsigned,
    Signed,
    Float,
}

pub(super) fn module() -> Module {
    let mut module = exported_module!(binary_functions);
    module.set_iter(TypeId::of::<Blob>(), bytes_as_integers);
    module
}

/// Iterates over a blob in a `for` loop. Rhai's own iterator yields `u8`, which no operator combines with an integer.
fn bytes_as_integers(blob: Dynamic) -> Box<dyn Iterator<Item = Dynamic>> {
    let bytes = blob.into_blob().unwrap_or_default();
    Box::new(bytes.into_iter().map(|byte| Dynamic::from_int(byte.into())))
}

/// Parses the name of a binary format: `u8`, `i16be`, `f32le`.
fn form(ctx: &NativeCallContext, name: &str) -> NativeResult<NumberFormat> {
    let (short, is_little_endian) = match (name.strip_suffix("be"), name.strip_suffix("le")) {
        (Some(short), _) => (short, false),
        (_, Some(short)) => (short, true),
        _ if matches!(name, "u8" | "i8") => (name, false),
        _ => ("", false),
    };
    let known = match short {
        "u8" => Some((NumberKind::Unsigned, 1)),
        "u16" => Some((NumberKind::Unsigned, 2)),
        "u24" => Some((NumberKind::Unsigned, 3)),
        "u32" => Some((NumberKind::Unsigned, 4)),
        "u64" => Some((NumberKind::Unsigned, 8)),
        "i8" => Some((NumberKind::Signed, 1)),
        "i16" => Some((NumberKind::Signed, 2)),
        "i24" => Some((NumberKind::Signed, 3)),
        "i32" => Some((NumberKind::Signed, 4)),
        "i64" => Some((NumberKind::Signed, 8)),
        "f32" => Some((NumberKind::Float, 4)),
        "f64" => Some((NumberKind::Float, 8)),
        _ => None,
    };
    match known {
        Some((kind, bytes)) => Ok(NumberFormat { kind, bytes, is_little_endian }),
        None => {
            let what = "u8, i8, or one of u16, u24, u32, u64, i16, i24, i32, i64, f32, f64 followed by be or le";
            Err(failed(ctx, format!("invalid number format {name:?}: expected {what}")))
        }
    }
}

fn read(bytes: &[u8], form: NumberFormat) -> Dynamic {
    let join = |value: u64, byte: &u8| value << 8 | u64::from(*byte);
    let value = if form.is_little_endian { bytes.iter().rev().fold(0, join) } else { bytes.iter().fold(0, join) };
    match form.kind {
        NumberKind::Unsigned => Number::from_i128(value.into()),
        NumberKind::Signed => Dynamic::from_int(signed(value, form.bytes * 8)),
        #[expect(clippy::cast_possible_truncation, reason = "the value is 4 bytes wide")]
        NumberKind::Float if form.bytes == 4 => Dynamic::from_float(f32::from_bits(value as u32).into()),
        NumberKind::Float => Dynamic::from_float(FLOAT::from_bits(value)),
    }
}

/// Returns the lowest `bits` of the value as a signed number.
fn signed(value: u64, bits: usize) -> INT {
    let rest = 64 - bits;
    INT::from_ne_bytes((value << rest).to_ne_bytes()) >> rest
}

fn write(ctx: &NativeCallContext, value: &Dynamic, form: NumberFormat) -> NativeResult<Blob> {
    let bits = form.bytes * 8;
    let word = match form.kind {
        #[expect(clippy::cast_possible_truncation, reason = "the caller asked for a 32-bit float")]
        NumberKind::Float if form.bytes == 4 => u64::from((number(ctx, value)? as f32).to_bits()),
        NumberKind::Float => number(ctx, value)?.to_bits(),
        kind => {
            let (least, greatest) = match kind {
                NumberKind::Signed => (-(1_i128 << (bits - 1)), (1_i128 << (bits - 1)) - 1),
                _ => (0, (1_i128 << bits) - 1),
            };
            let int = integer(value).filter(|int| (least..=greatest).contains(int)).ok_or_else(|| {
                failed(ctx, format!("expected an integer between {least} and {greatest}, got {}", shown(value)))
            })?;
            u64::from_ne_bytes(low(int))
        }
    };
    let bytes = word.to_le_bytes();
    let bytes = bytes.iter().take(form.bytes).copied();
    Ok(if form.is_little_endian { bytes.collect() } else { bytes.rev().collect() })
}

fn low(int: i128) -> [u8; 8] {
    let [.., a, b, c, d, e, f, g, h] = int.to_be_bytes();
    u64::from_be_bytes([a, b, c, d, e, f, g, h]).to_ne_bytes()
}

/// Returns a number of any type as an integer, or `None` if it is not a whole number.
fn integer(value: &Dynamic) -> Option<i128> {
    if let Ok(int) = value.as_int() {
        return Some(int.into());
    }
    if let Some(number) = value.read_lock::<Number>() {
        return number.as_str().parse().ok();
    }
    #[expect(clippy::cast_possible_truncation, reason = "the value has no fractional part")]
    values::as_float(value).filter(|float| float.fract() == 0.0).map(|float| float as i128)
}

/// Reads `count` numbers of one format, starting at `offset`.
fn read_all(ctx: &NativeCallContext, blob: &[u8], offset: INT, name: &str, count: INT) -> NativeResult<Array> {
    let form = form(ctx, name)?;
    let range = usize::try_from(offset).ok().zip(usize::try_from(count).ok()).and_then(|(from, count)| {
        let bytes = blob.get(from..from.checked_add(count.checked_mul(form.bytes)?)?)?;
        Some((bytes, count))
    });
    let Some((bytes, count)) = range else {
        let what = format!("{count} x {name} at offset {offset} is out of bounds for a {}-byte blob", blob.len());
        return Err(failed(ctx, what));
    };
    check_array_size(ctx, count)?;
    Ok(bytes.chunks_exact(form.bytes).map(|bytes| read(bytes, form)).collect())
}

/// Returns the blob with each chunk of `piece` bytes rotated left by `part` bytes.
fn reversed(ctx: &NativeCallContext, mut blob: Blob, piece: usize, part: usize) -> NativeResult<Blob> {
    if !blob.len().is_multiple_of(piece) {
        return Err(failed(ctx, format!("blob length must be a multiple of {piece}, got {}", blob.len())));
    }
    for piece in blob.chunks_exact_mut(piece) {
        piece.rotate_left(part);
    }
    Ok(blob)
}

#[export_module]
#[expect(unreachable_pub, reason = "the macro only registers pub items")]
mod binary_functions {
    /// Reads a number at a byte offset. `format` is `u8`, `i8`, or a type followed by a byte order, such as `u16be` or
    /// `f32le`. The types are `u` and `i` (16, 24, 32 or 64 bits) and `f` (32 or 64 bits). The byte order is `be`
    /// (big-endian, as in Modbus) or `le`.
    #[rhai_fn(return_raw)]
    pub fn unpack(ctx: NativeCallContext, blob: Blob, offset: INT, format: &str) -> NativeResult<Dynamic> {
        read_all(&ctx, &blob, offset, format, 1).map(|mut all| all.pop().unwrap_or_default())
    }

    /// Reads `count` consecutive numbers at a byte offset and returns them as an array.
    #[rhai_fn(name = "unpack", return_raw)]
    pub fn unpack_all(
        ctx: NativeCallContext,
        blob: Blob,
        offset: INT,
        format: &str,
        count: INT,
    ) -> NativeResult<Array> {
        read_all(&ctx, &blob, offset, format, count)
    }

    /// Encodes a number as a blob. Integer formats fail on fractions and out-of-range values.
    #[rhai_fn(return_raw)]
    pub fn pack(ctx: NativeCallContext, value: Dynamic, format: &str) -> NativeResult<Blob> {
        let form = form(&ctx, format)?;
        write(&ctx, &value, form)
    }

    /// Encodes an array of numbers as one blob. For example, use `u16be` for Modbus registers.
    #[rhai_fn(name = "pack", return_raw)]
    pub fn pack_all(ctx: NativeCallContext, values: Array, format: &str) -> NativeResult<Blob> {
        let form = form(&ctx, format)?;
        check_array_size(&ctx, values.len().saturating_mul(form.bytes))?;
        let mut blob = Blob::with_capacity(values.len() * form.bytes);
        for value in &values {
            blob.extend(write(&ctx, value, form)?);
        }
        Ok(blob)
    }

    /// Returns the blob with the two bytes of each 16-bit word swapped.
    #[rhai_fn(return_raw)]
    pub fn swap_bytes(ctx: NativeCallContext, blob: Blob) -> NativeResult<Blob> {
        reversed(&ctx, blob, 2, 1)
    }

    /// Returns the blob with the two words of each 32-bit value swapped, for devices that send the low word first.
    #[rhai_fn(return_raw)]
    pub fn swap_words(ctx: NativeCallContext, blob: Blob) -> NativeResult<Blob> {
        reversed(&ctx, blob, 4, 2)
    }

    /// Returns the lowest `bits` (1 to 64) of the integer as a signed number.
    #[rhai_fn(return_raw)]
    pub fn to_signed(ctx: NativeCallContext, value: INT, bits: INT) -> NativeResult<INT> {
        match usize::try_from(bits) {
            Ok(count @ 1..=64) => Ok(signed(u64::from_ne_bytes(value.to_ne_bytes()), count)),
            _ => Err(failed(&ctx, format!("bit count must be between 1 and 64, got {bits}"))),
        }
    }

    /// Unpacks the bits of an integer into a map of booleans. `names` lists the bits from lowest to highest; use `""`
    /// to skip a bit.
    #[rhai_fn(return_raw)]
    pub fn flags(ctx: NativeCallContext, value: INT, names: Array) -> NativeResult<Map> {
        if names.len() > 64 {
            return Err(failed(&ctx, format!("expected at most 64 names, got {}", names.len())));
        }
        check_map_size(&ctx, names.len())?;
        let named = names.iter().enumerate().map(|(bit, name)| (name.to_string(), value >> bit & 1 == 1));
        Ok(named.filter(|(name, _)| !name.is_empty()).map(|(name, is)| (name.into(), is.into())).collect())
    }
}
