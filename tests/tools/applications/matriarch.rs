//! Matriarch from its package with default settings, with the primary's address, the pooler's VIP
//! and a pooler on the application host. The poolers use transaction pooling.

use std::fs;

use anyhow::{Context, Result, ensure};
use cluster_tests::applications::{Target, quote};
use cluster_tests::debian::admin::{self, ctl};
use cluster_tests::status::Status;
use serde_json::Value;

use super::deployment::{Deployment, Hosts, MEMBERS, Route, eventually, local_target};

/// Unused addresses of the hosts' network.
const VIP: &str = "10.77.0.100";
const PRIMARY_VIP: &str = "10.77.0.101";
const POOLER_PORT: u16 = 6432;
/// Only transaction pooling hides planned work, which the poolers' routes measure.
const POOLING: &str = "--transaction-role app";

/// The script that prepares every host.
pub fn template() -> String {
    format!("{} pgbouncer keepalived", admin::install_package())
}

pub struct Matriarch<'a> {
    hosts: &'a Hosts,
    password: String,
}

impl<'a> Matriarch<'a> {
    pub fn install(hosts: &'a Hosts) -> Result<Self> {
        let (first, application) = (&hosts.members[0], &hosts.application);
        application.sh("systemctl stop postgresql 'postgresql@*'")?;
        ctl(first, "init --timeout 2min")?;
        for host in &hosts.members[1..] {
            admin::join(host, host.name(), first)?;
        }
        let password = first.sh("cat /etc/clusterd/app-password")?;
        let password = password.trim().to_owned();
        ctl(
            first,
            &format!("endpoint enable --vip {VIP} --primary-vip {PRIMARY_VIP} {POOLING}"),
        )?;
        let invitation = ctl(first, &format!("endpoint invite {}", application.name()))?;
        let passfile = application.root().join("root/passfile");
        fs::write(passfile, format!("*:*:*:app:{password}\n")).context("write the passfile")?;
        application.sh("chmod 600 /root/passfile")?;
        let invitation = quote(invitation.trim());
        let attach = format!("endpoint attach {invitation} --passfile /root/passfile {POOLING}");
        ctl(application, &attach)?;
        let cluster = Self { hosts, password };
        cluster.wait_until_healthy()?;
        Ok(cluster)
    }

    fn ctl(&self, arguments: &str) -> Result<String> {
        ctl(&self.hosts.members[0], arguments)
    }

    /// The database hosts in the output of a status command, in the order of [`MEMBERS`].
    fn members(&self, command: &str, name_key: &str) -> Result<Vec<Value>> {
        let status: Value = serde_json::from_str(&self.ctl(&format!("{command} -o json"))?)?;
        let find = |name: &&str| {
            let mut members = status["members"].as_array().into_iter().flatten();
            let found = members.find(|member| member[name_key] == *name).cloned();
            found.with_context(|| format!("`{command}` lacks {name}: {status}"))
        };
        MEMBERS.iter().map(find).collect()
    }

    /// The strings that `command` prints. `url_form` is for the drivers that are not based on libpq.
    fn target(&self, command: &str, url_form: &str) -> Result<Target> {
        let dsn = |form: &str| {
            let command = format!("{command} --form {form} --dbname app --user app");
            anyhow::Ok(self.ctl(&command)?.trim().to_owned())
        };
        cluster_tests::applications::trust(&self.hosts.application, &self.hosts.members[0])?;
        // node-postgres would otherwise need PGSSLMODE, which a local pooler refuses.
        let option = if url_form == "plain" {
            "?sslmode=require"
        } else {
            ""
        };
        Ok(Target {
            libpq: dsn("libpq")?,
            url: dsn(url_form)? + option,
            jdbc: dsn("jdbc")?,
            password: self.password.clone(),
        })
    }

    fn endpoint_members(&self) -> Result<Vec<Value>> {
        self.members("endpoint status", "member")
    }
}

impl Deployment for Matriarch<'_> {
    fn hosts(&self) -> &Hosts {
        self.hosts
    }

    fn password(&self) -> &str {
        &self.password
    }

    fn routes(&self) -> Result<Vec<(Route, Target)>> {
        let local = local_target(POOLER_PORT, &self.password);
        Ok(vec![
            (Route::Primary, self.target("dsn", "plain")?),
            (Route::Vip, self.target("dsn --pooled", "url")?),
            (Route::LocalPooler, local),
        ])
    }

    fn units(&self) -> &'static str {
        "clusterd-guard.service clusterd.service"
    }

    fn primary(&self) -> Result<usize> {
        Status::read(&self.hosts.members[0])?.primary(&MEMBERS)
    }

    fn vip_holder(&self) -> Result<Option<usize>> {
        let members = self.endpoint_members()?;
        Ok(members.iter().position(|it| it["holds_vip"] == true))
    }

    fn switch_over(&self, target: Option<usize>) -> Result<()> {
        let to = target.map(|member| format!("--to {}", MEMBERS[member]));
        self.ctl(&format!("switchover {}", to.unwrap_or_default()))?;
        Ok(())
    }

    fn set_shared_buffers(&self, megabytes: u32) -> Result<()> {
        self.ctl(&format!(
            "settings set parameters.shared_buffers={megabytes}MB"
        ))?;
        eventually("every member needs a restart", || {
            for member in self.members("status", "name")? {
                ensure!(member["pending_restart"] == true, "{member}");
            }
            Ok(())
        })
    }

    fn restart_pending(&self) -> Result<()> {
        self.ctl("restart --pending").map(drop)
    }

    /// The poolers are told of a new primary, and do not poll.
    fn wait_until_routed(&self) -> Result<()> {
        Ok(())
    }

    fn wait_until_healthy(&self) -> Result<()> {
        eventually("the cluster and its endpoint are healthy", || {
            // A member that was just thawed may still have its old view.
            for host in &self.hosts.members {
                ctl(host, "wait --healthy --timeout 10s")?;
            }
            let members = self.endpoint_members()?;
            let count = |key: &str| members.iter().filter(|it| it[key] == true).count();
            ensure!(
                count("is_ready") == MEMBERS.len() && count("holds_vip") == 1,
                "{members:?}"
            );
            let primary = &members[self.primary()?];
            let mut addresses = primary["addresses"].as_array().into_iter().flatten();
            ensure!(addresses.any(|it| it == "primary"), "{members:?}");
            Ok(())
        })
    }
}
