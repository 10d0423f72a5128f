//! Tests of rules through the public interface.
//!
//! They are one test program, because cargo builds and runs each program by itself.

mod guide;
mod library;
mod node;
