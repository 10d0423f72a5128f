//! `cargo xtask sim`: runs the simulator of whole brokers (`tests/simulation`).

use anyhow::{Result, bail};

use crate::workspace::Workspace;

/// Options that take a number, each with the variable that the simulator reads.
const NUMBERS: [(&str, &str); 3] =
    [("--seed", "PRIMER_SEED"), ("--seeds", "PRIMER_SEEDS"), ("--from", "PRIMER_FIRST_SEED")];

/// Number of seeds without `--seeds`, as in CI.
const SEEDS: &str = "500";

pub(crate) fn run(workspace: &Workspace, mut options: &[&str]) -> Result<()> {
    // With `--workspace` the dependencies have the features of the other tests, and are not built again.
    let test = ["test", "--quiet", "--workspace", "--test", "simulation", "--", "--nocapture", "sweep::seeds_keep"];
    let mut command = workspace.cargo(&test);
    command.env("PRIMER_SEEDS", SEEDS);
    loop {
        options = match options {
            [] => break,
            ["--record", rest @ ..] => {
                command.env("PRIMER_RECORD", "1");
                rest
            }
            [option, rest @ ..] => {
                let Some((_, variable)) = NUMBERS.iter().find(|(known, _)| known == option) else {
                    bail!("sim has no option {option}: it takes --seed N, --seeds N, --from N and --record");
                };
                let Some(number) = rest.first().filter(|text| text.parse::<u64>().is_ok()) else {
                    bail!("{option} takes a number");
                };
                command.env(variable, number);
                &rest[1..]
            }
        };
    }
    if !command.status()?.success() {
        bail!("the simulator has failed; its output above says why");
    }
    Ok(())
}
