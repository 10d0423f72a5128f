//! Replacing the system's mosquitto with the Primer service: `primer import --install`.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use primer_harness::{cli, program};

use super::{MosquittoSite, Running};

#[test]
#[ignore = "needs mosquitto"]
fn import_install_sets_up_service_files_and_operator_socket() {
    let site = MosquittoSite::new();
    let etc = site.folder.file("etc");
    fs::create_dir(&etc).unwrap();
    fs::write(etc.join("primer.toml"), "# the package's\n").unwrap();
    // Root copies files that only the mosquitto user can read, and makes them readable by the directory's group.
    for name in ["passwords", "server.key"] {
        fs::set_permissions(site.folder.file(name), fs::Permissions::from_mode(0o600)).unwrap();
    }
    let install = format!("--install={}", etc.display());
    let output = cli::run(&["import", &site.arg("mosquitto.conf"), &install], b"");
    assert_eq!(output.code, Some(0), "{output:?}");
    assert!(output.stdout.contains("systemctl enable --now primer"), "{output:?}");
    let read = |name: &str| fs::read_to_string(etc.join(name)).unwrap();
    assert_eq!(read("primer.toml.old"), "# the package's\n");
    for name in ["primer.toml", "passwords", "acl", "ca.crt", "server.pem", "server.key"] {
        assert_eq!(fs::metadata(etc.join(name)).unwrap().permissions().mode() & 0o777, 0o640, "{name}");
    }
    assert_eq!(read("passwords"), fs::read_to_string(site.folder.file("passwords")).unwrap());

    // The configuration points to the service's system directories, so replace them with test directories.
    let config = read("primer.toml");
    assert!(config.contains("\"/var/lib/primer\"") && config.contains("\"/run/primer/primer.sock\""), "{config}");
    let socket = site.arg("primer.sock");
    let data = site.arg("data");
    let config = config.replace("/run/primer/primer.sock", &socket).replace("/var/lib/primer", &data);
    fs::write(etc.join("primer.toml"), config).unwrap();
    let mut primer = program::command();
    primer.args(["serve", "--config"]).arg(etc.join("primer.toml"));
    let _broker = Running::start(primer, &site, "primer.log");

    // The devices' ACL has no rule for commands. Only the operator can send them, and other users are told which rule
    // to add.
    let made = cli::run(&["queue", "create", "jobs", "--unix", &socket], b"");
    assert_eq!(made.code, Some(0), "{made:?}");
    let port = site.plain.to_string();
    let refused = cli::run(&["queue", "ls", "-p", &port, "-u", "boiler", "-P", "hot"], b"");
    refused.failed(1, &["can publish to $CONTROL/#", "not authorized"]);
    let allowed = cli::run(&["queue", "ls", "--unix", &socket], b"");
    assert!(allowed.text().contains("jobs"), "{allowed:?}");
}
