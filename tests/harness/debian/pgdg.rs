//! Hosts that imitate RHEL 9 with PGDG's packages: the paths, the units and the `rpm` program, but
//! Debian's libraries, and neither dnf nor SELinux.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result};

use super::majors::share_postgres;
use super::{Machine, Machines};

/// The RPM under test on every host.
pub const RPM: &str = "/srv/shared/matriarch.rpm";
/// The same files with a higher release number.
pub const NEWER_RPM: &str = "/srv/shared/newer.rpm";
/// The version that every host has.
pub const MAJOR: u32 = 17;

/// The wrapper stands for PGDG's libpq, whose default socket directory is not `/tmp`.
const SYSTEM: &str = r#"
apt-get install -qy --no-install-recommends rpm
rm -r /etc/apt /etc/os-release /usr/bin/deb-systemd-*
printf 'ID="rocky"\nID_LIKE="rhel centos fedora"\nVERSION_ID="9"\n' >/etc/os-release
useradd --system --user-group --home-dir /var/lib/pgsql postgres
install -d -o postgres -g postgres -m 700 /var/lib/pgsql
echo 'd /run/postgresql 0755 postgres postgres -' >/usr/lib/tmpfiles.d/postgresql.conf
printf '#!/bin/sh\nPGHOST=/run/postgresql exec /usr/pgsql-@/bin/psql "$@"\n' >/usr/bin/psql
chmod 755 /usr/bin/psql
"#;

/// These builds cannot notify systemd, so `ExecStartPost=` waits for the server instead.
const SERVER: &str = r"
cp -a /srv/shared/postgresql-@ /usr/pgsql-@
install -d -o postgres -g postgres -m 700 /var/lib/pgsql/@ /var/lib/pgsql/@/data /var/lib/pgsql/@/backups
cat >/usr/lib/systemd/system/postgresql-@.service <<'END'
[Service]
User=postgres
Environment=PGDATA=/var/lib/pgsql/@/data/
ExecStartPre=test -f ${PGDATA}/PG_VERSION
ExecStart=/usr/pgsql-@/bin/postgres -D ${PGDATA}
ExecStartPost=sh -c 'until /usr/pgsql-@/bin/pg_isready -q; do sleep 0.1; done'
KillMode=mixed
KillSignal=SIGINT
Restart=on-failure
[Install]
WantedBy=multi-user.target
END
systemctl daemon-reload
";

/// The result of `postgresql-N-setup initdb`, with the defaults that PGDG changes.
const SETUP: &str = r#"
runuser -u postgres -- /usr/pgsql-@/bin/initdb -D /var/lib/pgsql/@/data --auth-local=peer --auth-host=scram-sha-256
cat >>/var/lib/pgsql/@/data/postgresql.conf <<'END'
unix_socket_directories = '/run/postgresql, /tmp'
logging_collector = on
log_filename = 'postgresql-%a.log'
log_truncate_on_rotation = on
END
systemctl enable --now postgresql-@
"#;

/// The RPM that `cargo xtask test` built from the binaries under test, and its successor.
pub fn rpms() -> Result<[PathBuf; 2]> {
    let rpms = std::env::var_os("MATRIARCH_RPMS")
        .context("MATRIARCH_RPMS is not set; run this test with `cargo xtask test --only NAME`")?;
    let paths: Vec<PathBuf> = std::env::split_paths(&rpms).collect();
    let pair = <[PathBuf; 2]>::try_from(paths).ok();
    pair.context("MATRIARCH_RPMS must name two files")
}

/// A network whose new hosts have PostgreSQL [`MAJOR`], without a database, and [`RPM`].
pub fn machines() -> Result<Machines> {
    let machines = Machines::empty("image")?;
    for (from, name) in rpms()?.into_iter().zip(["matriarch.rpm", "newer.rpm"]) {
        fs::copy(from, machines.shared().join(name)).context("copy an RPM")?;
    }
    let system = SYSTEM.replace("pgsql-@", &format!("pgsql-{MAJOR}"));
    let server = server(&machines, MAJOR)?;
    // The hosts' RPM database is empty, so it satisfies no requirement.
    machines.with_template(&format!("{system}\n{server}\nrpm -i --nodeps {RPM}"))
}

/// A script that does what installing `postgresqlN-server` does.
pub fn server(machines: &Machines, major: u32) -> Result<String> {
    Ok(share_postgres(machines, major)? + &SERVER.replace('@', &major.to_string()))
}

/// Creates, enables and starts a database, as PGDG's instructions say.
pub fn create_database(host: &Machine) -> Result<()> {
    host.sh(&SETUP.replace('@', &MAJOR.to_string())).map(drop)
}
