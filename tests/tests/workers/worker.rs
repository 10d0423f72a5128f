//! Workers as processes. `tests/interop/workers/README.md` describes their settings, jobs and ledgers.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use primer_harness::{ScratchDir, peers};
use serde_json::{Value, json};

/// The MQTT client that a worker uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Mosquitto,
    Paho,
    Aiomqtt,
    MqttJs,
    NodeRed,
    Rumqttc,
}

/// A running process that is killed on drop. Its output is printed if the test fails.
pub(crate) struct Worker {
    child: Child,
    folder: ScratchDir,
}

impl Kind {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Mosquitto => "mosquitto_sub",
            Self::Paho => "paho",
            Self::Aiomqtt => "aiomqtt",
            Self::MqttJs => "MQTT.js",
            Self::NodeRed => "Node-RED",
            Self::Rumqttc => "rumqttc",
        }
    }

    /// Returns true if the client sends PUBACK before the application sees the message, but can acknowledge with a
    /// publish instead.
    pub(crate) const fn acknowledges_on_receipt(self) -> bool {
        matches!(self, Self::Aiomqtt | Self::NodeRed)
    }

    /// Returns the program that runs a script with this client.
    pub(crate) fn interpreter(self) -> Command {
        match self {
            Self::Mosquitto => peers::command("mosquitto_sub"),
            Self::Paho => peers::python_with("paho.mqtt.client"),
            Self::Aiomqtt => peers::python_with("aiomqtt"),
            Self::MqttJs => peers::node_with_mqtt(),
            Self::NodeRed => peers::tool("node-red"),
            Self::Rumqttc => Command::new(env!("CARGO_BIN_EXE_rumqttc-worker")),
        }
    }
}

/// Returns the path of a file in `tests/interop/workers`.
pub(crate) fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("interop/workers").join(name)
}

impl Worker {
    pub(crate) fn start(kind: Kind, port: u16, version: u8, filters: &[&str], ledger: &Path) -> Self {
        let mut command = kind.interpreter();
        command.env("PORT", port.to_string()).env("VERSION", version.to_string());
        command.env("FILTERS", filters.join(" ")).env("LEDGER", ledger);
        match kind {
            Kind::Mosquitto => return Self::mosquitto_sub(command, port, version, filters, ledger),
            Kind::NodeRed => return Self::node_red(command, &flow(port, version, filters)),
            Kind::Paho => command.arg(script("paho_worker.py")),
            Kind::Aiomqtt => command.arg(script("aiomqtt_worker.py")),
            Kind::MqttJs => command.arg(script("mqttjs_worker.js")),
            Kind::Rumqttc => &mut command,
        };
        Self::of(command)
    }

    /// Starts an arbitrary command as a worker.
    pub(crate) fn of(command: Command) -> Self {
        Self::spawn(command, ScratchDir::new("worker"), None)
    }

    /// Starts Node-RED with a flow.
    pub(crate) fn node_red(mut command: Command, flow: &Value) -> Self {
        let folder = ScratchDir::new("worker");
        let flow = folder.write("flow.json", flow.to_string());
        command.arg("--settings").arg(script("node_red_settings.js")).arg("--userDir").arg(folder.path()).arg(flow);
        Self::spawn(command, folder, None)
    }

    pub(crate) fn has_ended(&mut self) -> bool {
        self.child.try_wait().expect("failed to poll the worker process").is_some()
    }

    /// Returns everything that the process has printed.
    pub(crate) fn output(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.folder.file("output")).unwrap_or_default()).into_owned()
    }

    /// Starts `mosquitto_sub`, whose output serves as the ledger. It treats the whole payload as the job name.
    fn mosquitto_sub(mut command: Command, port: u16, version: u8, filters: &[&str], ledger: &Path) -> Self {
        command.args(mosquitto_options(port, version)).args(["-F", "begin %p %t"]);
        command.args(filters.iter().flat_map(|filter| ["-t", filter]));
        let ledger = File::options().create(true).append(true).open(ledger).expect("the ledger");
        Self::spawn(command, ScratchDir::new("worker"), Some(ledger))
    }

    fn spawn(mut command: Command, folder: ScratchDir, stdout: Option<File>) -> Self {
        let output = || File::options().create(true).append(true).open(folder.file("output")).expect("a file");
        command.stdin(Stdio::null()).stdout(stdout.unwrap_or_else(output)).stderr(output());
        Self { child: command.spawn().unwrap_or_else(|error| panic!("failed to start {command:?}: {error}")), folder }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("output of a worker:\n{}", self.output());
        }
    }
}

/// Returns the options that connect mosquitto's clients to a broker at QoS 1.
pub(crate) fn mosquitto_options(port: u16, version: u8) -> [String; 8] {
    ["-h", "127.0.0.1", "-p", &port.to_string(), "-V", if version == 5 { "5" } else { "311" }, "-q", "1"]
        .map(String::from)
}

/// Returns a flow with one `mqtt in` node per filter, at QoS 2 as the editor suggests.
fn flow(port: u16, version: u8, filters: &[&str]) -> Value {
    let function = std::fs::read_to_string(script("node_red_function.js")).expect("the function");
    let mut nodes = vec![
        json!({"id": "tab", "type": "tab"}),
        json!({
            "id": "broker", "type": "mqtt-broker", "broker": "127.0.0.1", "port": port.to_string(),
            "protocolVersion": version.to_string(), "autoConnect": true, "cleansession": true, "keepalive": "60",
        }),
        json!({"id": "work", "type": "function", "z": "tab", "func": function, "outputs": 1, "wires": [["out"]]}),
        json!({"id": "out", "type": "mqtt out", "z": "tab", "broker": "broker", "topic": "", "qos": "", "wires": []}),
    ];
    nodes.extend(filters.iter().enumerate().map(|(index, filter)| {
        json!({
            "id": format!("in{index}"), "type": "mqtt in", "z": "tab", "broker": "broker", "topic": filter,
            "qos": "2", "datatype": "utf8", "wires": [["work"]],
        })
    }));
    nodes.into()
}
