//! Configuration tests: `primer config`, `primer import`, and how files, environment variables and options affect
//! `primer serve`.

mod commands;
mod comparing;
mod fixture;
mod importing;
mod serving;
