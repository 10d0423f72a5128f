//! The `rule`, `every` and `silence` functions, which declare rules in a script.

use std::sync::Arc;

use parking_lot::Mutex;
use primer_core::address::QUEUE;
use rhai::{Dynamic, EvalAltResult, FnPtr, Map, Module, NativeCallContext, Position, Shared};

use crate::{
    call::LoadContext,
    duration::{self, shown},
    limits::RULES_PER_FILE_MAX,
    silence::Silence,
    source::RuleSource,
    timer::EVERY,
};

/// Maximum length of a rule identifier in bytes.
const ID_BYTES_MAX: usize = 64;

/// Rule as declared in a script, before it is compiled.
#[derive(Debug, Clone)]
pub(crate) struct DeclaredRule {
    pub(crate) id: String,
    pub(crate) source: RuleSource,
    pub(crate) options: Option<Map>,
    pub(crate) silence: Option<Silence>,
    pub(crate) function: FnPtr,
    pub(crate) at: Position,
}

/// Rules declared so far by the file that is being loaded. The engine holds the collector in its tag.
#[derive(Debug, Clone, Default)]
pub(crate) struct RuleCollector(pub(crate) Arc<Mutex<Vec<DeclaredRule>>>);

#[rhai::plugin::export_module]
#[expect(unreachable_pub, reason = "the macro only exports pub items")]
pub(crate) mod declarations {
    use rhai::{ImmutableString, plugin::*};

    use super::*;

    /// Defines a rule that calls `function` for each message. `id` is 1 to 64 characters from `A-Z a-z 0-9 . _ -`.
    /// `source` is a topic filter, an array of filters, `$queue/NAME`, `$dead/NAME` or `$log/NAME`.
    #[rhai_fn(name = "rule", return_raw)]
    pub fn rule(
        ctx: NativeCallContext,
        id: ImmutableString,
        source: Dynamic,
        function: FnPtr,
    ) -> Result<(), Box<EvalAltResult>> {
        declare(&ctx, &id, &source, None, None, function)
    }

    /// Defines a rule with [options](#options).
    #[rhai_fn(name = "rule", return_raw)]
    pub fn rule_with(
        ctx: NativeCallContext,
        id: ImmutableString,
        source: Dynamic,
        options: Map,
        function: FnPtr,
    ) -> Result<(), Box<EvalAltResult>> {
        declare(&ctx, &id, &source, Some(options), None, function)
    }

    /// Defines a timer rule, which runs at the end of each clock-aligned `period`, such as `"1m"`. For a rule that also
    /// handles messages, use the `every` option.
    #[rhai_fn(name = "every", return_raw)]
    pub fn every(
        ctx: NativeCallContext,
        id: ImmutableString,
        period: Dynamic,
        function: FnPtr,
    ) -> Result<(), Box<EvalAltResult>> {
        let options = Map::from([("every".into(), period)]);
        declare(&ctx, &id, &format!("{QUEUE}{EVERY}{id}").into(), Some(options), None, function)
    }

    /// Defines a rule that runs once for each topic that has been silent for the duration `after`, such as `"10m"`. The
    /// function receives the topic's last message. A topic is tracked from its first message.
    #[rhai_fn(name = "silence", return_raw)]
    pub fn silence(
        ctx: NativeCallContext,
        id: ImmutableString,
        source: Dynamic,
        after: Dynamic,
        function: FnPtr,
    ) -> Result<(), Box<EvalAltResult>> {
        silence_with(ctx, id, source, after, Map::new(), function)
    }

    /// Defines a silence rule with options. With `returns: true`, the function also runs for a topic's first message
    /// and for the first message after a silence. Check `msg.silent` to tell the cases apart.
    #[rhai_fn(name = "silence", return_raw)]
    pub fn silence_with(
        ctx: NativeCallContext,
        id: ImmutableString,
        source: Dynamic,
        after: Dynamic,
        mut options: Map,
        function: FnPtr,
    ) -> Result<(), Box<EvalAltResult>> {
        let silence = read_silence(&after, &mut options).map_err(|error| format!("rule {:?}: {error}", &*id))?;
        declare(&ctx, &id, &source, Some(options), Some(silence), function)
    }
}

/// Reads the options for silence rules and removes them from the map. The other options stay in the map.
fn read_silence(after: &Dynamic, options: &mut Map) -> Result<Silence, String> {
    let after = duration::of(after)?;
    if after.is_zero() {
        return Err("silence duration must be greater than zero".to_owned());
    }
    let reports_return = match options.remove("returns") {
        None => false,
        Some(value) => {
            value.as_bool().map_err(|_| format!("`returns` must be true or false, got {}", shown(&value)))?
        }
    };
    // Failing to record a message for silence tracking doesn't lose it. The failure is counted, and the message needs
    // no further handling.
    options.entry("on_error".into()).or_insert_with(|| "pass".into());
    Ok(Silence { after, reports_return })
}

/// Returns the functions for declaring rules, which are called at the top level of a file.
pub(crate) fn module() -> Shared<Module> {
    Shared::new(rhai::exported_module!(declarations))
}

fn declare(
    ctx: &NativeCallContext<'_>,
    id: &str,
    source: &Dynamic,
    options: Option<Map>,
    silence: Option<Silence>,
    function: FnPtr,
) -> Result<(), Box<EvalAltResult>> {
    let collector =
        ctx.tag().and_then(|tag| tag.read_lock::<LoadContext>()?.collector.clone().try_cast::<RuleCollector>());
    let collector = collector.ok_or("rules must be defined at the top level of a script, not inside a rule")?;
    let is_valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    if id.is_empty() || id.len() > ID_BYTES_MAX || !id.chars().all(is_valid) {
        return Err(format!(
            "invalid rule ID {:?}: must be 1 to {ID_BYTES_MAX} letters, digits, dots, underscores or hyphens",
            &id[..id.floor_char_boundary(80)]
        )
        .into());
    }
    let source = RuleSource::read(source).map_err(|error| format!("rule {id:?}: {error}"))?;
    let mut rules = collector.0.lock();
    if rules.len() >= RULES_PER_FILE_MAX {
        return Err(format!("too many rules in one script (maximum {RULES_PER_FILE_MAX})").into());
    }
    rules.push(DeclaredRule { id: id.to_owned(), source, options, silence, function, at: ctx.call_position() });
    Ok(())
}
