//! The parts of a site that live in the data directory: users, ACL rules, the cluster and the CA.
//!
//! `init` briefly runs a broker without listeners and sends it ordinary commands, so it doesn't need to know any
//! storage format.

use std::time::Duration;

use anyhow::{Context, ensure};
use primer::frontend::{
    cluster::{LOST_MS, Peer, tls},
    command::{self, Command},
};
use primer_broker::{
    Broker, Options,
    access::{AccessGuard, AccessOptions},
    cluster::{Invitation, Secret},
    commands::{
        access::{CreateUser, GetAccess, Preset, Requirement, SetRequirement},
        cluster::{GetSecret, JoinCluster},
    },
};
use primer_diagnostic::Diagnostic;
use primer_dump::{AUTHORITY_KEY, AUTHORITY_TABLE};
use primer_inspect::Inspector;
use tokio::time::{Instant, sleep};

use super::certificates::SiteCa;

/// Long enough for a cluster's tables to arrive over a slow link.
const JOIN_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) struct NewSite(Broker);

/// Passwords of the first two users.
pub(super) struct InitialPasswords {
    pub(super) admin: String,
    pub(super) device: String,
}

impl NewSite {
    pub(super) fn open(options: Options) -> anyhow::Result<Self> {
        let guard = AccessGuard::load(AccessOptions::default())?;
        let options = Options { listeners: Vec::new(), ..options };
        let broker = Broker::start_bridging(options, guard.clone(), guard, |bridging| {
            // The other nodes would otherwise report this one as not responding while it joins.
            Inspector::serve(bridging).start_publishing_alarms();
            Ok(())
        });
        broker.map(Self).with_context(|| {
            Diagnostic::new("failed to open the data directory")
                .with_hint("stop the broker before running `primer init`")
        })
    }

    /// Joins a cluster and waits for its tables to arrive.
    pub(super) async fn join(&self, line: &str) -> anyhow::Result<()> {
        if self.0.node().cluster().is_none() {
            self.call(JoinCluster { join: Some(line.to_owned()), with_messages: false, with_accounts: false }).await?;
        } else {
            // An earlier attempt may have gotten this far.
            let known: Invitation = self.call(GetSecret {}).await?.join.parse()?;
            let given = tls::redeem(&self.0.node(), &line.parse()?).await?;
            ensure!(
                known.secret == given.secret,
                Diagnostic::new("the data directory belongs to a different cluster")
                    .with_hint("use an empty directory")
            );
        }
        let end = Instant::now() + JOIN_TIMEOUT;
        while !self.0.console().has_accounts() {
            ensure!(
                Instant::now() < end,
                Diagnostic::new("timed out waiting for the cluster's user accounts")
                    .with_hint("check the network connection and try again")
            );
            sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    /// Fails if a running node already has this name. A lost node's name is allowed, because that is how a node is
    /// replaced.
    pub(super) async fn check_name_is_free(&self, name: &str) -> anyhow::Result<()> {
        let node = self.0.node();
        let Some(cluster) = node.cluster() else { return Ok(()) };
        let id = cluster.node();
        // Every node counts as lost until this one has connected to it, so allow time for that.
        let end = Instant::now() + Duration::from_millis(LOST_MS);
        loop {
            let mut namesakes = cluster.peers();
            namesakes.retain(|peer| peer.id != id && peer.member.name == name);
            ensure!(
                !namesakes.iter().any(Peer::is_steady),
                Diagnostic::new(format!("node name {name:?} is already used by a running node")).with_hint(format!(
                    "run the same command with a different `--node` name; to cancel the join instead, run \
                     `primer cluster forget {id}` on the running node"
                ))
            );
            if namesakes.is_empty() || Instant::now() >= end {
                return Ok(());
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Returns true if the cluster enforces both authentication and ACLs.
    pub(super) async fn is_closed(&self) -> anyhow::Result<bool> {
        let accounts = self.call(GetAccess {}).await?;
        Ok(accounts.requires_login && accounts.requires_rule)
    }

    pub(super) async fn has_users(&self) -> anyhow::Result<bool> {
        Ok(!self.call(GetAccess {}).await?.users.is_empty())
    }

    /// Enforces authentication and ACLs. Creates the initial users unless the data directory already has some.
    pub(super) async fn close(&self) -> anyhow::Result<Option<InitialPasswords>> {
        let mut logins = None;
        if !self.has_users().await? {
            let admin = self.add_user("admin", Preset::Admin).await?;
            let device = self.add_user("device", Preset::Device).await?;
            logins = Some(InitialPasswords { admin, device });
        }
        for name in [Requirement::Login, Requirement::Rule] {
            self.call(SetRequirement { name, is_on: true }).await?;
        }
        Ok(logins)
    }

    pub(super) fn authority(&self) -> anyhow::Result<Option<SiteCa>> {
        let stored = self.0.node().shared_table(AUTHORITY_TABLE).get(AUTHORITY_KEY);
        stored.map(|json| serde_json::from_slice(&json)).transpose().context("stored CA is corrupt")
    }

    pub(super) async fn set_authority(&self, authority: &SiteCa) -> anyhow::Result<()> {
        let node = self.0.node();
        node.shared_table(AUTHORITY_TABLE).set(AUTHORITY_KEY, Some(&serde_json::to_vec(authority)?))?;
        Ok(command::stored(&node).await?)
    }

    pub(super) async fn stop(self) {
        self.0.shutdown(Duration::ZERO).await;
    }

    /// Creates a user and returns the generated password.
    async fn add_user(&self, name: &str, permissions: Preset) -> anyhow::Result<String> {
        let password = Secret::generate().context("failed to generate a random password")?.reveal().to_owned();
        let user = CreateUser {
            name: name.to_owned(),
            password: Some(password.clone()),
            password_hash: None,
            permissions: Some(permissions),
            topic: None,
        };
        self.call(user).await?;
        Ok(password)
    }

    async fn call<C: Command>(&self, request: C) -> anyhow::Result<C::Answer> {
        Ok(command::call(&self.0.node(), request, usize::MAX).await?)
    }
}

/// Shares the CA with the other nodes in a running broker's cluster.
pub(crate) fn share_site_ca(node: &primer::Node) {
    // Opening the table shares it.
    let _ = node.backend().find_shared_table(AUTHORITY_TABLE);
}
