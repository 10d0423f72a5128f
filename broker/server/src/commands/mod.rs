//! Plain data types for the requests and responses under `$CONTROL`. The commands are implemented by `admin` and the
//! host application.

pub mod access;
pub mod ban;
pub mod client;
pub mod cluster;
pub mod config;
pub mod listing;
pub mod logging;
pub mod retained;
pub mod site;
