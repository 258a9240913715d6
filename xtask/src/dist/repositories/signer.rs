//! Signs with one OpenPGP key, in a temporary keyring that only this user can read.

use std::fs::Permissions;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use tempfile::TempDir;

use super::KEY_VARIABLE;
use crate::dist::files::write;
use crate::run::{capture_stdout, find_program};

/// For gpg, also when rpmsign runs it. A key with a passphrase fails instead of prompting. RHEL 9
/// and Debian 13 refuse SHA-1, which an old key may prefer.
const SETTINGS: &str = "batch\npinentry-mode error\ndigest-algo SHA256\n";

/// A keyring with one secret key. Both are removed when this is dropped.
pub struct Signer {
    home: TempDir,
    fingerprint: String,
}

impl Signer {
    /// Imports an armored secret key that has no passphrase.
    pub fn import(key: &str) -> Result<Self> {
        let home = tempfile::Builder::new()
            .permissions(Permissions::from_mode(0o700))
            .tempdir()
            .context("could not create a keyring")?;
        write(&home.path().join("gpg.conf"), SETTINGS)?;
        let mut signer = Self {
            home,
            fingerprint: String::new(),
        };
        signer.add_key(key)?;
        signer.fingerprint = signer.only_secret_key()?;
        Ok(signer)
    }

    /// The fingerprint of the primary key.
    pub fn fingerprint(&self) -> &str {
        &self.fingerprint
    }

    /// The armored public key.
    pub fn public_key(&self) -> Result<String> {
        capture_stdout(self.gpg(&["--armor", "--export", &self.fingerprint]))
    }

    /// The text of `file` with its signature.
    pub fn clear_sign(&self, file: &Path) -> Result<String> {
        self.sign("--clearsign", file)
    }

    /// The armored signature of `file`.
    pub fn detached_signature(&self, file: &Path) -> Result<String> {
        self.sign("--detach-sign", file)
    }

    /// Signs an RPM in place. rpmsign leaves one that this key has signed unchanged.
    pub fn sign_rpm(&self, package: &Path) -> Result<()> {
        // Debian's default is gpg2, which only a transitional package provides.
        let gpg = find_program("gpg").context("gpg is not installed")?;
        let mut sign = self.command("rpmsign");
        for definition in [
            &format!("__gpg {}", gpg.display()),
            &format!("_gpg_path {}", self.home.path().display()),
            &format!("_gpg_name {}", self.fingerprint),
        ] {
            sign.args(["--define", definition]);
        }
        sign.arg("--addsign").arg(package);
        capture_stdout(sign).map(drop)
    }

    fn sign(&self, mode: &str, file: &Path) -> Result<String> {
        let mut sign = self.gpg(&["--armor", "--output=-", mode]);
        sign.arg(file);
        capture_stdout(sign)
            .context("could not sign (has the key a passphrase, or has it expired?)")
    }

    fn add_key(&self, key: &str) -> Result<()> {
        let mut import = self.gpg(&["--import"]);
        // gpg quotes the lines of a damaged key in its messages.
        import.stdin(Stdio::piped()).stderr(Stdio::null());
        let mut child = import.spawn().context("could not start gpg")?;
        let mut input = child.stdin.take().context("gpg has no input")?;
        let written = input.write_all(key.as_bytes());
        drop(input);
        ensure!(child.wait()?.success(), "it is not an armored OpenPGP key");
        written.context("could not pass the key to gpg")
    }

    fn only_secret_key(&self) -> Result<String> {
        let list = capture_stdout(self.gpg(&["--with-colons", "--list-secret-keys"]))?;
        // A key's record is followed by that of its fingerprint, which is the tenth field.
        let keys = list.lines().zip(list.lines().skip(1));
        let fingerprints: Vec<&str> = keys
            .filter(|(key, _)| key.starts_with("sec:"))
            .filter_map(|(_, next)| next.split(':').nth(9))
            .collect();
        match fingerprints.as_slice() {
            [only] => Ok((*only).to_owned()),
            all => bail!("expected one secret key, found {}", all.len()),
        }
    }

    fn gpg(&self, arguments: &[&str]) -> Command {
        let mut gpg = self.command("gpg");
        gpg.args(arguments);
        gpg
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.env("GNUPGHOME", self.home.path());
        command.env_remove(KEY_VARIABLE);
        command
    }
}

impl Drop for Signer {
    /// Stops this keyring's agent, which has the key in its memory.
    fn drop(&mut self) {
        let mut stop = self.command("gpgconf");
        stop.args(["--kill", "gpg-agent"]);
        if let Err(error) = capture_stdout(stop) {
            eprintln!("xtask: {error:#}");
        }
    }
}
