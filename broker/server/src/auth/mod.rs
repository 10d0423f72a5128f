//! Authentication at CONNECT: passwords, SCRAM and login throttling. The users and rules are in `access`.

pub(crate) mod cpu_permits;
pub(crate) mod login_throttle;
pub(crate) mod password;
pub(crate) mod scram;
