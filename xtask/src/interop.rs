//! `cargo xtask interop`: runs the tests with third-party clients. Lists the required programs, and fails if a program
//! is missing: no test is skipped.

use std::process::{Command, Stdio};

use anyhow::{Result, bail};

use crate::{check, workspace::Workspace};

/// A program that the tests need.
struct Peer {
    name: &'static str,
    /// Shell command that succeeds if the program is installed.
    probe: &'static str,
    /// Command that installs the program.
    install: &'static str,
}

/// Required programs. The paths are those that `.ci/run` uses for programs outside the system.
const PEERS: &[Peer] = &[
    Peer {
        name: "mosquitto_pub, mosquitto_sub, mosquitto_rr",
        probe: "command -v mosquitto_pub && command -v mosquitto_sub && command -v mosquitto_rr",
        install: "apt install mosquitto-clients",
    },
    Peer {
        name: "mosquitto (the broker, for the migration)",
        probe: "PATH=$PATH:/usr/sbin command -v mosquitto && PATH=$PATH:/usr/sbin command -v mosquitto_passwd",
        install: "apt install mosquitto",
    },
    Peer {
        name: "paho-mqtt for Python",
        probe: "target/interop/venv/bin/python -c 'import paho.mqtt.client'",
        install: "python3 -m venv target/interop/venv; target/interop/venv/bin/pip install paho-mqtt",
    },
    Peer {
        name: "gmqtt for Python",
        probe: "target/interop/venv/bin/python -c 'import gmqtt'",
        install: "target/interop/venv/bin/pip install gmqtt",
    },
    Peer {
        name: "aiomqtt for Python",
        probe: "target/interop/venv/bin/python -c 'import aiomqtt'",
        install: "target/interop/venv/bin/pip install aiomqtt",
    },
    Peer {
        name: "Node-RED",
        probe: "test -d target/interop/node_modules/node-red",
        install: "npm install --prefix target/interop node-red@4",
    },
    Peer {
        name: "MQTT.js for Node",
        probe: "command -v node && test -d target/interop/node_modules/mqtt",
        install: "apt install nodejs npm; npm install --prefix target/interop mqtt",
    },
];

/// Modules of the tests that use the programs.
const MODULES: [&str; 3] = ["interop::", "migration::", "workers::"];

pub(crate) fn run(workspace: &Workspace) -> Result<()> {
    let mut missing = Vec::new();
    for peer in PEERS {
        let is_there = is_there(workspace, peer)?;
        println!("{} {}", if is_there { "found  " } else { "missing" }, peer.name);
        if !is_there {
            missing.push(format!("  {}: {}", peer.name, peer.install));
        }
    }
    if !missing.is_empty() {
        bail!(
            "these have to be installed (.ci/run does it, with the versions that are tested):\n{}",
            missing.join("\n")
        );
    }
    check::cargo(workspace, &[["test", "--workspace", "--test", "program", "--"].as_slice(), &MODULES].concat())
}

fn is_there(workspace: &Workspace, peer: &Peer) -> Result<bool> {
    let status = Command::new("sh")
        .args(["-c", peer.probe])
        .current_dir(workspace.root())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()?;
    Ok(status.success())
}
