//! Shares of the users in the links to other nodes. [`primer_mesh::link::shares`] makes the decisions.

use std::ops::DerefMut;

use parking_lot::Mutex;
use primer_core::shares::TenantId;
use primer_mesh::link::{endpoint::Publisher, shares::Usage};

/// Share of one user in the links to other nodes. All connections of the user have the same one.
#[derive(Debug, Default)]
pub struct LinkShare {
    tenant: TenantId,
    pub(crate) usage: Mutex<Usage>,
}

impl LinkShare {
    /// Creates the share of a user.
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
