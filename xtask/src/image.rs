//! Builds the minimal system images from which the installation tests boot their hosts.
//!
//! The hosts have no network access, so the packages that the tests install are in apt's cache.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use crate::run::{capture_stdout, find_program, run};
use crate::{apt, cache, root};

const BASE: &str = "systemd,systemd-sysv,dbus,python3,sudo,iproute2,procps,curl";

/// Debian 13's archives are also signed with Debian 12's keys, so Debian 12's keyring suffices.
const DEBIAN_KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

/// The contents and the location of an image.
pub struct Image {
    /// Its name in the cache, where the tests expect it.
    folder: &'static str,
    /// The code name of a Debian release. `None` is the machine's own distribution release.
    release: Option<&'static str>,
    /// Installed in addition to [`BASE`].
    installed: &'static str,
    /// The arguments of each `apt-get install --download-only`.
    cached: &'static [&'static str],
}

/// The machine's own distribution release, which is sure to run binaries built here.
pub const NATIVE: Image = Image {
    folder: "image",
    release: None,
    installed: "python3-apt",
    cached: &[
        "--install-recommends postgresql haproxy pgbouncer",
        "--no-install-recommends rpm",
    ],
};

/// Debian 13, whose PgBouncer the endpoint needs, with the drivers of the test applications.
pub const DEBIAN_13: Image = Image {
    folder: "image-13",
    release: Some("trixie"),
    installed: "python3-apt,python3-psycopg,python3-psycopg-pool,python3-asyncpg,\
                default-jre-headless,libpostgresql-jdbc-java,libhikaricp-java",
    cached: &[
        "--install-recommends postgresql pgbouncer keepalived",
        // Only the application benchmark installs these.
        "--no-install-recommends patroni python3-etcd etcd-server haproxy",
    ],
};

/// Extensions, nftables, and those of their dependencies that [`DEBIAN_13`] lacks.
pub const DEBIAN_13_EXTRAS: [&str; 7] = [
    "postgresql-17-cron",
    "postgresql-17-partman",
    "postgresql-17-pgvector",
    "python3-psycopg2",
    "nftables",
    "libnftables1",
    "libjansson4",
];

/// Debian 13 with application frameworks. It is separate so that CI need not install them.
pub const FRAMEWORKS: Image = Image {
    folder: "image-frameworks",
    release: Some("trixie"),
    installed: "python3-django,python3-psycopg,python3-sqlalchemy,python3-alembic,python3-greenlet,\
                python3-asyncpg,ruby-activerecord,ruby-pg,php-cli,php-pgsql",
    cached: &["--install-recommends postgresql keepalived"],
};

impl Image {
    /// Builds the image unless it is current.
    pub fn build(&self) -> Result<()> {
        let release = match self.release {
            Some(name) => name.to_owned(),
            None => native_release()?,
        };
        let installed = format!("{BASE},{}", self.installed);
        let contents = format!("{release} {installed} {}\n", self.cached.join(" "));
        let create = |image: &Path| self.bootstrap(&release, &installed, image);
        cache::entry(self.folder, &contents, create).map(drop)
    }

    /// Builds the image, and downloads `packages` next to it, in the versions that its apt expects.
    pub fn fetch_extras(&self, packages: &[&str]) -> Result<()> {
        self.build()?;
        let image = cache::folder().join(self.folder).display().to_string();
        let download = || {
            let mut get = Command::new("apt-get");
            get.args(["-qq", "-o", &format!("Dir={image}"), "-o"])
                .arg(format!("Dir::State::status={image}/var/lib/dpkg/status"))
                .args([
                    "-o",
                    "Dir::Cache::pkgcache=",
                    "-o",
                    "Dir::Cache::srcpkgcache=",
                    "download",
                ])
                .args(packages);
            get
        };
        let mut list = download();
        list.arg("--print-uris");
        let create = |folder: &Path| -> Result<()> {
            fs::create_dir(folder)?;
            let mut get = download();
            get.current_dir(folder);
            run(get)
        };
        let name = format!("{}-extras", self.folder);
        cache::entry(&name, &capture_stdout(list)?, create).map(drop)
    }

    fn bootstrap(&self, release: &str, installed: &str, image: &Path) -> Result<()> {
        let mut bootstrap = mmdebstrap(self.release.is_some())?;
        bootstrap
            .arg("--skip=cleanup/apt")
            .arg(format!("--include={installed}"))
            .arg("--customize-hook=chroot \"$1\" apt-get clean");
        for arguments in self.cached {
            bootstrap.arg(format!(
                "--customize-hook=chroot \"$1\" apt-get install -qq --download-only {arguments}"
            ));
        }
        bootstrap.arg(release).arg(image);
        run(bootstrap)
    }
}

/// Builds the archive from which the tests import the base of the container image.
pub fn container_base() -> Result<()> {
    let create = |folder: &Path| -> Result<()> {
        fs::create_dir(folder)?;
        let mut bootstrap = mmdebstrap(true)?;
        bootstrap.arg("trixie").arg(folder.join("debian.tar"));
        run(bootstrap)
    };
    cache::entry("container-base", "trixie\n", create).map(drop)
}

fn mmdebstrap(is_debian: bool) -> Result<Command> {
    if find_program("mmdebstrap").is_none() {
        apt::install(&["mmdebstrap"])?;
    }
    let mut bootstrap = root::command("mmdebstrap");
    if is_debian {
        if !Path::new(DEBIAN_KEYRING).exists() {
            apt::install(&["debian-archive-keyring"])?;
        }
        bootstrap.arg(format!("--keyring={DEBIAN_KEYRING}"));
    }
    bootstrap.args(["--quiet", "--variant=minbase"]);
    Ok(bootstrap)
}

/// The code name of the machine's distribution release.
fn native_release() -> Result<String> {
    let text = fs::read_to_string("/etc/os-release").context("could not read /etc/os-release")?;
    let name = text
        .lines()
        .find_map(|line| line.strip_prefix("VERSION_CODENAME="))
        .context("/etc/os-release has no VERSION_CODENAME")?;
    Ok(name.trim_matches('"').to_owned())
}
