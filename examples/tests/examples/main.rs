//! Tests of programs that embed Primer. The end-to-end tests in `tests/tests` must not link Primer's crates, or the slow
//! tier would compile them a second time.

mod run;
mod with_brokers;
