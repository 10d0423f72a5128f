//! Tests authentication and authorization: the `primer user --file` command, and the broker with password and ACL
//! files. Results are compared with mosquitto's tools.

mod acl;
mod backlogs;
mod denied;
mod devices;
mod hook;
mod init;
mod invitations;
mod isolation;
mod login;
#[cfg(target_os = "linux")]
mod memory;
mod noisy_neighbors;
mod overload;
mod owners;
mod passwd;
mod reload;
mod reply_queues;
mod revocation;
mod secrets;
mod service;
mod signer;
mod site_files;
mod site_round_trip;
mod test_dir;
mod tokens;
mod untrusted_text;
