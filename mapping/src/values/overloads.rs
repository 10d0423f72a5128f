//! Overloads that let every function accept every numeric type.
//!
//! Rhai resolves functions by exact argument types, so `sqrt(21)` is not found even though `sqrt(21.5)` is. Each
//! missing combination of types gets an overload that converts the numbers and calls the existing function. This covers
//! functions from Rhai, this crate and the host application.

use std::{any::TypeId, collections::BTreeMap};

use rhai::{Dynamic, Engine, EvalAltResult, FLOAT, INT, NativeCallContext};

use super::{Number, as_float, as_int, number_text};

/// A function's parameter types.
type Signature = Vec<TypeId>;

/// Integer operators that are built into Rhai's interpreter, and so are not listed among its functions.
const INTEGER_OPERATORS: [&str; 7] = ["&", "|", "^", "<<", ">>", "..", "..="];

/// Maximum number of numeric parameters to overload per function. Each one triples the number of overloads.
const NUMBERS_MAX: usize = 4;

pub(super) fn number_types() -> [TypeId; 3] {
    [TypeId::of::<INT>(), TypeId::of::<FLOAT>(), TypeId::of::<Number>()]
}

/// Adds overloads for all functions registered with the engine so far.
pub(crate) fn register(engine: &mut Engine) {
    for (name, mut known) in signatures(engine) {
        let mut originals = known.clone();
        // Every number converts to a float, but only some convert to an integer.
        originals
            .sort_by_key(|original| original.iter().filter(|parameter| **parameter == TypeId::of::<INT>()).count());
        for original in originals {
            for variant in variants(&original) {
                if !known.iter().any(|signature| accepts(signature, &variant)) {
                    let wanted = original.clone();
                    engine.register_raw_fn(&name, &variant, move |ctx, arguments| call(&ctx, &wanted, arguments));
                    known.push(variant);
                }
            }
        }
    }
}

/// Returns the signatures of functions, properties, indexers and integer-only operators, by name.
fn signatures(engine: &Engine) -> BTreeMap<String, Vec<Signature>> {
    let functions = engine.collect_fn_metadata(
        None,
        |info| {
            let is_global = info.namespace.is_empty() && info.metadata.name.starts_with(char::is_alphabetic);
            is_global.then(|| (info.metadata.name.to_string(), info.metadata.param_types.to_vec()))
        },
        true,
    );
    let operators = INTEGER_OPERATORS.map(|name| (name.to_owned(), vec![TypeId::of::<INT>(); 2]));
    let mut by_name: BTreeMap<String, Vec<Signature>> = BTreeMap::new();
    for (name, signature) in functions.into_iter().chain(operators) {
        by_name.entry(name).or_default().push(signature);
    }
    by_name
}

/// Returns every signature obtained by substituting each numeric type wherever the original has `INT` or `FLOAT`.
fn variants(original: &Signature) -> Vec<Signature> {
    let is_numeric = |place: &usize| [TypeId::of::<INT>(), TypeId::of::<FLOAT>()].contains(&original[*place]);
    let mut variants = vec![original.clone()];
    for place in (0..original.len()).filter(is_numeric).take(NUMBERS_MAX) {
        let with_each_type = |variant: Signature| {
            number_types().map(|number| [&variant[..place], &[number], &variant[place + 1..]].concat())
        };
        variants = variants.into_iter().flat_map(with_each_type).collect();
    }
    variants
}

fn accepts(signature: &Signature, arguments: &Signature) -> bool {
    let takes = |(parameter, argument): (&TypeId, &TypeId)| [*argument, TypeId::of::<Dynamic>()].contains(parameter);
    signature.len() == arguments.len() && signature.iter().zip(arguments).all(takes)
}

/// Calls the function with the `wanted` signature.
fn call(
    ctx: &NativeCallContext<'_>,
    wanted: &Signature,
    arguments: &mut [&mut Dynamic],
) -> Result<Dynamic, Box<EvalAltResult>> {
    // The first argument may be a script variable. Functions such as `set_bit` modify an integer in place, but a float
    // must be a copy, because it may be less precise than the variable.
    let mut floats = vec![None; wanted.len()];
    for ((argument, parameter), float) in arguments.iter_mut().zip(wanted).zip(&mut floats) {
        if *parameter == TypeId::of::<FLOAT>() {
            *float = as_float(argument).map(Dynamic::from_float);
        } else if *parameter == TypeId::of::<INT>() && !argument.is_int() {
            **argument = as_int(argument).ok_or_else(|| integer_required_message(ctx, argument))?.into();
        }
    }
    let pairs = arguments.iter_mut().zip(&mut floats);
    let mut converted: Vec<_> = pairs.map(|(argument, float)| float.as_mut().unwrap_or(argument)).collect();
    ctx.call_native_fn_raw(ctx.fn_name(), true, &mut converted)
}

fn integer_required_message(ctx: &NativeCallContext<'_>, number: &Dynamic) -> String {
    let number = number_text(number).unwrap_or_default();
    format!("`{}` requires a 64-bit integer, got {number} (hint: use `round` or `floor`)", ctx.fn_name())
}
