//! Script functions for JSON and CBOR.

use rhai::{Blob, Dynamic, ImmutableString, Map, Module, NativeCallContext, plugin::*};

use super::{NativeResult, check_array_size, check_string_size, failed, with_bytes};
use crate::values;

pub(super) fn module() -> Module {
    exported_module!(format_functions)
}

fn written(ctx: &NativeCallContext, value: &Dynamic) -> NativeResult<ImmutableString> {
    let json = values::to_json(value).map_err(|error| failed(ctx, error))?;
    check_string_size(ctx, json.len())?;
    String::from_utf8(json).map(Into::into).map_err(|error| failed(ctx, error))
}

#[export_module]
#[expect(unreachable_pub, reason = "the macro only registers pub items")]
mod format_functions {
    /// Parses a string or blob as JSON. Numbers keep their full precision. Objects become maps, sorted by key.
    #[rhai_fn(return_raw)]
    pub fn json(ctx: NativeCallContext, text: Dynamic) -> NativeResult<Dynamic> {
        with_bytes(&ctx, &text, values::from_json)?.map_err(|error| failed(&ctx, error))
    }

    /// Parses a string as JSON. Equivalent to `json`.
    #[rhai_fn(return_raw)]
    pub fn parse_json(ctx: NativeCallContext, text: &str) -> NativeResult<Dynamic> {
        values::from_json(text.as_bytes()).map_err(|error| failed(&ctx, error))
    }

    /// Encodes a value as JSON. Fails on blobs. NaN and infinity become `null`.
    #[rhai_fn(return_raw)]
    pub fn to_json(ctx: NativeCallContext, value: Dynamic) -> NativeResult<ImmutableString> {
        written(&ctx, &value)
    }

    /// Encodes a map as JSON.
    #[rhai_fn(name = "to_json", return_raw)]
    pub fn map_to_json(ctx: NativeCallContext, map: Map) -> NativeResult<ImmutableString> {
        written(&ctx, &map.into())
    }

    /// Decodes a CBOR blob. Tags other than number tags are ignored, and map keys become strings.
    #[rhai_fn(return_raw)]
    pub fn cbor(ctx: NativeCallContext, bytes: Dynamic) -> NativeResult<Dynamic> {
        with_bytes(&ctx, &bytes, values::from_cbor)?.map_err(|error| failed(&ctx, error))
    }

    /// Encodes a value as CBOR.
    #[rhai_fn(return_raw)]
    pub fn to_cbor(ctx: NativeCallContext, value: Dynamic) -> NativeResult<Blob> {
        let cbor = values::to_cbor(&value).map_err(|error| failed(&ctx, error))?;
        check_array_size(&ctx, cbor.len())?;
        Ok(cbor)
    }
}
