//! The admin service on a Unix socket in `state_dir`, for `clusterctl local`. Stopping a host cleanly
//! must not depend on listen addresses, certificates, allowlists or tokens.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::Path;

use tokio::net::UnixListener;

use super::server::Listeners;

impl Listeners {
    /// Also listens on `admin.sock` in `state_dir`. A failure is only logged: the member must still
    /// vote, and `clusterctl local` falls back to TCP.
    pub fn open_local(&mut self, state_dir: &Path) {
        let path = state_dir.join("admin.sock");
        match bind(&path) {
            Ok(listener) => self.local = Some(listener),
            Err(error) => {
                tracing::warn!(%error, path = %path.display(), "could not open the admin socket")
            }
        }
    }
}

fn bind(path: &Path) -> io::Result<UnixListener> {
    let is_socket =
        fs::symlink_metadata(path).is_ok_and(|metadata| metadata.file_type().is_socket());
    if is_socket && std::os::unix::net::UnixStream::connect(path).is_err() {
        fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    Ok(listener)
}
