//! Describes a test cluster before it is created.

use std::path::PathBuf;

use anyhow::Result;

use super::baseline::Baseline;
use super::{Cluster, WAIT_TIMEOUT};
use crate::cluster::own_archiver::OwnArchiver;
use crate::faults::disk::Disk;
use crate::production::{self, Profile};

/// Size of a host's sparse disk in the production-like fixture, in megabytes.
const PRODUCTION_DISK: u32 = 4000;

/// The configuration of a test cluster.
#[derive(Clone, Debug)]
pub struct ClusterBuilder {
    /// The cluster name; also names the logs kept after a failure.
    pub name: String,
    /// The number of members with PostgreSQL.
    pub databases: u8,
    /// The number of witnesses.
    pub witnesses: u8,
    /// The timing preset.
    pub preset: String,
    /// The PostgreSQL major version; `None` uses the distribution's.
    pub major: Option<u32>,
    /// `N` of the first loopback address `127.0.0.N`; `None` uses network namespaces.
    pub loopback: Option<u8>,
    /// The storage behind each member's volume; `None` uses the machine's disk.
    pub disk: Option<Disk>,
    /// The index of a member that runs in a systemd container.
    pub systemd_member: Option<usize>,
    /// The directory of the members' binaries; `None` uses those built with this test.
    pub programs: Option<PathBuf>,
    /// Additional configuration for every member.
    pub extra_config: String,
    /// Lines of `[settings]`, which apply at bootstrap.
    pub settings: String,
    /// The members archive to a repository in the cluster's directory.
    pub has_repository: bool,
    /// The repository is managed by pgBackRest.
    pub has_pgbackrest: bool,
    /// The members have an own `archive_command` instead of a repository.
    pub own_archiver: Option<OwnArchiver>,
    /// The repository is in an object store.
    pub has_object_store: bool,
    /// Additional lines of `[backup]`.
    pub backup_config: String,
    /// A baseline that runs on the hosts instead of Matriarch.
    pub baseline: Option<Baseline>,
    /// Each daemon has a clock that can be skewed.
    pub fake_clocks: bool,
    /// The repository has its own disk.
    pub has_repository_disk: bool,
    /// The number of members, counted from the last, that are not among the founding members.
    pub joining_later: usize,
    /// The variant of the production-like fixture, if that is used.
    pub production: Option<Profile>,
    /// The number of the site, 0 or 1, if the cluster is one of two; see [`crate::Sites`].
    pub site: Option<u8>,
    /// See [`Self::standard`].
    pub is_standard: bool,
    /// See [`Self::host_names`].
    pub has_host_names: bool,
}

impl ClusterBuilder {
    /// Three members in network namespaces, with the preset `lan` and the distribution's
    /// PostgreSQL.
    pub fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            databases: 3,
            witnesses: 0,
            preset: "lan".to_owned(),
            major: None,
            loopback: None,
            disk: None,
            systemd_member: None,
            programs: None,
            extra_config: String::new(),
            settings: String::new(),
            has_repository: false,
            has_pgbackrest: false,
            own_archiver: None,
            has_object_store: false,
            backup_config: String::new(),
            baseline: None,
            fake_clocks: false,
            has_repository_disk: false,
            joining_later: 0,
            production: None,
            site: None,
            is_standard: false,
            has_host_names: false,
        }
    }

    /// Three members as `clusterctl init` configures them, with built-in TLS, SCRAM and the role `app`.
    /// Their files name no repository: [`Cluster::enable_backups`] does that.
    pub fn standard(name: &str) -> Self {
        Self {
            is_standard: true,
            ..Self::new(name).repository()
        }
    }

    /// The production-like fixture: see [`crate::production`]. Each host has its own disk.
    pub fn production(mut self, profile: Profile) -> Self {
        self.production = Some(profile);
        self.host_disks(PRODUCTION_DISK)
    }

    /// Configures the members by name, from a private hosts file.
    pub fn host_names(mut self) -> Self {
        self.has_host_names = true;
        self
    }

    /// Runs a baseline instead of Matriarch.
    pub fn baseline(mut self, control: Baseline) -> Self {
        self.baseline = Some(control);
        self
    }

    /// Adds a repository for backups and archived WAL.
    pub fn repository(mut self) -> Self {
        self.has_repository = true;
        self
    }

    /// Adds a repository on its own disk, which can be frozen.
    pub fn repository_disk(mut self) -> Self {
        self.has_repository_disk = true;
        self.repository()
    }

    /// Adds a repository in an object store; see [`Cluster::set_store_fault`].
    pub fn object_store(mut self) -> Self {
        self.has_object_store = true;
        self.repository()
    }

    /// Adds a repository managed by pgBackRest.
    pub fn pgbackrest(mut self) -> Self {
        self.has_pgbackrest = true;
        self.repository()
    }

    /// Adds an own `archive_command`.
    pub fn own_archiver(mut self, kind: OwnArchiver) -> Self {
        self.own_archiver = Some(kind);
        self
    }

    /// Adds a repository, with additional lines of `[backup]`.
    pub fn repository_with(mut self, lines: &str) -> Self {
        self.backup_config.push_str(lines);
        self.repository()
    }

    /// Sets the timing preset.
    pub fn preset(mut self, preset: &str) -> Self {
        preset.clone_into(&mut self.preset);
        self
    }

    /// Sets the number of members with PostgreSQL and of witnesses.
    pub fn members(mut self, databases: u8, witnesses: u8) -> Self {
        self.databases = databases;
        self.witnesses = witnesses;
        self
    }

    /// Sets the PostgreSQL major version.
    pub fn major(mut self, major: u32) -> Self {
        self.major = Some(major);
        self
    }

    /// Uses loopback addresses instead of network namespaces.
    pub fn on_loopback(mut self, first: u8) -> Self {
        self.loopback = Some(first);
        self
    }

    /// Uses small volumes that can be filled.
    pub fn small_disks(mut self, megabytes: u32) -> Self {
        self.disk = Some(Disk::InMemory(megabytes));
        self
    }

    /// Uses volumes that can be frozen.
    pub fn block_disks(mut self, megabytes: u32) -> Self {
        self.disk = Some(Disk::Block(megabytes));
        self
    }

    /// Gives each host its own disk for all its state, so that a power loss can be simulated.
    pub fn host_disks(mut self, megabytes: u32) -> Self {
        self.disk = Some(Disk::Host(megabytes));
        self
    }

    /// Gives each host separate volumes for its state, data directory, WAL and a tablespace; see
    /// [`crate::faults::volumes`].
    pub fn volumes(mut self) -> Self {
        self.disk = Some(Disk::Volumes);
        self
    }

    /// Leaves the last `members` out of the founding members, so that the test can add them.
    pub fn joining_later(mut self, members: usize) -> Self {
        self.joining_later = members;
        self
    }

    /// Gives each daemon a clock that can be skewed.
    pub fn fake_clocks(mut self) -> Self {
        self.fake_clocks = true;
        self
    }

    /// Runs the member with this index in a systemd container, installed as from a package.
    pub fn under_systemd(mut self, index: usize) -> Self {
        self.systemd_member = Some(index);
        self
    }

    /// Runs the binaries in this directory until a member is upgraded.
    pub fn programs(mut self, folder: PathBuf) -> Self {
        self.programs = Some(folder);
        self
    }

    /// Appends TOML tables to every member's configuration.
    pub fn config(mut self, text: &str) -> Self {
        self.extra_config.push_str(text);
        self
    }

    /// Sets the initial durability mode.
    pub fn mode(self, mode: &str) -> Self {
        self.setting(&format!("mode = \"{mode}\""))
    }

    /// Adds a line to `[settings]`.
    pub fn setting(mut self, line: &str) -> Self {
        self.settings.push_str(line);
        self.settings.push('\n');
        self
    }

    /// Creates the hosts, directories and configuration files without starting anything. Requires
    /// root.
    pub fn make(self) -> Result<Cluster> {
        Cluster::make(self)
    }

    /// Creates the cluster, starts all members and waits until every standby streams.
    pub fn start(self) -> Result<Cluster> {
        let control = self.baseline;
        let mut cluster = self.make()?;
        match (control, cluster.profile().cloned()) {
            (None, None) => cluster.start_all()?,
            (None, Some(profile)) => production::adopt(&mut cluster, &profile)?,
            (Some(control), _) => control.bootstrap(&mut cluster)?,
        }
        if cluster.builder.is_standard {
            cluster.trust_own_authority()?;
        }
        let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
        if cluster.members[primary].has_volumes() {
            cluster.create_tablespace(primary)?;
        }
        Ok(cluster)
    }
}
