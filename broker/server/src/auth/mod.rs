//! Authentication at CONNECT: passwords, SCRAM, and the limits on guesses. `access` has the users and the rules.

pub(crate) mod cpu_permits;
pub(crate) mod login_throttle;
pub(crate) mod password;
pub(crate) mod scram;
