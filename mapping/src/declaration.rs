//! Declaration of rules in a script: the functions `rule`, `every` and `silence`.

use std::sync::Arc;

use parking_lot::Mutex;
use primer_core::address::QUEUE;
use rhai::{Dynamic, EvalAltResult, FnPtr, Map, Module, NativeCallContext, Position, Shared};

use crate::{
    call::Loading,
    duration::{self, shown},
    limits::RULES_PER_FILE_MAX,
    silence::Silence,
    source::Source,
    timer::EVERY,
};

/// Maximum length of a rule identifier in bytes.
const ID_BYTES_MAX: usize = 64;

/// Rule as declared in a script, before it is compiled.
#[derive(Debug, Clone)]
pub(crate) struct Declared {
    pub(crate) id: String,
    pub(crate) source: Source,
    pub(crate) options: Option<Map>,
    pub(crate) silence: Option<Silence>,
    pub(crate) function: FnPtr,
    pub(crate) at: Position,
}

/// Rules declared so far by the file that is being loaded. The engine holds the collector in its tag.
#[derive(Debug, Clone, Default)]
pub(crate) struct Collector(pub(crate) Arc<Mutex<Vec<Declared>>>);

#[rhai::plugin::export_module]
#[expect(unreachable_pub, reason = "the macro exports what is pub")]
pub(crate) mod declarations {
    use rhai::{ImmutableString, plugin::*};

    use super::*;

    /// Makes a rule: its identifier (1 to 64 of `A-Z a-z 0-9 . _ -`), its source (a topic filter, an array of them,
    /// `$queue/NAME`, `$dead/NAME` or `$log/NAME`), and the function that is called with each message.
    #[rhai_fn(name = "rule", return_raw)]
    pub fn rule(
        ctx: NativeCallContext,
        id: ImmutableString,
        source: Dynamic,
        function: FnPtr,
    ) -> Result<(), Box<EvalAltResult>> {
        declare(&ctx, &id, &source, None, None, function)
    }

    /// The same with options.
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

    /// Makes a rule without messages, whose function is called at the end of each period of the clock (as `"1m"`). A
    /// rule that needs both has the option `every`.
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

    /// Makes a rule that notices silence: its function is called once for each topic that has sent nothing for a time
    /// (`after`, as `"10m"`), with the last message. A topic counts from its first message on.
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

    /// The same with options. With `returns: true` the function is called as well with the message with which a topic
    /// begins, or returns; `msg.silent` tells the two apart.
    #[rhai_fn(name = "silence", return_raw)]
    pub fn silence_with(
        ctx: NativeCallContext,
        id: ImmutableString,
        source: Dynamic,
        after: Dynamic,
        mut options: Map,
        function: FnPtr,
    ) -> Result<(), Box<EvalAltResult>> {
        let silence = read_silence(&after, &mut options).map_err(|error| format!("silence {:?}: {error}", &*id))?;
        declare(&ctx, &id, &source, Some(options), Some(silence), function)
    }
}

/// Reads the options for silence rules and removes them from the map. The other options stay in the map.
fn read_silence(after: &Dynamic, options: &mut Map) -> Result<Silence, String> {
    let after = duration::of(after)?;
    if after.is_zero() {
        return Err("a silence has a length".to_owned());
    }
    let tells_return = match options.remove("returns") {
        None => false,
        Some(value) => value.as_bool().map_err(|_| format!("returns is true or false, and not {}", shown(&value)))?,
    };
    // A message that cannot be recorded for silence is not lost: the failure is counted, and the
    // message needs no handling.
    options.entry("on_error".into()).or_insert_with(|| "pass".into());
    Ok(Silence { after, tells_return })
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
    let collector = ctx.tag().and_then(|tag| tag.read_lock::<Loading>()?.collector.clone().try_cast::<Collector>());
    let collector = collector.ok_or("rule() is for the file itself: a rule cannot make rules")?;
    let is_valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    if id.is_empty() || id.len() > ID_BYTES_MAX || !id.chars().all(is_valid) {
        return Err(format!(
            "the identifier {:?} is not one: 1 to {ID_BYTES_MAX} of A-Z a-z 0-9 . _ -",
            &id[..id.floor_char_boundary(80)]
        )
        .into());
    }
    let source = Source::read(source).map_err(|error| format!("rule {id:?}: {error}"))?;
    let mut rules = collector.0.lock();
    if rules.len() >= RULES_PER_FILE_MAX {
        return Err(format!("a file has at most {RULES_PER_FILE_MAX} rules").into());
    }
    rules.push(Declared { id: id.to_owned(), source, options, silence, function, at: ctx.call_position() });
    Ok(())
}
