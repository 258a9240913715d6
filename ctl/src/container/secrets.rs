//! Derives the secrets that members share from a single one.

use std::io::{self, Write as _};
use std::path::Path;

use ring::hmac;

use super::environment::{self, VOLUME};
use crate::client::config::read_token;
use crate::exit::{CliError, usage};
use crate::host::{Secrets, files};

const SECRET: &str = "MATRIARCH_SECRET";
const MIN_BYTES: usize = 32;

/// The secrets for `MATRIARCH_SECRET`, or for the one in `MATRIARCH_SECRET_DIR`.
pub(super) fn derive(superuser_password: Option<String>) -> Result<Secrets, CliError> {
    let shared = environment::variable("MATRIARCH_SECRET_DIR");
    let secret = match (environment::secret(SECRET)?, shared) {
        (Some(given), _) => given,
        (None, Some(shared)) => generated(Path::new(VOLUME), Path::new(&shared))?,
        (None, None) => String::new(),
    };
    if secret.len() < MIN_BYTES {
        return Err(usage(format!(
            "set {SECRET} or {SECRET}_FILE to the same {MIN_BYTES} or more random characters on \
             every member (`openssl rand -hex 24`)"
        )));
    }
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    // Existing clusters depend on these labels.
    let derived = |label: &str| hex::encode(hmac::sign(&key, label.as_bytes()));
    Ok(Secrets {
        cluster_secret: derived("cluster-secret"),
        admin_token: derived("admin-token"),
        replication_password: Some(derived("replication-password")),
        rewind_password: Some(derived("rewind-password")),
        app_password: None,
        superuser_password,
    })
}

/// The first member to start writes the secret to `shared`. Each keeps a copy in `own`, so the loss
/// of either volume does not change it.
fn generated(own: &Path, shared: &Path) -> Result<String, CliError> {
    let (copy, path) = (own.join("secret"), shared.join("secret"));
    let offer = match copy.exists() {
        true => read_token(&copy)?,
        false => Secrets::generate().cluster_secret,
    };
    let publish = || -> io::Result<()> {
        let mut file = tempfile::NamedTempFile::new_in(shared)?;
        file.write_all(offer.as_bytes())?;
        file.as_file().sync_all()?;
        match file.persist_noclobber(&path) {
            Err(failure) if failure.error.kind() != io::ErrorKind::AlreadyExists => {
                Err(failure.error)
            }
            Ok(_) | Err(_) => cluster_host::files::sync(shared),
        }
    };
    publish().map_err(|cause| files::error("write", &path, cause))?;
    if !copy.exists() {
        files::write(&copy, &read_token(&path)?, 0o600)?;
    }
    read_token(&copy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_agree_on_a_secret_that_outlives_the_shared_volume() {
        let [a, b, c, shared, replaced] = [(); 5].map(|()| tempfile::tempdir().unwrap());
        let first = generated(a.path(), shared.path()).unwrap();
        assert_eq!(generated(b.path(), shared.path()).unwrap(), first);
        assert_eq!(generated(b.path(), replaced.path()).unwrap(), first);
        assert_eq!(generated(c.path(), replaced.path()).unwrap(), first);
    }
}
