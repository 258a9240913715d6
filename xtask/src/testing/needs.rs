//! The software that each privileged test needs, so that a run installs nothing else.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use crate::setup::Need::{self, *};
use crate::targets::Test;

/// What the tests whose name contains the text need, besides PostgreSQL and the tools for hosts.
const TABLE: &[(&str, &[Need])] = &[
    ("object_store::", &[ObjectStore]),
    ("object_store::seaweedfs::", &[SeaweedFs]),
    ("pgbackrest", &[Pgbackrest]),
    ("_on_15", &[Major(15)]),
    ("_on_18", &[Major(18)]),
    ("backups::archive_faults::faulty_store", &[ObjectStore]),
    ("backups::archive_faults::idle_cluster", &[ObjectStore]),
    ("backups::backup_enable::credentials", &[ObjectStore]),
    ("bad_input::", &[Python]),
    (
        "bad_input::data_directory_of_another_major",
        &[Major(15), Major(16)],
    ),
    ("failover::databases::defaults::", &[Major(18)]),
    (
        "failover::databases::schema_changes::",
        &[Major(17), Major(18)],
    ),
    ("endpoint::drivers::", &[Jdbc]),
    (
        "scenarios::restore::differential::",
        &[Major(16), Major(17), Major(18)],
    ),
    ("host_campaign::", &[Faketime]),
    ("hosts::links::in_place", &[Major(17)]),
    (
        "backups::incremental::backup_chain",
        &[Major(15), Major(18)],
    ),
    ("install::", &[Packaging]),
    ("install::addresses::", &[Debian13Image]),
    ("install::adopt::", &[Image]),
    ("install::ansible::", &[Image, Ansible]),
    ("install::closed::", &[Image]),
    ("install::compose::", &[Podman]),
    ("install::endpoint::", &[Debian13Image]),
    ("install::endpoint::access::an_old", &[Image]),
    ("install::endpoint::access::the_ansible", &[Ansible]),
    ("install::endpoint::frameworks::", &[Frameworks]),
    ("install::everyday::", &[Debian13Extras, Monitoring]),
    ("install::health::", &[Image]),
    ("install::journals::", &[Debian13Image]),
    ("install::package::an_upgrade", &[Image]),
    ("install::package::debian_13", &[Debian13Image]),
    ("install::package::lintian", &[Lintian]),
    ("install::patroni::", &[Debian13Image]),
    ("install::plain::", &[Debian13Extras, Major(18)]),
    ("install::readme::", &[Image]),
    (
        "install::repositories::",
        &[Debian13Image, Rpmbuild, Repositories],
    ),
    ("install::repositories::dnf", &[Dnf]),
    ("install::restore::", &[Debian13Image]),
    ("install::rpm::", &[Image, Rpmbuild, Major(17), Major(18)]),
    ("install::sites::", &[Image]),
    (
        "install::tutorial::",
        &[Debian13Image, Major(17), Major(18)],
    ),
    ("install::updates::", &[Image]),
    ("install::upgrade::", &[Debian13Image, Major(17), Major(18)]),
    ("install::upgrade::faults::", &[Major(14)]),
    ("journeys::integrations", &[Chromium, CheckPatroni, Haproxy]),
    (
        "upgrade::major_upgrade::a_subscriber",
        &[Major(16), Major(18)],
    ),
    ("upgrade::major_upgrade::backups", &[Major(17), Major(18)]),
    (
        "upgrade::major_upgrade_combinations::",
        &[Major(14), Major(15), Major(16), Major(17), Major(18)],
    ),
    ("upgrade::major_upgrade_combinations::two", &[ObjectStore]),
    ("upgrade::major_upgrade_hazards::", &[Major(17), Major(18)]),
    (
        "upgrade::major_upgrade_hazards::an_undo_finds",
        &[Major(14)],
    ),
    ("failover::majors::postgres_14", &[Major(14)]),
    ("failover::majors::postgres_16", &[Major(16)]),
    ("failover::majors::postgres_17", &[Major(17)]),
    ("failover::majors::postgres_18", &[Major(18)]),
    ("status::monitoring::", &[Monitoring]),
    ("status::page::", &[Chromium]),
    ("scenarios::adoption::patroni::", &[Patroni]),
    ("status::patroni_clients::", &[CheckPatroni]),
    ("endpoint::pooler::", &[Pgbouncer, Haproxy]),
    (
        "failover::production::reported_replication::logical",
        &[Major(18)],
    ),
    ("endpoint::proxy::", &[Haproxy, Keepalived]),
    ("restore::targets::wal_pruned", &[Major(18)]),
    ("sites::adopted::", &[Major(15)]),
    ("sites::lost_site::", &[Pgbouncer]),
    ("sites::upgrade::", &[Major(17), Major(18)]),
    ("scenarios::slots::", &[Major(15), Major(17)]),
    ("sites::standby_cluster::", &[Haproxy]),
    ("stored_data::incremental", &[Major(17)]),
    ("systemd::", &[Systemd]),
    ("backups::tablespaces::incremental", &[Major(17)]),
    (
        "adoption::takeover::newer_majors",
        &[Major(16), Major(17), Major(18)],
    ),
];

/// What the tests or modules with these names need.
pub fn of(names: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<Need> {
    let mut needs = BTreeSet::from([Postgres, Hosts]);
    for name in names {
        let name = format!("{}::", name.as_ref());
        let rows = TABLE.iter().filter(|(text, _)| name.contains(text));
        needs.extend(rows.flat_map(|(_, needs)| *needs));
    }
    Vec::from_iter(needs)
}

/// What any test needs.
pub fn all() -> Vec<Need> {
    of(TABLE.iter().map(|(text, _)| text))
}

/// Fails if a row matches no test. On a machine that has the software, nobody would notice.
pub fn check(tests: &[Test]) -> Result<()> {
    for (text, _) in TABLE {
        let exists = tests
            .iter()
            .any(|test| test.is_privileged && test.id().contains(text));
        ensure!(exists, "{}: no test matches `{text}`", file!());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::sets::{Set, Sets};

    #[test]
    fn the_quick_set_needs_only_postgresql_and_ci_only_one_image() {
        let sets = Sets::read().unwrap();
        assert_eq!(of(sets.paths(Set::Quick)), [Postgres, Hosts]);
        let ci = of(sets.paths(Set::Ci));
        assert!(
            ci.contains(&Debian13Image) && !ci.contains(&Image),
            "{ci:?}"
        );
    }
}
