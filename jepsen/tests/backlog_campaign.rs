//! Changes of primary during outages of the archive, with each kind of archiver.

use crate::short_campaign::campaign;

fn backlog_campaign(archiver: &str) {
    campaign(&[
        "--seed",
        "1",
        "--rounds",
        "8",
        "--menu",
        "backlog",
        "--archiver",
        archiver,
    ]);
}

#[test]
fn backlogs_reach_the_repository() {
    backlog_campaign("repository");
}

#[test]
fn backlogs_reach_pgbackrest() {
    backlog_campaign("pgbackrest");
}

#[test]
fn backlogs_reach_an_archive_with_a_restore_command() {
    backlog_campaign("commands");
}

#[test]
fn backlogs_reach_an_archive_without_a_restore_command() {
    backlog_campaign("archive-command");
}
