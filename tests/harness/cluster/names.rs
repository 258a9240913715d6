//! Host names, and the mount namespaces and certificates that go with them.

use anyhow::{Result, ensure};

use super::host::Host;
use crate::faults::disk::Disk;
use crate::production::{self, Authority, MountNamespaces};
use crate::{Cluster, Member};

impl Cluster {
    /// Gives the hosts their own mounts and certificates, if the cluster needs them.
    pub(super) fn prepare_hosts(&mut self) -> Result<()> {
        let has_names = self.has_host_names();
        let has_volumes = matches!(self.builder.disk, Some(Disk::Volumes));
        if !has_names && !has_volumes {
            return Ok(());
        }
        let members = self.members.iter_mut();
        let mut hosts: Vec<&mut Host> = members.map(|member| &mut member.host).collect();
        if has_names {
            ensure!(
                self.builder.loopback.is_none(),
                "host names need namespaces"
            );
            hosts.push(&mut self.clients);
        }
        self.mounts = Some(MountNamespaces::create(&self.folder, &mut hosts)?);
        if self.builder.production.is_some() {
            let authority = Authority::create(&self.folder)?;
            hosts.iter().try_for_each(|host| authority.certify(host))?;
            self.trust(authority.certificate())?;
        } else if has_volumes {
            self.share_mount_path()?;
        }
        Ok(())
    }

    /// Whether the members are configured by name.
    pub(crate) fn has_host_names(&self) -> bool {
        self.builder.has_host_names || self.profile().is_some()
    }

    /// The name or address under which other hosts reach a member.
    pub(crate) fn host_name(&self, member: &Member) -> String {
        if self.has_host_names() {
            production::dns_name(&member.name)
        } else {
            member.host.address.clone()
        }
    }
}
