//! Mapping rules as their authors see them, with `primer rule` as a process, and as clients see them: rules from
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
