//! Common mistakes, tested with the default settings.

mod absent_consumers;
mod trouble;
mod workers;
