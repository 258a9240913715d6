//! Two clusters at different sites, with a link between them that can be cut.
//!
//! The sites have their own subnets and cluster secrets, and the same role passwords and admin
//! token. The clients' host of either cluster reaches both sites, even while the link is cut.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cluster::config::{SECRET, TOKEN};
use crate::cluster::member::{Member, POSTGRES_PORT};
use crate::cluster::{Cluster, ClusterBuilder, WAIT_TIMEOUT, write_private};
use crate::faults::network;
use crate::wait::wait_until;

/// The cluster secret of the second site.
const SECOND_SECRET: &str = "the-secret-of-the-second-site-0123456789";

/// Two test clusters.
#[derive(Debug)]
pub struct Sites {
    /// The site that is active at the start.
    pub first: Cluster,
    /// The site that is a standby cluster at the start.
    pub second: Cluster,
}

impl Sites {
    /// Creates the hosts and configuration files without starting anything. `second` is configured
    /// as a standby cluster of `first`, which does not admit it yet.
    pub fn make(mut first: ClusterBuilder, mut second: ClusterBuilder) -> Result<Sites> {
        (first.site, second.site) = (Some(0), Some(1));
        let first = first.make()?;
        let source = format!("standby_cluster = \"{}\"", Sites::address(&first));
        let second = second.setting(&source).make()?;
        for member in 0..second.members.len() {
            second.edit_config(member, SECRET, SECOND_SECRET)?;
        }
        let hubs = first.clients.namespace.as_deref();
        let hubs = hubs.zip(second.clients.namespace.as_deref());
        let (one, other) = hubs.context("sites need network namespaces")?;
        network::connect(one, other)?;
        Ok(Sites { first, second })
    }

    /// Starts two sites that admit each other and are not paired. `second` streams from `first`.
    pub fn start(first: ClusterBuilder, second: ClusterBuilder) -> Result<Sites> {
        let mut sites = Sites::make(first, second)?;
        sites.start_all()?;
        Ok(sites)
    }

    /// Like [`Sites::start`], and pairs the sites.
    pub fn paired(first: ClusterBuilder, second: ClusterBuilder) -> Result<Sites> {
        let sites = Sites::start(first, second)?;
        sites.pair(&[]).context("pair the sites")?;
        sites.wait_slot_in_use()?;
        Sites::wait_standby_leader(&sites.second, WAIT_TIMEOUT)?;
        Ok(sites)
    }

    /// Starts the sites that [`Sites::make`] created, as [`Sites::start`] does.
    pub fn start_all(&mut self) -> Result<()> {
        self.first.start_all()?;
        let healthy = self.first.wait_replicating(WAIT_TIMEOUT);
        healthy.context("start the first site")?;
        admit(&self.first, 1)?;
        self.second.start_all()?;
        Sites::wait_standby_leader(&self.second, WAIT_TIMEOUT).context("start the second site")?;
        admit(&self.second, 0)
    }

    /// Runs `clusterctl site pair` on the first site with additional arguments.
    pub fn pair(&self, arguments: &[&str]) -> Result<String> {
        let token = self.first.folder.join("other-site-token");
        write_private(&token, TOKEN)?;
        let token = token.display().to_string();
        let endpoints: Vec<String> = self.second.members.iter().map(Member::grpc).collect();
        let endpoints = endpoints.join(",");
        let mut all = vec!["site", "pair", "--other-endpoints", endpoints.as_str()];
        all.extend(["--other-token-file", token.as_str()]);
        all.extend(arguments);
        self.first.ctl(&all)
    }

    /// Waits until the second site streams through the slot that the pairing created.
    pub fn wait_slot_in_use(&self) -> Result<()> {
        let primary = self.first.wait_primary(WAIT_TIMEOUT)?;
        let query = "SELECT active FROM pg_replication_slots WHERE slot_name = 'paired_site'";
        wait_until(
            "the second site to use its slot",
            WAIT_TIMEOUT,
            || match self.first.sql(primary, query) {
                Ok(rows) if rows == ["t"] => Ok(()),
                other => Err(format!("{other:?}")),
            },
        )
    }

    /// Waits until a cluster has one standby leader and all its servers stream. Returns that member.
    pub fn wait_standby_leader(cluster: &Cluster, limit: Duration) -> Result<usize> {
        let servers = || (0..cluster.members.len()).filter(|at| !cluster.members[*at].is_witness);
        wait_until("one standby leader, and all servers stream", limit, || {
            let leads = |member: &usize| {
                let reply = cluster.get(*member, "/standby-leader");
                reply.is_ok_and(|reply| reply.status == 200)
            };
            let streams = |member: usize| {
                let reply = cluster.get(member, "/patroni");
                reply.is_ok_and(|reply| reply.json()["replication_state"] == "streaming")
            };
            match servers().filter(leads).collect::<Vec<_>>()[..] {
                [leader] if servers().all(streams) => Ok(leader),
                _ => Err(cluster.describe()),
            }
        })
    }

    /// Waits until `passive` streams from `active` and a site switchover would be accepted.
    pub fn wait_switchable(active: &Cluster, passive: &Cluster) -> Result<()> {
        Sites::wait_standby_leader(passive, 2 * WAIT_TIMEOUT)?;
        wait_until("a dry run that passes", 2 * WAIT_TIMEOUT, || {
            let result = active.ctl(&["site", "switchover", "--dry-run"]);
            result.map(drop).map_err(|error| format!("{error:#}"))
        })
    }

    /// The site with the index `active`, 0 or 1, and the other one.
    pub fn by_role(&mut self, active: usize) -> (&mut Cluster, &mut Cluster) {
        match active {
            0 => (&mut self.first, &mut self.second),
            _ => (&mut self.second, &mut self.first),
        }
    }

    /// The incarnations of all members, which change when a member is cloned or rewound.
    pub fn incarnations(&self) -> Result<Vec<Value>> {
        let mut all = Vec::new();
        for cluster in [&self.first, &self.second] {
            let listed = cluster.ctl(&["members", "list", "-o", "json"])?;
            let listed: Value = serde_json::from_str(&listed)?;
            for member in listed.as_array().context("not a list")? {
                ensure!(!member["incarnation"].is_null(), "no incarnation: {member}");
                all.push(member["incarnation"].clone());
            }
        }
        Ok(all)
    }

    /// A cluster's PostgreSQL servers, in the form of `standby_cluster` and `--to`.
    pub fn address(cluster: &Cluster) -> String {
        let servers = cluster.members.iter().filter(|member| !member.is_witness);
        let hosts: Vec<&str> = servers.map(|member| member.host.address.as_str()).collect();
        format!("{}:{POSTGRES_PORT}", hosts.join(","))
    }

    /// Silently drops all traffic between the members of one site and those of the other.
    pub fn cut_link(&self) -> Result<()> {
        self.set_link(false)
    }

    /// Restores the link. Cuts of single members stay in place.
    pub fn heal_link(&self) -> Result<()> {
        self.set_link(true)
    }

    fn set_link(&self, is_up: bool) -> Result<()> {
        for (own, other) in [(&self.first, &self.second), (&self.second, &self.first)] {
            let others = other.members.iter().filter(|_| !is_up);
            let dropped: Vec<&str> = others.map(|member| member.host.address.as_str()).collect();
            for member in &own.members {
                let namespace = member.host.namespace.as_deref();
                network::drop_from_other_site(namespace.context("no namespace")?, &dropped)?;
            }
        }
        Ok(())
    }

    /// Ends a successful test; see [`Cluster::finish`].
    pub fn finish(self) -> Result<()> {
        self.first.require_good_end()?;
        self.second.require_good_end()?;
        self.remove()
    }

    /// Like [`Self::finish`], for a test that leaves problems with these codes at either site.
    pub fn finish_with(mut self, problems: &[&'static str]) -> Result<()> {
        self.first.expect_problems(problems);
        self.second.expect_problems(problems);
        self.finish()
    }

    /// See [`Cluster::remove`].
    pub fn remove(self) -> Result<()> {
        // Both sites keep their logs if either fails.
        self.first.require_no_errors()?;
        self.second.remove()?;
        self.first.remove()
    }
}

/// Lets the members of the site with this number replicate and rewind from `cluster`.
fn admit(cluster: &Cluster, site: u8) -> Result<()> {
    let range = network::site_range(site);
    let replication = format!("hba.10=host replication replicator {range} scram-sha-256");
    let rewind = format!("hba.11=host all rewinder {range} scram-sha-256");
    let output = cluster.ctl(&["settings", "set", &replication, &rewind, "--yes"]);
    output.map(drop).context("admit the other site")
}
