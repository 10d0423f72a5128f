//! Users' shares of the links to other nodes. The policy is in [`primer_mesh::link::shares`].

use std::ops::DerefMut;

use parking_lot::Mutex;
use primer_core::shares::TenantId;
use primer_mesh::link::{endpoint::Publisher, shares::Usage};

/// One user's share of the links to other nodes, common to all of that user's connections.
#[derive(Debug, Default)]
pub struct LinkShare {
    tenant: TenantId,
    pub(crate) usage: Mutex<Usage>,
}

impl LinkShare {
    /// Creates a user's share.
    #[must_use]
    pub fn of(tenant: TenantId) -> Self {
        Self { tenant, usage: Mutex::default() }
    }
}

impl Publisher for LinkShare {
    fn tenant(&self) -> TenantId {
        self.tenant
    }

    fn usage(&self) -> impl DerefMut<Target = Usage> {
        self.usage.lock()
    }
}
