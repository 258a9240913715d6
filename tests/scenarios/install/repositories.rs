//! Installation and update from the signed repositories that `cargo xtask repositories` builds.
//!
//! A Debian 13 host serves them and runs apt. dnf runs on the test machine, with a private root
//! directory and without scriptlets, because no image has it.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::debian::{self, Machine, Machines, pgdg};
use cluster_tests::{WAIT_TIMEOUT, programs, wait_until};

use super::package::build_newer_package;

const PORT: u16 = 8080;

/// Prints a new secret key.
const NEW_KEY: &str = r#"
export GNUPGHOME="$(mktemp -d)"
trap 'gpgconf --kill gpg-agent; rm -rf "$GNUPGHOME"' EXIT
gpg --batch --passphrase '' --quick-generate-key 'Throw-away key' rsa2048 sign never >&2
gpg --batch --armor --export-secret-keys
"#;

/// Without the old lists, because the server's modification times have only whole seconds.
const APT_UPDATE: &str = "rm -rf /var/lib/apt/lists/*; apt-get update --error-on=any";
const APT_INSTALL: &str = "apt-get install --yes --no-install-recommends";

/// Builds `system.rpm`, which provides what the RPM `$1` requires of RHEL.
const SYSTEM_RPM: &str = r#"
{
    printf 'Name: system\nVersion: 1\nRelease: 1\nSummary: Stand-in\nLicense: none\n'
    rpm --dbpath "$PWD/database" -qp --requires "$1" | sed '/^rpmlib/d; s/^/Provides: /'
    printf '%%description\n%%files\n'
} >system.spec
rpmbuild --quiet -bb --define "_topdir $PWD/build" --define "_dbpath $PWD/database" \
    --define "_rpmdir $PWD" --define '_rpmfilename system.rpm' system.spec
"#;

#[test]
fn apt_installs_and_updates_and_refuses_what_was_altered() -> Result<()> {
    let server = Server::start()?;
    let (host, url) = (&server.host, &server.url);
    let version = || host.sh("dpkg-query --show --showformat='${Version}' matriarch");
    let upgrade = || host.sh(&format!("{APT_UPDATE}; apt-get upgrade --yes"));
    // The host cannot reach Debian's repositories.
    host.sh("rm -f /etc/apt/sources.list /etc/apt/sources.list.d/*")?;
    host.sh(&format!(
        "curl -fsS -o /etc/apt/sources.list.d/matriarch.sources {url}/matriarch.sources
         {APT_UPDATE}; {APT_INSTALL} matriarch; clusterctl --version"
    ))?;
    let first = version()?;

    server.release_newer_packages()?;
    for (file, text, reason) in [
        ("apt/InRelease", "Origin", "is not signed"),
        ("apt/Packages", "PostgreSQL", "Hash Sum mismatch"),
        ("apt/pool/newer.deb", "PostgreSQL", "Hash Sum mismatch"),
    ] {
        require_refusal(server.while_altered(file, text, upgrade)?, reason)?;
        assert_eq!(version()?, first);
    }
    upgrade()?;
    assert_eq!(version()?, format!("1:{first}"));

    host.sh(&format!(
        "{APT_INSTALL} --allow-downgrades matriarch={first}"
    ))?;
    server.publish(&new_key()?)?;
    require_refusal(upgrade(), "is not signed")?;
    assert_eq!(version()?, first);
    server.machines.finish()
}

#[test]
fn dnf_installs_and_updates_and_refuses_what_was_altered() -> Result<()> {
    let server = Server::start()?;
    let dnf = Dnf::configure(&server)?;
    let upgrade = || dnf.run("upgrade");
    dnf.run("install matriarch")?;
    ensure!(dnf.root().join("usr/bin/clusterctl").is_file());
    assert_eq!(dnf.release()?, "1.el9");

    let earlier = server.site().join("rpm/packages/first.rpm");
    let before = fs::read(&earlier)?;
    server.release_newer_packages()?;
    ensure!(fs::read(&earlier)? == before, "the earlier RPM changed");
    for (file, text, reason) in [
        ("rpm/repodata/repomd.xml", "primary", "Bad GPG signature"),
        (
            "rpm/packages/newer.rpm",
            "PostgreSQL",
            "checksum doesn't match",
        ),
    ] {
        require_refusal(server.while_altered(file, text, upgrade)?, reason)?;
        assert_eq!(dnf.release()?, "1.el9");
    }
    upgrade()?;
    assert_eq!(dnf.release()?, "2.el9");

    dnf.run("downgrade matriarch")?;
    server.publish(&new_key()?)?;
    require_refusal(upgrade(), "Bad GPG signature")?;
    assert_eq!(dnf.release()?, "1.el9");
    server.machines.finish()
}

fn require_refusal(result: Result<String>, reason: &str) -> Result<()> {
    let result = result.map_err(|error| format!("{error:#}"));
    ensure!(
        result.as_ref().is_err_and(|error| error.contains(reason)),
        "expected `{reason}`: {result:?}"
    );
    Ok(())
}

fn new_key() -> Result<String> {
    let mut shell = Command::new("sh");
    shell.args(["-ec", NEW_KEY]);
    Host::run(shell)
}

/// A web server with both repositories.
struct Server {
    machines: Machines,
    host: Machine,
    url: String,
    key: String,
}

impl Server {
    /// Publishes the packages under test.
    fn start() -> Result<Self> {
        let machines = Machines::boot_debian_13(&["db1"])?;
        let host = machines.get("db1")?;
        let server = Self {
            url: format!("http://{}:{PORT}", host.address()),
            key: new_key()?,
            machines,
            host,
        };
        let (packages, [rpm, _]) = (server.packages(), pgdg::rpms()?);
        fs::create_dir(&packages)?;
        fs::copy(debian::package()?, packages.join("first.deb"))?;
        fs::copy(rpm, packages.join("first.rpm"))?;
        server.publish(&server.key)?;
        server.host.sh(&format!(
            "systemd-run python3 -m http.server --directory /srv/shared/site {PORT}"
        ))?;
        let fetch = format!("curl -fsS {}/matriarch.asc", server.url);
        wait_until("the web server answers", WAIT_TIMEOUT, || {
            server.host.sh(&fetch).map_err(|error| format!("{error:#}"))
        })?;
        Ok(server)
    }

    fn packages(&self) -> PathBuf {
        self.machines.folder().join("packages")
    }

    fn site(&self) -> PathBuf {
        self.machines.shared().join("site")
    }

    fn release_newer_packages(&self) -> Result<()> {
        build_newer_package(&self.machines)?;
        let (deb, [_, rpm]) = (self.machines.shared().join("newer.deb"), pgdg::rpms()?);
        fs::rename(deb, self.packages().join("newer.deb"))?;
        fs::copy(rpm, self.packages().join("newer.rpm"))?;
        self.publish(&self.key)
    }

    /// Replaces the repositories, as the release workflow does.
    fn publish(&self, key: &str) -> Result<()> {
        if self.site().exists() {
            fs::remove_dir_all(self.site())?;
        }
        let mut xtask = Command::new(programs::build_folder("xtask")?.join("xtask"));
        xtask.args(["repositories", "--url", &self.url]);
        xtask.arg("--packages").arg(self.packages());
        xtask.arg("--output").arg(self.site());
        xtask.env("MATRIARCH_SIGNING_KEY", key);
        Host::run(xtask).map(drop)
    }

    /// Runs `action` while the first `text` in a served file begins with another letter.
    fn while_altered<T>(&self, file: &str, text: &str, action: impl Fn() -> T) -> Result<T> {
        let path = self.site().join(file);
        let original = fs::read(&path)?;
        let mut windows = original.windows(text.len());
        let start = windows
            .position(|window| window == text.as_bytes())
            .with_context(|| format!("{file} does not contain {text}"))?;
        let mut altered = original.clone();
        altered[start] = b'X';
        fs::write(&path, altered)?;
        let outcome = action();
        fs::write(&path, original)?;
        Ok(outcome)
    }
}

/// dnf with its own configuration and root directory.
struct Dnf<'a> {
    machines: &'a Machines,
    folder: PathBuf,
}

impl<'a> Dnf<'a> {
    /// Installs the published configuration and key, and a stand-in for the operating system.
    fn configure(server: &'a Server) -> Result<Self> {
        let folder = server.machines.folder().join("dnf");
        fs::create_dir(&folder)?;
        fs::copy(
            server.site().join("matriarch.asc"),
            folder.join("matriarch.asc"),
        )?;
        // dnf looks for the key outside the root directory.
        let text = fs::read_to_string(server.site().join("matriarch.repo"))?;
        let text = text.replace("/etc/pki/rpm-gpg", &folder.to_string_lossy());
        let main = "[main]\nreposdir=/dev/null\nplugins=0\ntsflags=noscripts\n";
        fs::write(folder.join("dnf.conf"), format!("{main}{text}"))?;
        let mut build = Command::new("sh");
        build.args(["-ec", SYSTEM_RPM, "sh"]).current_dir(&folder);
        build.arg(server.packages().join("first.rpm"));
        Host::run(build)?;
        let dnf = Self {
            machines: &server.machines,
            folder,
        };
        dnf.run("install ./system.rpm")?;
        Ok(dnf)
    }

    fn root(&self) -> PathBuf {
        self.folder.join("root")
    }

    fn run(&self, arguments: &str) -> Result<String> {
        let mut dnf = self.machines.outside("dnf");
        dnf.args(["--assumeyes", "--refresh", "--releasever=9"]);
        dnf.arg("--config").arg(self.folder.join("dnf.conf"));
        dnf.arg("--installroot").arg(self.root());
        dnf.args(arguments.split(' ')).current_dir(&self.folder);
        dnf.env("LC_ALL", "C.UTF-8").env("no_proxy", "*");
        Host::run(dnf)
    }

    /// The release number of the installed package.
    fn release(&self) -> Result<String> {
        let mut query = Command::new("rpm");
        query.arg("--root").arg(self.root());
        query.args(["--query", "--queryformat=%{release}", "matriarch"]);
        Host::run(query)
    }
}
