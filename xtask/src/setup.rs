//! Installs the external software that a command needs, and nothing else.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::run::{find_program, run, target_folder};
use crate::{apt, image, lints, majors, micromamba, nextest, root};

/// External software that a command needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// The distribution's PostgreSQL.
    Postgres,
    /// A specific major version of PostgreSQL.
    Major(u32),
    /// Tools that give test hosts their own network, disks, clocks and certificates.
    Hosts,
    /// HAProxy.
    Haproxy,
    /// The files for compiling a libpq client.
    LibpqHeaders,
    /// pgBackRest.
    Pgbackrest,
    /// Python with pip and venv.
    Python,
    /// An S3 server.
    ObjectStore,
    /// An S3 server that is fast enough for benchmarks.
    SeaweedFs,
    /// A newer Patroni than the distribution's, and etcd.
    RecentPatroni,
    /// Tools that build the Debian package.
    Packaging,
    /// Tools that build the RPM.
    Rpmbuild,
    /// The linter for Debian packages, which needs more than a hundred others.
    Lintian,
    /// The system image of the installation tests.
    Image,
    /// The Debian 13 image of the endpoint's tests.
    Debian13Image,
    /// The linter for shell scripts.
    Shellcheck,
    /// Ruff, ESLint, and what compiles the Java application.
    ApplicationLinters,
    /// The Nagios plugin for Patroni.
    CheckPatroni,
    /// Ansible and its linter.
    Ansible,
    /// The PostgreSQL JDBC driver and a Java compiler.
    Jdbc,
    /// The remaining software that the scenarios integrate with.
    Integrations,
}

impl Need {
    /// Pairs of an executable and the package that provides it.
    fn executables(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Need::Postgres => &[("setpriv", "util-linux")],
            Need::Major(_)
            | Need::ObjectStore
            | Need::CheckPatroni
            | Need::LibpqHeaders
            | Need::Python => &[],
            Need::Image | Need::Debian13Image => &[("systemd-nspawn", "systemd-container")],
            Need::Hosts => &[
                ("ip", "iproute2"),
                ("nft", "nftables"),
                ("nsenter", "util-linux"),
                ("mkfs.ext4", "e2fsprogs"),
                ("cc", "build-essential"),
                ("openssl", "openssl"),
            ],
            Need::Haproxy => &[("haproxy", "haproxy")],
            Need::Jdbc | Need::ApplicationLinters => &[("javac", "default-jdk-headless")],
            Need::Pgbackrest => &[("pgbackrest", "pgbackrest"), ("zstd", "zstd")],
            Need::SeaweedFs => &[("curl", "curl")],
            Need::RecentPatroni => &[("etcd", "etcd-server")],
            Need::Ansible => &[
                ("ansible-playbook", "ansible-core"),
                ("ansible-lint", "ansible-lint"),
            ],
            Need::Packaging => &[("dpkg-shlibdeps", "dpkg-dev"), ("strip", "binutils")],
            Need::Rpmbuild => &[("rpmbuild", "rpm"), ("strip", "binutils")],
            Need::Lintian => &[("lintian", "lintian")],
            Need::Shellcheck => &[("shellcheck", "shellcheck")],
            Need::Integrations => &[
                ("keepalived", "keepalived"),
                ("pgbouncer", "pgbouncer"),
                ("systemd-nspawn", "systemd-container"),
                ("systemctl", "systemd"),
                ("chromium", "chromium"),
                ("promtool", "prometheus"),
                ("patroni", "patroni"),
                ("etcd", "etcd-server"),
            ],
        }
    }

    /// The distribution packages that are not installed yet.
    pub fn missing_packages(self) -> Vec<&'static str> {
        let mut missing = match self {
            Need::Postgres if majors::distribution_servers().is_empty() => vec!["postgresql"],
            Need::LibpqHeaders if !Path::new("/usr/include/postgresql/libpq-fe.h").exists() => {
                vec!["libpq-dev"]
            }
            Need::Python if !has_module("pip") || !has_module("ensurepip") => {
                vec!["python3-pip", "python3-venv"]
            }
            Need::Jdbc if !Path::new("/usr/share/java/postgresql.jar").exists() => {
                vec!["libpostgresql-jdbc-java"]
            }
            Need::ApplicationLinters if !Path::new(lints::HIKARI).exists() => {
                vec!["libhikaricp-java"]
            }
            _ => Vec::new(),
        };
        for (executable, package) in self.executables() {
            if find_program(executable).is_none() {
                missing.push(package);
            }
        }
        missing
    }

    /// Fetches the parts that are not distribution packages.
    fn fetch(self) -> Result<()> {
        let grafana = target_folder().join("grafana");
        let seaweedfs = target_folder().join("seaweedfs");
        let check_patroni = target_folder().join("check-patroni");
        match self {
            Need::CheckPatroni if !check_patroni.join("bin/check_patroni").exists() => {
                fetch_python("python3", &check_patroni, &CHECK_PATRONI)
            }
            Need::Major(number) => majors::fetch(number),
            Need::ObjectStore if !object_store().exists() => fetch_object_store(),
            Need::SeaweedFs if !seaweedfs.join("bin/weed").exists() => {
                micromamba::install("seaweedfs=4.18", &seaweedfs)
            }
            Need::ApplicationLinters => fetch_linters(),
            Need::RecentPatroni => fetch_patroni(),
            Need::Image => image::NATIVE.build(),
            Need::Debian13Image => image::DEBIAN_13.build(),
            Need::Integrations if !grafana.join("bin/python").exists() => {
                fetch_python("python3", &grafana, &GRAFANA)
            }
            _ => Ok(()),
        }
    }
}

/// Python packages for an S3 and IAM server.
const OBJECT_STORE: [&str; 3] = ["moto[iam,s3]==5.2.5", "flask==3.1.3", "flask-cors==6.0.5"];

/// Grafana's SDK, used to validate dashboards.
const GRAFANA: [&str; 1] = ["grafana-foundation-sdk==1769699998!10.1.0"];

/// A client of Patroni's REST API that depends on its values.
const CHECK_PATRONI: [&str; 2] = ["check_patroni==2.2.0", "nagiosplugin==1.4.0"];

/// Patroni and its PostgreSQL driver, for chaos control runs and the role-change benchmark.
const PATRONI: [&str; 2] = ["patroni[etcd3]==4.1.5", "psycopg2-binary==2.9.13"];

/// Installs whichever of `needs` are missing.
pub fn install(needs: &[Need]) -> Result<()> {
    root::require()?;
    let packages: BTreeSet<_> = needs
        .iter()
        .flat_map(|need| need.missing_packages())
        .collect();
    if !packages.is_empty() {
        apt::install(&Vec::from_iter(packages))?;
    }
    needs.iter().try_for_each(|need| need.fetch())
}

/// Installs what every run of privileged tests needs.
pub fn install_for_tests() -> Result<()> {
    let mut needs = vec![
        Need::Postgres,
        Need::Hosts,
        Need::Haproxy,
        Need::Pgbackrest,
        Need::ObjectStore,
        Need::CheckPatroni,
        Need::Shellcheck,
        Need::Ansible,
        Need::Integrations,
    ];
    needs.extend(majors::DEFAULT.map(Need::Major));
    install(&needs)?;
    nextest::install()
}

/// The path of the S3 server's executable.
pub fn object_store() -> PathBuf {
    target_folder().join("object-store/bin/moto_server")
}

fn fetch_object_store() -> Result<()> {
    fetch_python(
        "python3",
        &target_folder().join("object-store"),
        &OBJECT_STORE,
    )
}

fn fetch_linters() -> Result<()> {
    let ruff = lints::ruff_folder();
    if !ruff.join("bin/ruff").exists() {
        fetch_python("python3", &ruff, &lints::RUFF)?;
    }
    lints::fetch_eslint()
}

/// Installs a newer Patroni than the distribution's, where user postgres can run it.
fn fetch_patroni() -> Result<()> {
    let link = target_folder().join("postgres/patroni");
    if link.join("bin/patroni").exists() {
        return Ok(());
    }
    let folder = majors::store()?.join("patroni");
    // Use the system Python, because user postgres may be unable to access another.
    fetch_python("/usr/bin/python3", &folder, &PATRONI)?;
    fs::create_dir_all(target_folder().join("postgres"))
        .context("could not create the directory for the Patroni symlink")?;
    if folder.canonicalize()? == link.canonicalize().unwrap_or_default() {
        Ok(())
    } else {
        std::os::unix::fs::symlink(&folder, &link).context("could not create the Patroni symlink")
    }
}

/// Installs `packages` into a new virtual environment.
fn fetch_python(python: &str, folder: &Path, packages: &[&str]) -> Result<()> {
    install(&[Need::Python])?;
    let mut make = Command::new(python);
    make.args(["-m", "venv", "--clear"]).arg(folder);
    run(make).context(
        "could not create a Python virtual environment (on Debian, install python3-venv)",
    )?;
    let mut install = Command::new(folder.join("bin/python"));
    install
        .args(["-m", "pip", "install", "--quiet"])
        .args(packages);
    run(install).with_context(|| format!("could not fetch {}", packages.join(" ")))
}

fn has_module(name: &str) -> bool {
    Command::new("python3")
        .args(["-m", name, "--version"])
        .output()
        .is_ok_and(|output| output.status.success())
}
