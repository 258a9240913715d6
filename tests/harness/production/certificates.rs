//! A certificate authority for one cluster, and a certificate for each host's DNS name.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::{dns_name, mounts};
use crate::cluster::host::Host;
use crate::cluster::member::chown_to_postgres;

/// The authority; its files are in the cluster's directory.
pub(crate) struct Authority(PathBuf);

impl Authority {
    /// Creates its key and self-signed certificate.
    pub(crate) fn create(cluster_dir: &Path) -> Result<Self> {
        let name = cluster_dir.file_name().unwrap_or_default().display();
        Host::run(certificate_request(
            &cluster_dir.join("ca"),
            &format!("test-ca-{name}"),
        ))?;
        Ok(Self(cluster_dir.to_owned()))
    }

    /// Installs a certificate that is valid for the host's name but not for its address.
    pub(crate) fn certify(&self, host: &Host) -> Result<()> {
        let directory = mounts::config_dir(&self.0, host).join("tls");
        fs::create_dir_all(&directory).context("create the TLS directory")?;
        fs::copy(self.0.join("ca.crt"), directory.join("ca.crt")).context("copy ca.crt")?;
        let name = dns_name(&host.name);
        let mut sign = certificate_request(&directory.join("host"), &name);
        sign.arg("-CA").arg(self.0.join("ca.crt"));
        sign.arg("-CAkey").arg(self.0.join("ca.key"));
        sign.args(["-addext", "basicConstraints=critical,CA:FALSE"]);
        sign.args(["-addext", &format!("subjectAltName=DNS:{name}")]);
        Host::run(sign)?;
        chown_to_postgres(&directory.join("host.key"))
    }

    /// The file of its own certificate.
    pub(crate) fn certificate(&self) -> PathBuf {
        self.0.join("ca.crt")
    }
}

/// The command that writes `STEM.key` and `STEM.crt`.
pub fn certificate_request(stem: &Path, common_name: &str) -> Command {
    let mut command = Command::new("openssl");
    command.args(["req", "-x509", "-nodes", "-newkey", "ec"]);
    command.args(["-pkeyopt", "ec_paramgen_curve:P-256"]);
    command.args(["-subj", &format!("/CN={common_name}")]);
    command.arg("-keyout").arg(stem.with_extension("key"));
    command.arg("-out").arg(stem.with_extension("crt"));
    command
}
