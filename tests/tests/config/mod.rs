//! Tests of the configuration: `primer config`, `primer import`, and the effect of files, variables and
//! options on `primer serve`.

mod commands;
mod comparing;
mod fixture;
mod importing;
mod serving;
