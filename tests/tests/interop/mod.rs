//! Primer with third-party clients, and at its limits.
//!
//! Each test starts its own broker. The scripts for Python and Node are in `tests/interop`.

mod bridges;
mod devices;
mod gmqtt;
mod home;
mod limits;
mod mosquitto;
mod mqttjs;
mod paho;
mod rumqttc;
mod support;
