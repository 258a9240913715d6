//! Logins between members are checked, repaired and rotated.

use anyhow::{Result, ensure};
use cluster_tests::cluster::config::PASSWORD;
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT};

use super::{Session, diverge_and_rewind, wait_status};

#[test]
fn passwords_rotate_on_reload_and_broken_logins_are_reported() -> Result<()> {
    let mut cluster = ClusterBuilder::new("password-rotation")
        .mode("sync")
        .start()?;
    let old = cluster.wait_synchronous(1, 2, WAIT_TIMEOUT)?;
    let session = Session::open(&cluster, old, "postgres")?;

    session.run(&cluster, "ALTER ROLE rewinder NOLOGIN")?;
    session.run(&cluster, "ALTER ROLE replicator VALID UNTIL '2001-01-01'")?;
    wait_status(&cluster, "not permitted to log in", true)?;
    wait_status(&cluster, "password authentication failed", true)?;

    // SASLprep changes the ligature and the no-break space; the passfile escapes `:` and `\`.
    let password = "\u{fb01}ne\u{a0}pass:'\\\\word";
    let senders = "SELECT pid FROM pg_stat_replication WHERE state = 'streaming' ORDER BY 1";
    let before = session.run(&cluster, senders)?;
    for member in 0..3 {
        for key in ["replication_password", "rewind_password"] {
            let line = |value| format!("{key} = \"{value}\"");
            cluster.edit_config(member, &line(PASSWORD), &line(password))?;
        }
    }
    cluster.ctl(&["reload"])?;
    session.wait_true(
        &cluster,
        "SELECT rolcanlogin FROM pg_roles WHERE rolname = 'rewinder'",
    )?;
    wait_status(&cluster, "cannot log in", false)?;
    ensure!(
        session.run(&cluster, senders)? == before,
        "streaming was interrupted"
    );
    ensure!(cluster.wait_synchronous(1, 2, WAIT_TIMEOUT)? == old);

    // No standby could attach to the next primary unless it repairs the role.
    session.run(
        &cluster,
        "ALTER ROLE replicator NOREPLICATION PASSWORD NULL",
    )?;
    diverge_and_rewind(&mut cluster, old, &session)?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.finish()
}
