//! The account that PostgreSQL runs as, and how the daemon drops privileges to it.
//!
//! The daemon keeps root as its *saved* user id, so that `sys::regain_root` can start a guard as
//! root. This does not defend against code running inside the daemon. It ensures that files and
//! sockets belong to the configured user, and limits the effect of mistakes.

use std::ffi::CString;

use nix::unistd::{Gid, Group, Uid, User, getgrouplist, setgroups, setresgid, setresuid};
use rustix::fs::{Mode, OFlags};
use rustix::process::{getpriority_process, setpriority_process};

/// The nice value of the daemon. Lease renewals must not queue behind a busy database or a backup.
/// Real-time priority is unsuitable, because the daemon contains an async runtime and a storage
/// engine.
pub const NICE: i32 = -10;

/// A system user with all its groups, looked up once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Account {
    /// The user name.
    pub name: String,
    /// User id.
    pub uid: Uid,
    /// Primary group.
    pub gid: Gid,
    /// All groups, including the primary group.
    pub groups: Vec<Gid>,
}

/// Why an account could not be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The user does not exist.
    #[error("there is no user named {name}")]
    Unknown {
        /// The user name.
        name: String,
    },
    /// The user database could not be read.
    #[error("could not look up user {name}")]
    Lookup {
        /// The user name.
        name: String,
        /// The underlying error.
        source: nix::Error,
    },
    /// The process could not switch to the user.
    #[error("could not become user {name}")]
    Change {
        /// The user name.
        name: String,
        /// The underlying error.
        source: nix::Error,
    },
}

impl Account {
    /// Looks up a user by name.
    ///
    /// # Errors
    /// The name is unknown or the lookup failed.
    pub fn by_name(name: &str) -> Result<Self, Error> {
        let lookup = |source| Error::Lookup {
            name: name.to_owned(),
            source,
        };
        let user = User::from_name(name)
            .map_err(lookup)?
            .ok_or_else(|| Error::Unknown {
                name: name.to_owned(),
            })?;
        Self::with_groups(user)
    }

    /// The account this process runs as now.
    ///
    /// # Errors
    /// The user id has no name, or the lookup failed.
    pub fn current() -> Result<Self, Error> {
        let uid = Uid::effective();
        let user = User::from_uid(uid)
            .map_err(|source| Error::Lookup {
                name: uid.to_string(),
                source,
            })?
            .ok_or_else(|| Error::Unknown {
                name: uid.to_string(),
            })?;
        Self::with_groups(user)
    }

    fn with_groups(user: User) -> Result<Self, Error> {
        let lookup = |source| Error::Lookup {
            name: user.name.clone(),
            source,
        };
        let name = CString::new(user.name.clone()).map_err(|_| lookup(nix::Error::EINVAL))?;
        let groups = getgrouplist(&name, user.gid).map_err(lookup)?;
        Ok(Self {
            uid: user.uid,
            gid: user.gid,
            groups,
            name: user.name,
        })
    }

    /// Name of the primary group, for messages.
    pub fn group_name(&self) -> String {
        match Group::from_gid(self.gid) {
            Ok(Some(group)) => group.name,
            Ok(None) | Err(_) => self.gid.to_string(),
        }
    }
}

/// Gives up a raised CPU priority and protection from the OOM killer, so that bulk work does not
/// outrank PostgreSQL. A lower priority stays, and errors are ignored.
///
/// Only threads that start later inherit the priority. It is safe to call this between fork and exec.
pub fn drop_priority() {
    if getpriority_process(None).is_ok_and(|niceness| niceness < 0) {
        let _ = setpriority_process(None, 0);
    }
    let flags = OFlags::RDWR | OFlags::CLOEXEC;
    let mut sign = [0];
    if let Ok(score) = rustix::fs::open(c"/proc/self/oom_score_adj", flags, Mode::empty())
        && rustix::io::pread(&score, &mut sign, 0).is_ok()
        && sign == *b"-"
    {
        let _ = rustix::io::write(&score, b"0");
    }
}

/// Switches all threads of this process to `account`, keeping root as the saved user id.
///
/// # Errors
///
/// One of the three system calls failed. Earlier ones may have taken effect, so the caller must
/// exit.
pub fn drop_to(account: &Account) -> Result<(), Error> {
    let change = |source| Error::Change {
        name: account.name.clone(),
        source,
    };
    setgroups(&account.groups).map_err(change)?;
    setresgid(account.gid, account.gid, account.gid).map_err(change)?;
    setresuid(account.uid, account.uid, Uid::from_raw(0)).map_err(change)
}
