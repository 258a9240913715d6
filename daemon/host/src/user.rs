//! Operating system users.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use nix::unistd::{Uid, User, geteuid};

/// Why this process cannot act as a user.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The user does not exist.
    #[error("operating system user `{0}` does not exist")]
    NoSuchUser(String),
    /// This process runs neither as that user nor as root.
    #[error("cannot run PostgreSQL as `{0}`: clusterd must run as that user or as root")]
    WrongUser(String),
}

/// The name of a user, if it has an account.
pub fn name_of(uid: u32) -> Option<String> {
    Some(User::from_uid(Uid::from_raw(uid)).ok()??.name)
}

/// The name of this process's effective user, if it has an account.
pub fn current_name() -> Option<String> {
    name_of(geteuid().as_raw())
}

/// The current user, for records of who did something.
pub fn describe_current() -> String {
    current_name().unwrap_or_else(|| format!("uid {}", geteuid()))
}

/// The environment for an operator's own command: `base`, with the user's home directory and the
/// host's defaults in place of the values that make PostgreSQL's tools predictable.
pub fn command_environment(
    uid: u32,
    base: impl IntoIterator<Item = (String, String)>,
) -> Vec<(String, String)> {
    const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
    let mut all: BTreeMap<String, String> = base.into_iter().collect();
    all.retain(|name, _| !["LC_ALL", "TZ"].contains(&name.as_str()));
    all.insert("PATH".to_owned(), PATH.to_owned());
    if let Ok(Some(user)) = User::from_uid(Uid::from_raw(uid)) {
        all.insert("HOME".to_owned(), user.dir.display().to_string());
        all.extend(["USER", "LOGNAME"].map(|name| (name.to_owned(), user.name.clone())));
    }
    all.into_iter().collect()
}

/// The operating system user that owns PostgreSQL's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    /// The user id.
    pub uid: u32,
    /// The primary group id.
    pub gid: u32,
    /// Whether the daemon runs as another user, and must chown files and switch user for child
    /// processes.
    pub is_other_user: bool,
}

impl Owner {
    /// Looks up a user. Fails if it is not the current user, unless the process runs as root.
    pub fn look_up(name: &str) -> Result<Owner, Error> {
        let user = User::from_name(name).ok().flatten();
        let user = user.ok_or_else(|| Error::NoSuchUser(name.to_owned()))?;
        let is_other_user = geteuid() != user.uid;
        if is_other_user && !geteuid().is_root() {
            return Err(Error::WrongUser(name.to_owned()));
        }
        Ok(Owner {
            uid: user.uid.as_raw(),
            gid: user.gid.as_raw(),
            is_other_user,
        })
    }

    /// Changes the owner of `path` to this user, if the process runs as another one.
    pub fn chown(&self, path: &Path) -> io::Result<()> {
        if self.is_other_user {
            std::os::unix::fs::chown(path, Some(self.uid), Some(self.gid))?;
        }
        Ok(())
    }
}
