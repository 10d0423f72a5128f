//! Tests that exercise rules through the public API.
//!
//! They are combined into one test binary because cargo builds and runs each binary separately.

mod guide;
mod library;
mod node;
