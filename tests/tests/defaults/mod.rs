//! The mistakes that everybody makes, at the default settings.

mod absent_consumers;
mod trouble;
mod workers;
