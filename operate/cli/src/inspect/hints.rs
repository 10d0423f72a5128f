//! Makes the commands in alarm hints run as written. The broker writes the hints, but only the CLI knows which options
//! were needed to reach it.

use clap::Command;
use primer_broker::diagnostics::model::Finding;

use crate::control::TargetArgs;

/// Start of a command in a hint.
const COMMAND_START: &str = "`primer ";

/// Adds the options that selected the broker, such as `-p 1884`, to the commands in each alarm's hint.
pub(super) fn add_address(alarms: &mut [Finding], target: &TargetArgs) {
    let options = target.address_options();
    if options.is_empty() || alarms.is_empty() {
        return;
    }
    let program = crate::program();
    for alarm in alarms {
        alarm.hint = with_options(&program, &alarm.hint, &options);
    }
}

/// Inserts `options` after the name of each command that connects to a broker. A command that is followed by "on", as
/// in "on node X", is meant for another node and stays unchanged.
fn with_options(program: &Command, hint: &str, options: &str) -> String {
    let mut parts = hint.split(COMMAND_START);
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let mut command = program;
        let mut names = Vec::new();
        for word in part.split([' ', '`']) {
            let Some(subcommand) = command.find_subcommand(word) else { break };
            command = subcommand;
            names.push(word);
        }
        let connects = command.get_arguments().any(|option| option.get_long() == Some("context"));
        let is_for_other_node = part.split_once('`').is_some_and(|(_, after)| after.starts_with(" on "));
        let (name, rest) = part.split_at(names.join(" ").len());
        result.push_str(COMMAND_START);
        result.push_str(name);
        if connects && !is_for_other_node {
            result.push(' ');
            result.push_str(options);
        }
        result.push_str(rest);
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_added_only_to_commands_for_this_broker() {
        let program = crate::program();
        assert_eq!(
            with_options(&program, "run `primer cluster forget a` and `primer rule ls`", "-p 1884"),
            "run `primer cluster forget -p 1884 a` and `primer rule ls -p 1884`"
        );
        for hint in ["run `primer cluster resume` on it", "run `primer init --renew`", "increase `--disk-limit`", ""] {
            assert_eq!(with_options(&program, hint, "-p 1884"), hint);
        }
    }
}
