//! Script functions for hexadecimal and base64.

use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, STANDARD_PAD_INDIFFERENT, URL_SAFE_NO_PAD, URL_SAFE_PAD_INDIFFERENT},
};
use rhai::{Blob, Dynamic, Module, NativeCallContext, plugin::*};

use super::{NativeResult, check_array_size, check_string_size, failed, with_bytes};

pub(super) fn module() -> Module {
    exported_module!(encoding_functions)
}

pub(super) fn hex_of(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let digit = |value: u8| char::from(DIGITS[usize::from(value & 15)]);
    bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(*byte)]).collect()
}

fn unhex(text: &str) -> Result<Blob, String> {
    let mut bytes = Blob::with_capacity(text.len() / 2);
    let mut high: Option<u32> = None;
    for (place, letter) in text.char_indices() {
        if matches!(letter, ' ' | ':' | '-') && high.is_none() {
            continue;
        }
        let digit = letter.to_digit(16).ok_or_else(|| format!("invalid hex digit {letter:?} at position {place}"))?;
        match high.take() {
            None => high = Some(digit),
            Some(high) => bytes.extend(u8::try_from(high * 16 + digit)),
        }
    }
    if high.is_some() { Err("odd number of hex digits".to_owned()) } else { Ok(bytes) }
}

fn decoded(ctx: &NativeCallContext, result: Result<Blob, impl ToString>) -> NativeResult<Blob> {
    let bytes = result.map_err(|error| failed(ctx, error.to_string()))?;
    check_array_size(ctx, bytes.len())?;
    Ok(bytes)
}

#[export_module]
#[expect(unreachable_pub, reason = "the macro only registers pub items")]
mod encoding_functions {
    /// Encodes a string or blob in lowercase hexadecimal.
    #[rhai_fn(return_raw)]
    pub fn hex(ctx: NativeCallContext, data: Dynamic) -> NativeResult<String> {
        let text = with_bytes(&ctx, &data, hex_of)?;
        check_string_size(&ctx, text.len())?;
        Ok(text)
    }

    /// Decodes hexadecimal. Spaces, colons and hyphens between the bytes are ignored.
    #[rhai_fn(return_raw)]
    pub fn from_hex(ctx: NativeCallContext, text: &str) -> NativeResult<Blob> {
        decoded(&ctx, unhex(text))
    }

    /// Encodes a string or blob in base64.
    #[rhai_fn(return_raw)]
    pub fn base64(ctx: NativeCallContext, data: Dynamic) -> NativeResult<String> {
        let text = with_bytes(&ctx, &data, |bytes| STANDARD.encode(bytes))?;
        check_string_size(&ctx, text.len())?;
        Ok(text)
    }

    /// Encodes a string or blob in URL-safe base64 (`-` and `_`), without padding.
    #[rhai_fn(return_raw)]
    pub fn base64_url(ctx: NativeCallContext, data: Dynamic) -> NativeResult<String> {
        let text = with_bytes(&ctx, &data, |bytes| URL_SAFE_NO_PAD.encode(bytes))?;
        check_string_size(&ctx, text.len())?;
        Ok(text)
    }

    /// Decodes standard or URL-safe base64, with or without padding.
    #[rhai_fn(return_raw)]
    pub fn from_base64(ctx: NativeCallContext, text: &str) -> NativeResult<Blob> {
        let is_url_safe = text.contains(['-', '_']);
        let engine = if is_url_safe { URL_SAFE_PAD_INDIFFERENT } else { STANDARD_PAD_INDIFFERENT };
        decoded(&ctx, engine.decode(text))
    }

    /// Decodes a blob as a UTF-8 string. Fails on invalid UTF-8.
    #[rhai_fn(return_raw)]
    pub fn text_of(ctx: NativeCallContext, blob: Blob) -> NativeResult<String> {
        check_string_size(&ctx, blob.len())?;
        String::from_utf8(blob).map_err(|error| failed(&ctx, error.utf8_error()))
    }
}
