//! Mapping rules from the author's perspective, using `primer rule` as a process, and from the client's: rules from
//! files, real clients, kills, reloads under load, and malicious scripts.

mod answering;
mod asking;
mod check;
mod commands;
mod dry_run;
mod fields;
mod fixture;
mod hostile;
mod ingress;
mod killing;
mod reload;
mod serving;
mod several;
mod silence;
mod sources;
