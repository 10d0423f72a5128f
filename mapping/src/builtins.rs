//! The script functions that Primer adds to Rhai's, grouped by section. The reference is generated from these modules,
//! so it is always complete.

mod actions;
mod message;
mod properties;

use std::sync::LazyLock;

use rhai::{Shared, exported_module};

pub(crate) use self::actions::ScriptVerdict;
use crate::{functions, state};

/// A section of the reference and its functions.
pub(crate) struct ReferenceSection {
    pub(crate) title: &'static str,
    /// Introduction to the section, in Markdown.
    pub(crate) text: &'static str,
    pub(crate) module: Shared<rhai::Module>,
}

/// All sections, in the order they appear in the reference.
pub(crate) static SECTIONS: LazyLock<Vec<ReferenceSection>> = LazyLock::new(|| {
    let section = |title, text, module: rhai::Module| ReferenceSection { title, text, module: Shared::new(module) };
    let mut sections = vec![
        section(
            "The message",
            "A rule receives the message as its parameter. Messages are values, so `let copy = msg;` creates an \
             independent copy. Missing properties are `()`. Assigning an invalid value, such as a QoS of 3, fails \
             immediately. In an `ingress` rule, changes to the message affect what is delivered.",
            exported_module!(message::message_functions),
        ),
        section(
            "Message properties",
            "MQTT 5.0 properties. User properties are called `headers`. Each name maps to a string, or to an array \
             of strings if the name occurs more than once.",
            exported_module!(properties::property_functions),
        ),
        section(
            "Outputs",
            "Outputs take effect only if the call succeeds. They are committed atomically with the state changes \
             and the acknowledgment of the message. A payload can be a string, a blob, a map or array (encoded as \
             JSON), or a number or boolean (encoded as text). You can also pass a message instead of a payload.",
            exported_module!(actions::output_functions),
        ),
        section(
            "Verdicts",
            "A rule's return value is its verdict: `ok`, `drop`, or the result of one of the functions below. \
             Returning a message means `ok` with that message. Any other value is treated as `ok`.",
            exported_module!(actions::verdict_functions),
        ),
        section(
            "State",
            "Each rule has a key-value store that persists across messages and restarts. The sliding window \
             functions (`average`, `sum`, `min`, `max`, `count`) take a window size, which is either a number of \
             values (1 to 512) or a duration (`\"5m\"`). Each function keeps one window per key, so use different \
             keys for different sizes. Time windows have a resolution of 1/256 of their length. Durations are \
             measured by `now()`, except in `rate_of`.",
            state::module(),
        ),
        section(
            "Tumbling windows",
            "Tumbling windows do not overlap and are aligned to the clock, for example one per minute. Messages are \
             assigned by publish time, even if the rule is running behind. Set the `every` option so that windows \
             close even when no more messages arrive.",
            state::tumbling::module(),
        ),
        section("Sparkplug B", "", state::sparkplug::module()),
    ];
    sections.extend(functions::modules().map(|(title, module)| section(title, "", module)));
    sections
});
