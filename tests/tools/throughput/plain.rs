//! The unmanaged cluster: a primary with two standbys, set up as the PostgreSQL manual describes.
//! All parameters except paths and names are copied from the Matriarch primary.

use anyhow::Result;
use cluster_tests::cluster::unmanaged::{self, Template};
use cluster_tests::{Cluster, WAIT_TIMEOUT, wait_until};

use super::Arguments;

/// A running primary with two standbys.
pub struct Plain {
    /// The hosts; the first runs the primary.
    pub hosts: Cluster,
    /// The configuration that both clusters share.
    pub template: Template,
}

impl Plain {
    /// Creates and starts the cluster with the configuration of `ours`.
    pub fn start(arguments: &Arguments, ours: &Cluster, primary: usize, k: u32) -> Result<Self> {
        let hosts = arguments.builder("bench-plain").make()?;
        let template = Template::read(ours, primary)?;
        template.start_primary(&hosts.members[0], "")?;
        let plain = Self { hosts, template };
        for index in 1..plain.hosts.members.len() {
            plain.make_standby(index)?;
        }
        plain.set_sync_quorum(k)?;
        Ok(plain)
    }

    /// Kills all hosts.
    pub fn stop(&self) -> Result<()> {
        let members = &self.hosts.members;
        members.iter().try_for_each(|member| member.host.kill_all())
    }

    /// Restarts the servers and waits until commits wait for `k` standbys again.
    pub fn start_again(&self, k: u32) -> Result<()> {
        self.hosts.members.iter().try_for_each(unmanaged::start)?;
        self.set_sync_quorum(k)
    }

    fn make_standby(&self, index: usize) -> Result<()> {
        let (upstream, member) = (&self.hosts.members[0], &self.hosts.members[index]);
        let slot = format!(
            "SELECT pg_create_physical_replication_slot('{}')",
            member.name
        );
        self.hosts.sql(0, &slot)?;
        unmanaged::copy_data(member, upstream)?;
        let conninfo = unmanaged::primary_conninfo(member, upstream);
        let follow = format!("{conninfo}primary_slot_name = '{}'\n", member.name);
        self.template.start_standby(member, &follow)
    }

    /// Waits until both standbys stream, then makes commits wait for `k` of them.
    fn set_sync_quorum(&self, k: u32) -> Result<()> {
        let names: Vec<String> = self.hosts.members[1..]
            .iter()
            .map(|member| format!("\"{}\"", member.name))
            .collect();
        let names = match k {
            0 => String::new(),
            k => format!("ANY {k} ({})", names.join(",")),
        };
        let streaming = "SELECT count(*)::text FROM pg_stat_replication WHERE state = 'streaming'";
        self.wait_for(streaming, &names_count(&self.hosts))?;
        let set = format!("ALTER SYSTEM SET synchronous_standby_names = '{names}'");
        self.hosts.sql(0, &set)?;
        self.hosts.sql(0, "SELECT pg_reload_conf()")?;
        let counting = "SELECT count(*)::text FROM pg_stat_replication WHERE sync_state = 'quorum'";
        match k {
            0 => self.wait_for("SHOW synchronous_standby_names", ""),
            _ => self.wait_for(counting, &names_count(&self.hosts)),
        }
    }

    fn wait_for(&self, sql: &str, expected: &str) -> Result<()> {
        wait_until(sql, WAIT_TIMEOUT, || match self.hosts.sql(0, sql) {
            Ok(found) if found.concat() == expected => Ok(()),
            other => Err(format!("{other:?}")),
        })
    }
}

fn names_count(hosts: &Cluster) -> String {
    (hosts.members.len() - 1).to_string()
}
