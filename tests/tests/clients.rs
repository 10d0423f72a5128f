//! End-to-end tests that observe only what MQTT clients can see. CI runs them a second time with the clients spread
//! across two nodes (`PRIMER_TEST_TWIN`).

mod groups;
mod queues;
mod v311;
mod v5;
