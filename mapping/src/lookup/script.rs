//! Script functions `lookup`, `lookup_table` and `protobuf`.

use std::sync::Arc;

use rhai::{Blob, Dynamic, EvalAltResult, FuncRegistration, Map, Module, NativeCallContext, Position};

#[cfg(feature = "protobuf")]
use super::protobuf::decode;
use super::{LookupTable, LookupTables, read::key_of};
use crate::failure::NativeResult;

/// Returns the functions for reading these tables.
pub(crate) fn module(lookups: &Arc<LookupTables>) -> Module {
    let mut module = Module::new();
    let tables = Arc::clone(lookups);
    declared(&["table: &str", "key: string or INT", "map, value or ()"], &[
        "/// Returns the row for a key as a map, or `()` if the key is not found. Fails if the table does not exist.",
    ])
    .set_into_module(&mut module, move |ctx: NativeCallContext, table: &str, key: Dynamic| -> NativeResult<Dynamic> {
        Ok(row(&ctx, &tables, table, &key)?.unwrap_or_default())
    });
    let tables = Arc::clone(lookups);
    declared(
        &["table: &str", "key: string or INT", "column: &str", "value or ()"],
        &["/// Returns one column of the row for a key, or `()` if the key is not found or the cell is empty."],
    )
    .set_into_module(&mut module, move |ctx: NativeCallContext, table: &str, key: Dynamic, column: &str| {
        cell(&ctx, &tables, table, &key, column).map(Option::unwrap_or_default)
    });
    let tables = Arc::clone(lookups);
    declared(
        &["table: &str", "key: string or INT", "column: &str", "default: ?", "value"],
        &["/// Returns one column of the row for a key, or `default` if there is no value."],
    )
    .set_into_module(
        &mut module,
        move |ctx: NativeCallContext, table: &str, key: Dynamic, column: &str, default: Dynamic| {
            cell(&ctx, &tables, table, &key, column).map(|value| value.unwrap_or(default))
        },
    );
    let tables = Arc::clone(lookups);
    FuncRegistration::new("lookup_table")
        .in_global_namespace()
        .with_params_info(["table: &str", "Map"])
        .with_comments([
            "/// Returns the whole table as a map from keys to rows. Fails if the table exceeds the map size limit.",
        ])
        .set_into_module(&mut module, move |ctx: NativeCallContext, table: &str| all(&ctx, &tables, table));
    let tables = Arc::clone(lookups);
    FuncRegistration::new("protobuf")
        .in_global_namespace()
        .with_params_info(["message_type: &str", "bytes: Blob", "Map"])
        .with_comments([
            "/// Decodes a Protocol Buffers message, as in `protobuf(\"plant.Reading\", msg.payload)`. Types are \
             loaded from `NAME.desc` files in the rules directory. Fields keep their `.proto` names, and enum \
             values become strings. An absent field is `()` if it tracks presence, and otherwise has its default \
             value.",
        ])
        .set_into_module(&mut module, move |name: &str, bytes: Blob| -> NativeResult<Dynamic> {
            decode(&tables, name, &bytes).map_err(|why| format!("protobuf: {why}").into())
        });
    module
}

#[cfg(not(feature = "protobuf"))]
pub(super) const NO_PROTOBUF: &str = "this binary was built without the `protobuf` feature";

#[cfg(not(feature = "protobuf"))]
fn decode(_: &LookupTables, _: &str, _: &[u8]) -> Result<Dynamic, String> {
    Err(NO_PROTOBUF.to_owned())
}

fn declared(params: &[&str], comments: &[&str]) -> FuncRegistration {
    FuncRegistration::new("lookup").in_global_namespace().with_params_info(params).with_comments(comments)
}

fn table(ctx: &NativeCallContext, lookups: &LookupTables, name: &str) -> NativeResult<Arc<LookupTable>> {
    lookups.table(name).ok_or_else(|| {
        let what = match lookups.names().as_slice() {
            [] => "no tables are loaded".to_owned(),
            names => format!("available: {}", names.join(", ")),
        };
        format!("{}: table {name:?} not found ({what})", ctx.fn_name()).into()
    })
}

fn with_row<R>(
    ctx: &NativeCallContext,
    lookups: &LookupTables,
    name: &str,
    key: &Dynamic,
    act: impl FnOnce(&LookupTable, &Dynamic) -> NativeResult<R>,
) -> NativeResult<Option<R>> {
    let table = table(ctx, lookups, name)?;
    let row = match key.as_immutable_string_ref() {
        Ok(text) => table.rows.get(text.as_str()),
        Err(found) => {
            let key = key_of(key)
                .ok_or_else(|| format!("{}: key must be a string or integer, got {found}", ctx.fn_name()))?;
            table.rows.get(&key)
        }
    };
    row.map(|row| act(&table, row)).transpose()
}

fn row(ctx: &NativeCallContext, lookups: &LookupTables, name: &str, key: &Dynamic) -> NativeResult<Option<Dynamic>> {
    with_row(ctx, lookups, name, key, |_, row| Ok(row.clone()))
}

fn cell(
    ctx: &NativeCallContext,
    lookups: &LookupTables,
    name: &str,
    key: &Dynamic,
    column: &str,
) -> NativeResult<Option<Dynamic>> {
    let cell = with_row(ctx, lookups, name, key, |table, row| {
        if !table.columns.is_empty() && !table.columns.iter().any(|known| known == column) {
            let known = table.columns.join(", ");
            return Err(format!(
                "{}: column {column:?} not found in table {name:?} (available: {known})",
                ctx.fn_name()
            )
            .into());
        }
        Ok(row.as_map_ref().ok().and_then(|map| map.get(column).cloned()))
    })?;
    Ok(cell.flatten().filter(|value| !value.is_unit()))
}

fn all(ctx: &NativeCallContext, lookups: &LookupTables, name: &str) -> NativeResult<Map> {
    let table = table(ctx, lookups, name)?;
    let limit = ctx.engine().max_map_size();
    if limit != 0 && table.rows.len() > limit {
        let what = format!("`{}` result of {} entries exceeds the limit of {limit}", ctx.fn_name(), table.rows.len());
        return Err(EvalAltResult::ErrorDataTooLarge(what, Position::NONE).into());
    }
    Ok(table.rows.iter().map(|(key, row)| (key.as_str().into(), row.clone())).collect())
}
