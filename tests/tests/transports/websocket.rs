//! MQTT over WebSocket, plain and secure.

use primer_harness::{Broker, Client, peers};
use tungstenite::client::IntoClientRequest;
use tungstenite::protocol::frame::coding::CloseCode;
use tungstenite::{Error, Message};

use crate::transports::fixture::{TestDir, address, assert_publish_delivered, port};

const CONFIG: &str = "[listeners.ws.default]\nbind = '127.0.0.1:0'\n";
const CONNECT: &[u8] = b"\x10\x10\0\x04MQTT\x04\x02\0\x3c\0\x04test";

type Socket = tungstenite::WebSocket<tungstenite::stream::MaybeTlsStream<std::net::TcpStream>>;

fn open(broker: &Broker, headers: &[(&'static str, &str)]) -> Result<Socket, Error> {
    let mut request = format!("ws://{}/mqtt", address(broker, "ws:default")).into_client_request().unwrap();
    for (name, value) in headers {
        request.headers_mut().insert(*name, value.parse().unwrap());
    }
    tungstenite::connect(request).map(|(socket, response)| {
        assert_eq!(response.headers()["sec-websocket-protocol"], "mqtt"); // [MQTT-6.0.0-4]
        socket
    })
}

fn connected(broker: &Broker) -> Socket {
    let mut socket = open(broker, &[("sec-websocket-protocol", "mqtt")]).expect("a WebSocket");
    socket.send(Message::Binary(CONNECT.into())).unwrap();
    assert_eq!(bytes(&mut socket, 4), [0x20, 2, 0, 0]);
    socket
}

/// Reads `count` bytes from binary frames.
#[track_caller]
fn bytes(socket: &mut Socket, count: usize) -> Vec<u8> {
    let mut got = Vec::new();
    while got.len() < count {
        match socket.read().expect("a frame") {
            Message::Binary(bytes) => got.extend_from_slice(&bytes), // [MQTT-6.0.0-1]
            other => panic!("{other:?}"),
        }
    }
    got
}

#[test]
#[ignore = "needs MQTT.js"]
fn clients_connect_over_ws_and_wss() {
    let (dir, _) = TestDir::with_certificates();
    let tls = "certfile = 'server.pem'\nkeyfile = 'server.key'\n";
    let broker = dir.serve(&format!("{CONFIG}[listeners.wss.default]\nbind = '127.0.0.1:0'\npath = '/x'\n{tls}"));
    assert_publish_delivered(&broker, &["--ws", "-p", &port(&broker, "ws:default")]);
    let secure = port(&broker, "wss:default");
    let mut node = peers::node_with_mqtt();
    let script = "const mqtt = require('mqtt'); const fs = require('fs');\
                  const ca = fs.readFileSync(process.argv[2]);\
                  const c = mqtt.connect(process.argv[1], { ca, reconnectPeriod: 0 });\
                  c.on('error', (e) => { console.error(e); process.exit(1); });\
                  c.on('connect', () => c.publish('js', 'secure', { qos: 1 }, () => c.end(() => process.exit(0))));";
    let mut sub = Client::v5(broker.addr(), "sub");
    sub.subscribe("js", 1);
    let url = format!("wss://localhost:{secure}/x");
    let output = node.args(["-e", script, &url, &dir.arg("ca.pem")]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(&*sub.recv().payload, b"secure");
}

/// Packets don't need to be aligned with frame boundaries [MQTT-6.0.0-2].
#[test]
fn packets_may_span_frames() {
    let dir = TestDir::new();
    let broker = dir.serve(CONFIG);
    let mut socket = open(&broker, &[("sec-websocket-protocol", "chat, mqtt")]).expect("a WebSocket");
    for byte in CONNECT {
        socket.send(Message::Binary(vec![*byte].into())).unwrap();
    }
    assert_eq!(bytes(&mut socket, 4), [0x20, 2, 0, 0]);
    socket.send(Message::Binary(b"\xc0\0\xc0\0\xc0".as_slice().into())).unwrap();
    socket.send(Message::Ping(b"here?".as_slice().into())).unwrap();
    socket.send(Message::Binary(b"\0".as_slice().into())).unwrap();
    let mut got = Vec::new();
    let mut has_pong = false;
    while got.len() < 6 || !has_pong {
        match socket.read().unwrap() {
            Message::Binary(bytes) => got.extend_from_slice(&bytes),
            Message::Pong(payload) => has_pong = &*payload == b"here?",
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(got, b"\xd0\0\xd0\0\xd0\0");
}

/// Non-binary data frames close the connection [MQTT-6.0.0-1].
#[test]
fn text_frame_closes_connection() {
    let dir = TestDir::new();
    let broker = dir.serve(CONFIG);
    let mut socket = connected(&broker);
    socket.send(Message::Text("hello".into())).unwrap();
    let Message::Close(Some(frame)) = socket.read().unwrap() else { panic!("no close frame") };
    assert_eq!(frame.code, CloseCode::Unsupported);
    let _line = broker.wait_for_line("Client test disconnected");
}

/// The client must offer the subprotocol `mqtt`, and the server confirms it [MQTT-6.0.0-3] [MQTT-6.0.0-4].
#[test]
fn invalid_upgrade_request_gets_http_error() {
    let dir = TestDir::new();
    let broker = dir.serve(&format!("{CONFIG}origins = ['https://plant.example']\n"));
    let status = |headers: &[(&'static str, &str)]| match open(&broker, headers) {
        Err(Error::Http(response)) => response.status().as_u16(),
        other => panic!("{other:?}"),
    };
    assert_eq!(status(&[]), 400);
    assert_eq!(status(&[("sec-websocket-protocol", "chat")]), 400);
    assert_eq!(status(&[("sec-websocket-protocol", "mqtt"), ("origin", "https://evil.example")]), 403);
    let mine = [("sec-websocket-protocol", "mqtt"), ("origin", "https://plant.example")];
    assert!(open(&broker, &mine).is_ok());
    let url = format!("http://{}/", address(&broker, "ws:default"));
    let wrong = url.replace("http", "ws").into_client_request().unwrap();
    match tungstenite::connect(wrong) {
        Err(Error::Http(response)) => assert_eq!(response.status().as_u16(), 404),
        other => panic!("{other:?}"),
    }
    let _line = broker.wait_for_line("evil.example");
}

/// Dashboards written for mosquitto request `/`, `/mqtt` or `/ws`, so an imported listener accepts any path.
#[test]
fn wildcard_path_accepts_any_path() {
    let dir = TestDir::new();
    let broker = dir.serve(&format!("{CONFIG}path = '*'\n"));
    for path in ["", "/", "/ws", "/mqtt", "/a/b?c=d"] {
        let url = format!("ws://{}{path}", address(&broker, "ws:default"));
        let mut request = url.into_client_request().unwrap();
        request.headers_mut().insert("sec-websocket-protocol", "mqtt".parse().unwrap());
        assert!(tungstenite::connect(request).is_ok(), "{path}");
    }
}

/// Simulates a browser that disappears without a DISCONNECT.
#[test]
fn will_is_published_when_websocket_drops() {
    let dir = TestDir::new();
    let broker = dir.serve(CONFIG);
    let mut sub = Client::v5(broker.addr(), "sub");
    sub.subscribe("will", 1);
    let mut socket = open(&broker, &[("sec-websocket-protocol", "mqtt")]).expect("a WebSocket");
    let connect = b"\x10\x1c\0\x04MQTT\x04\x06\0\x3c\0\x04page\0\x04will\0\x04gone";
    socket.send(Message::Binary(connect.as_slice().into())).unwrap();
    assert_eq!(bytes(&mut socket, 4), [0x20, 2, 0, 0]);
    drop(socket);
    assert_eq!(&*sub.recv().payload, b"gone");
}

#[track_caller]
fn check_with_mqttjs(name: &str) {
    for version in ["4", "5"] {
        let dir = TestDir::new();
        let broker = dir.serve(CONFIG);
        let mut node = peers::node_with_mqtt();
        let script = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("interop/mqttjs_checks.js");
        let port = port(&broker, "ws:default");
        let output = node.arg(script).args([&*port, name, version, "ws"]).output().unwrap();
        assert!(output.status.success(), "{name}: {output:?}");
    }
}

#[test]
#[ignore = "needs MQTT.js"]
fn mqttjs_sends_and_receives_at_every_qos() {
    check_with_mqttjs("pubsub");
}

#[test]
#[ignore = "needs MQTT.js"]
fn mqttjs_receives_1000_messages_in_order() {
    check_with_mqttjs("many");
}

#[test]
#[ignore = "needs MQTT.js"]
fn mqttjs_resumes_a_session() {
    check_with_mqttjs("session");
}

#[test]
#[ignore = "needs MQTT.js"]
fn mqttjs_will_is_published() {
    check_with_mqttjs("will");
}

#[test]
#[ignore = "needs paho-mqtt"]
fn paho_speaks_websocket() {
    let dir = TestDir::new();
    let broker = dir.serve(CONFIG);
    let mut python = peers::python_with("paho.mqtt.client");
    let script = "import sys, queue\n\
                  import paho.mqtt.client as mqtt\n\
                  got = queue.Queue()\n\
                  c = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, transport='websockets', protocol=5)\n\
                  c.ws_set_options(path='/mqtt')\n\
                  c.on_connect = lambda c, u, f, r, p: c.subscribe('big', 1)\n\
                  c.on_subscribe = lambda c, u, m, r, p: c.publish('big', b'x' * 300000, 1)\n\
                  c.on_message = lambda c, u, m: got.put(m.payload)\n\
                  c.connect('127.0.0.1', int(sys.argv[1])); c.loop_start()\n\
                  assert got.get(timeout=20) == b'x' * 300000\n";
    let output = python.args(["-c", script, &port(&broker, "ws:default")]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// A web page in a local browser can come from anywhere, so it may not send commands. Neither may a client behind a
/// local proxy.
#[test]
fn browser_and_proxied_clients_cannot_send_commands() {
    let dir = TestDir::new();
    let broker = dir.serve(CONFIG);
    let request = br#"{"commands":[{"command":"listQueues"}]}"#;
    let topic = b"$CONTROL/queue/v1";
    let body = [&[0, 17][..], topic, &[0, 1], request].concat();
    let publish = [&[0x32, u8::try_from(body.len()).unwrap()][..], &body].concat();
    let program = open(&broker, &[("sec-websocket-protocol", "mqtt")]).expect("a WebSocket");
    let page = open(&broker, &[("sec-websocket-protocol", "mqtt"), ("origin", "http://localhost")]);
    let proxied = open(&broker, &[("sec-websocket-protocol", "mqtt"), ("x-forwarded-for", "192.0.2.7")]);
    let others = [page, proxied].map(|socket| (socket.expect("a WebSocket"), false));
    for (mut socket, may) in [(program, true)].into_iter().chain(others) {
        socket.send(Message::Binary(CONNECT.into())).unwrap();
        assert_eq!(bytes(&mut socket, 4), [0x20, 2, 0, 0]);
        socket.send(Message::Binary(publish.clone().into())).unwrap();
        match socket.read() {
            Ok(Message::Binary(puback)) => assert!(may && *puback == [0x40, 2, 0, 1], "{puback:?}"),
            other => assert!(!may, "{other:?}"),
        }
    }
}
