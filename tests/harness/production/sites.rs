//! Two sites of the production-like fixture, each with its own CA, admin token and cluster secret.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::{Profile, database, dns_name, mounts, take_over};
use crate::cluster::config::TOKEN;
use crate::cluster::host::{Host, log_file};
use crate::cluster::member::{GRPC_PORT, POSTGRES_PORT};
use crate::cluster::{Cluster, ClusterBuilder, write_private};
use crate::sites::Sites;

/// The admin token of the second site.
pub const SECOND_TOKEN: &str = "the-token-of-the-second-site-0123456789";

/// Gives a host its own volume at the path `$0`.
const MOUNT: &str = r#"mount -t tmpfs -o mode=0700 matriarch-test "$0" && chown postgres: "$0""#;

impl Sites {
    /// Starts two sites of one member each. The first adopts a database that has the tablespace
    /// `fast`. The second is its standby cluster, which it does not admit yet.
    pub fn adopted(name: &str, major: u32, profile: &Profile) -> Result<Sites> {
        let site = |suffix: &str| {
            let builder = ClusterBuilder::new(&format!("{name}-{suffix}")).members(1, 0);
            builder.major(major).production(profile.clone())
        };
        let mut sites = Sites::make(site("a"), site("b"))?;
        let by_address = Sites::address(&sites.first);
        let token_file = sites.second_token_file();
        let Sites { first, second } = &mut sites;
        introduce(first, second)?;
        introduce(second, first)?;
        let by_name = format!("{}:{POSTGRES_PORT}", dns_name(&first.members[0].name));
        second.edit_config(0, &by_address, &by_name)?;
        second.edit_config(0, TOKEN, SECOND_TOKEN)?;
        write_private(&token_file, SECOND_TOKEN)?;

        let location = first.folder.join("fast");
        fs::create_dir(&location)?;
        for member in [&first.members[0], &second.members[0]] {
            let mut mount = member.host.command(Path::new("sh"));
            mount.args(["-c", MOUNT]).arg(&location);
            Host::run(mount).context("mount the tablespace")?;
        }
        database::create(&first.members[0], &first.clients.address, profile)?;
        let create = format!("CREATE TABLESPACE fast LOCATION '{}'", location.display());
        first.sql(0, &create)?;
        take_over(first).context("adopt the database")?;
        second.start_all()?;
        Ok(sites)
    }

    /// The file with the admin token of the second site of [`Sites::adopted`].
    pub fn second_token_file(&self) -> PathBuf {
        self.second.folder.join("token")
    }

    /// Pairs the sites of [`Sites::adopted`], with the addresses that their members advertise.
    pub fn pair_adopted(&self) -> Result<String> {
        let endpoint = format!("{}:{GRPC_PORT}", dns_name(&self.second.members[0].name));
        let mut command = self.first.ctl_command(&["site", "pair"])?;
        command.arg("--other-endpoints").arg(endpoint);
        command.arg("--other-token-file");
        command.arg(self.second_token_file());
        command.arg("--other-tls-ca");
        command.arg(self.second.folder.join("ca.crt"));
        Host::run(command)
    }
}

/// Lets the hosts of `own` resolve the members of `other`, without reverse DNS, and lets its members
/// trust their CA.
fn introduce(own: &Cluster, other: &Cluster) -> Result<()> {
    let mut hosts = log_file(&own.folder.join("hosts"))?;
    for member in &other.members {
        writeln!(hosts, "{}", mounts::hosts_line(&member.host))?;
    }
    let authority = fs::read(other.folder.join("ca.crt"))?;
    for member in &own.members {
        let trusted = mounts::config_dir(&own.folder, &member.host).join("tls/ca.crt");
        log_file(&trusted)?.write_all(&authority)?;
    }
    Ok(())
}
