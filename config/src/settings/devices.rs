//! Device registry options and their validation.

use std::path::PathBuf;

use primer_registry::RegistryOptions;

use super::{MergedConfig, to_usize};
use crate::{
    problem::{Problems, hinted},
    schema::tables,
    values::optional,
};

/// Device registry options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceSettings {
    /// Options for the registry itself.
    pub options: RegistryOptions,
    /// Paths of the CA certificate and private key used for device claims.
    pub authority: Option<(PathBuf, PathBuf)>,
}

pub(super) fn options(devices: &tables::DevicesTable) -> Option<DeviceSettings> {
    let options = RegistryOptions {
        remembered_max: to_usize(*devices.max_unregistered),
        grace: *devices.grace_period,
        twin_bytes_max: devices.twin.then(|| to_usize(*devices.max_twin_size)),
        is_sparkplug_aware: devices.sparkplug,
    };
    let authority = optional(&devices.ca_certfile).zip(optional(&devices.ca_keyfile));
    devices.registry.then_some(DeviceSettings { options, authority })
}

pub(super) fn check(loaded: MergedConfig<'_>, problems: &mut Problems) {
    let devices = &loaded.tables.devices;
    for (key, is_on) in [("devices.twin", devices.twin), ("devices.sparkplug", devices.sparkplug)] {
        if is_on && !devices.registry {
            loaded.fault(problems, key, hinted("requires the device registry", "set `devices.registry = true`"));
        }
    }
    match (&devices.ca_certfile, &devices.ca_keyfile) {
        (Some(_), None) => loaded.fault(problems, "devices.ca_certfile", "requires `devices.ca_keyfile`"),
        (None, Some(_)) => loaded.fault(problems, "devices.ca_keyfile", "requires `devices.ca_certfile`"),
        _ => {}
    }
    for (name, rule) in loaded.effective.bridges.iter().filter(|_| devices.twin) {
        if let Some(message) = rule.definition.conflict_with_twins() {
            problems.fault(&loaded.effective.bridge_origin(name, "out"), format!("bridges.{name}.out"), message);
        }
    }
}
