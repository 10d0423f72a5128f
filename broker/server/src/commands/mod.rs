//! Requests and answers of the commands below `$CONTROL`, as plain data. `admin` and the program carry them out.

pub mod access;
pub mod cluster;
pub mod config;
pub mod logging;
pub mod site;
