//! Installs the external software that a command needs, and nothing else.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use crate::run::{find_program, run};
use crate::{apt, cache, image, lints, majors, micromamba, node, root};

/// External software that a command needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// The distribution's PostgreSQL.
    Postgres,
    /// A specific major version of PostgreSQL.
    Major(u32),
    /// Tools that give test hosts their own network, disks, clocks and certificates, and read their output.
    Hosts,
    /// libfaketime.
    Faketime,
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
    /// Tools that build and sign the APT and RPM repositories.
    Repositories,
    /// RHEL's package manager.
    Dnf,
    /// The linter for Debian packages, which needs more than a hundred others.
    Lintian,
    /// The system image of the installation tests.
    Image,
    /// The Debian 13 image of the endpoint's tests.
    Debian13Image,
    /// That image, and the packages that "Everyday tasks" installs on it.
    Debian13Extras,
    /// The Debian 13 image with application frameworks.
    Frameworks,
    /// Podman with Compose, and a base for the container image.
    Podman,
    /// The linter for shell scripts.
    Shellcheck,
    /// Ruff, ESLint, RuboCop, PHP_CodeSniffer, and what compiles the Java application.
    ApplicationLinters,
    /// The Nagios plugin for Patroni.
    CheckPatroni,
    /// Ansible and its linter.
    Ansible,
    /// The PostgreSQL JDBC driver and a Java compiler.
    Jdbc,
    /// PgBouncer.
    Pgbouncer,
    /// keepalived.
    Keepalived,
    /// What boots a member with the machine's own systemd.
    Systemd,
    /// A browser.
    Chromium,
    /// promtool, and Grafana's SDK.
    Monitoring,
    /// The distribution's Patroni, and etcd.
    Patroni,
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
            Need::Image | Need::Debian13Image | Need::Debian13Extras | Need::Frameworks => {
                &[("systemd-nspawn", "systemd-container")]
            }
            Need::Hosts => &[
                ("ip", "iproute2"),
                ("nft", "nftables"),
                ("nsenter", "util-linux"),
                ("mkfs.ext4", "e2fsprogs"),
                ("cc", "build-essential"),
                ("openssl", "openssl"),
                ("curl", "curl"),
                ("ps", "procps"),
                ("zstd", "zstd"),
            ],
            Need::Podman => &[
                ("podman", "podman"),
                ("podman-compose", "podman-compose"),
                ("runc", "runc"),
                ("iptables", "iptables"),
                ("strip", "binutils"),
            ],
            Need::Faketime => &[("faketime", "faketime")],
            Need::Haproxy => &[("haproxy", "haproxy")],
            Need::Jdbc => &[("javac", "default-jdk-headless")],
            Need::ApplicationLinters => &[
                ("javac", "default-jdk-headless"),
                ("rubocop", "rubocop"),
                ("phpcs", "php-codesniffer"),
            ],
            Need::Pgbackrest => &[("pgbackrest", "pgbackrest"), ("zstd", "zstd")],
            Need::SeaweedFs => &[("curl", "curl")],
            Need::RecentPatroni => &[("etcd", "etcd-server")],
            Need::Ansible => &[
                ("ansible-playbook", "ansible-core"),
                ("ansible-lint", "ansible-lint"),
            ],
            Need::Packaging => &[("dpkg-shlibdeps", "dpkg-dev"), ("strip", "binutils")],
            Need::Rpmbuild => &[("rpmbuild", "rpm"), ("strip", "binutils")],
            Need::Repositories => &[
                ("apt-ftparchive", "apt-utils"),
                ("createrepo_c", "createrepo-c"),
                ("rpmsign", "rpm"),
                ("gpg", "gpg"),
                ("gpg-agent", "gpg-agent"),
            ],
            Need::Dnf => &[("dnf", "dnf")],
            Need::Lintian => &[("lintian", "lintian")],
            Need::Shellcheck => &[("shellcheck", "shellcheck")],
            Need::Pgbouncer => &[("pgbouncer", "pgbouncer")],
            Need::Keepalived => &[("keepalived", "keepalived")],
            Need::Systemd => &[
                ("systemd-nspawn", "systemd-container"),
                ("systemctl", "systemd"),
            ],
            Need::Chromium => &[("chromium", "chromium")],
            Need::Monitoring => &[("promtool", "prometheus")],
            Need::Patroni => &[("patroni", "patroni"), ("etcd", "etcd-server")],
        }
    }

    /// The distribution packages that are not installed yet.
    pub fn missing_packages(self) -> Vec<&'static str> {
        let mut missing = match self {
            Need::Postgres if majors::distribution_server().is_none() => vec!["postgresql"],
            Need::LibpqHeaders if !Path::new("/usr/include/postgresql/libpq-fe.h").exists() => {
                vec!["libpq-dev"]
            }
            Need::Python if !has_module("pip") || !has_module("ensurepip") => {
                vec!["python3-pip", "python3-venv"]
            }
            Need::Podman if !Path::new("/usr/lib/podman/aardvark-dns").exists() => {
                vec!["netavark", "aardvark-dns"]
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
        match self {
            Need::CheckPatroni => fetch_python("python3", "check-patroni", &CHECK_PATRONI),
            Need::Major(number) => majors::fetch(number).map(drop),
            Need::ObjectStore => fetch_python("python3", "object-store", &OBJECT_STORE),
            Need::SeaweedFs => micromamba::cached("seaweedfs", "seaweedfs=4.18").map(drop),
            Need::ApplicationLinters => {
                fetch_python("python3", "ruff", &lints::RUFF)?;
                node::fetch()
            }
            // The user postgres may be unable to access any Python but the system's.
            Need::RecentPatroni => fetch_python("/usr/bin/python3", "patroni", &PATRONI),
            Need::Image => image::NATIVE.build(),
            Need::Debian13Image => {
                image::DEBIAN_13.build()?;
                node::fetch()
            }
            Need::Debian13Extras => image::DEBIAN_13.fetch_extras(&image::DEBIAN_13_EXTRAS),
            Need::Frameworks => {
                image::FRAMEWORKS.build()?;
                node::fetch()
            }
            Need::Podman => image::container_base(),
            Need::Monitoring => fetch_python("python3", "grafana", &GRAFANA),
            _ => Ok(()),
        }
    }
}

/// Python packages for an S3 and IAM server.
const OBJECT_STORE: [&str; 3] = ["moto[iam,s3]==5.2.7", "flask==3.1.3", "flask-cors==6.1.0"];

/// Grafana's SDK, used to validate dashboards.
const GRAFANA: [&str; 1] = ["grafana-foundation-sdk==1769699998!10.1.0"];

/// A client of Patroni's REST API that depends on its values.
const CHECK_PATRONI: [&str; 2] = ["check_patroni==2.2.0", "nagiosplugin==1.4.0"];

/// Patroni and its PostgreSQL driver, for chaos control runs and the role-change benchmark.
const PATRONI: [&str; 2] = ["patroni[etcd3]==4.1.6", "psycopg2-binary==2.9.13"];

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
    // One failed download must not keep the others from being tried.
    let results: Vec<_> = needs.iter().map(|need| need.fetch()).collect();
    results.into_iter().collect()
}

/// Installs `packages` in the cache, as the virtual environment `name`.
fn fetch_python(python: &str, name: &str, packages: &[&str]) -> Result<()> {
    let create = |folder: &Path| create_environment(python, folder, packages);
    cache::entry(name, &packages.join(" "), create).map(drop)
}

fn create_environment(python: &str, folder: &Path, packages: &[&str]) -> Result<()> {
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
