//! The RPM repository, in which both the packages and the index are signed.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::signer::Signer;
use super::{PUBLIC_KEY, gather};
use crate::dist::files::write;
use crate::dist::publish;
use crate::run::capture_stdout;

/// The repository's directory below the URL.
pub const FOLDER: &str = "rpm";

/// Signs the packages, copies them to `folder`, and adds the signed index.
///
/// A signature changes the file. The originals are signed so that the caller can keep them: signing
/// again for each release would invalidate the checksums in the indexes that hosts have cached.
pub fn make(packages: &[PathBuf], folder: &Path, signer: &Signer) -> Result<()> {
    for package in packages {
        signer.sign_rpm(package)?;
        publish(package)?;
    }
    gather(packages, &folder.join("packages"))?;
    let mut create = Command::new("createrepo_c");
    create.args(["--no-database", "--error-exit-val"]);
    create.arg(folder);
    capture_stdout(create)?;
    let signature = signer.detached_signature(&folder.join("repodata/repomd.xml"))?;
    write(&folder.join("repodata/repomd.xml.asc"), &signature)
}

/// The file for `/etc/yum.repos.d`. The key is a local file, because `dnf -y` would accept any new
/// key that the server offers.
pub fn configuration(url: &str) -> String {
    format!(
        "[matriarch]\n\
         name=Matriarch\n\
         baseurl={url}/{FOLDER}\n\
         gpgcheck=1\n\
         repo_gpgcheck=1\n\
         gpgkey=file:///etc/pki/rpm-gpg/{PUBLIC_KEY}\n"
    )
}
