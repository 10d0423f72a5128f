//! Tests of the real program that see only what MQTT clients see. CI runs them a second time with their clients dealt
//! over two nodes (`PRIMER_TEST_TWIN`).

mod groups;
mod queues;
mod v311;
mod v5;
