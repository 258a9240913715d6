//! Lets root write below another user's directory with only that user's rights.
//!
//! The owner of a directory can replace anything in it with a link. With the owner's rights, a link
//! leads nowhere that the owner could not write.

use std::ffi::{CString, OsStr, OsString};
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::unistd::{self, Gid, Uid, User};
use rustix::fs::{Mode, OFlags, open, openat, readlinkat};
use rustix::io::Errno;

/// The kernel's limit on the links in one path.
pub(super) const MAX_LINKS: u32 = 40;

const HANDLE: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// The components of `path`, last first.
pub(super) fn reversed(path: &Path) -> Vec<OsString> {
    path.iter().rev().map(OsStr::to_owned).collect()
}

/// Opens `/`.
pub(super) fn top() -> io::Result<File> {
    Ok(File::from(open("/", HANDLE, Mode::empty())?))
}

/// Opens `name` itself, even if it is a link, without reading or writing it.
pub(super) fn open_entry(directory: &File, name: &OsStr) -> Result<File, Errno> {
    let step = |flags: OFlags| openat(directory, name, flags, Mode::empty());
    // Only O_DIRECTORY triggers an automount.
    let opened = step(HANDLE | OFlags::DIRECTORY).or_else(|_| step(HANDLE));
    opened.map(File::from)
}

/// The target of a link that [`open_entry`] has opened.
pub(super) fn link_target(link: &File) -> io::Result<PathBuf> {
    let target = readlinkat(link, "", Vec::new())?.into_bytes();
    Ok(OsString::from_vec(target).into())
}

/// A user other than root who controls where a path leads.
#[derive(Debug)]
pub struct PathOwner {
    uid: Uid,
    gid: Gid,
    groups: Vec<Gid>,
    /// Whether the user owns a link in the path, rather than only a directory.
    pub(crate) has_link: bool,
}

impl PathOwner {
    /// The owner of the first link in `path` that is not root's, or else of the last such
    /// directory. `None` if there is neither, or if this process is not root.
    ///
    /// # Errors
    /// The existing part of the path cannot be inspected.
    pub fn of(path: &Path) -> io::Result<Option<PathOwner>> {
        if !Uid::effective().is_root() {
            return Ok(None);
        }
        PathOwner::below(top()?, &std::path::absolute(path)?)
    }

    /// Like [`PathOwner::of`], for a path that starts at `directory`.
    pub(super) fn below(mut directory: File, path: &Path) -> io::Result<Option<PathOwner>> {
        let mut remaining = reversed(path);
        let (mut found, mut links) = (None, 0);
        while let Some(name) = remaining.pop() {
            let next = match open_entry(&directory, &name) {
                Ok(next) => next,
                Err(Errno::NOENT | Errno::NOTDIR) => break,
                Err(error) => return Err(error.into()),
            };
            let metadata = next.metadata()?;
            if metadata.uid() != 0 {
                found = Some(metadata.clone());
            }
            if !metadata.is_symlink() {
                directory = next;
            } else if metadata.uid() != 0 {
                break;
            } else if links == MAX_LINKS {
                return Err(Errno::LOOP.into());
            } else {
                links += 1;
                remaining.extend(reversed(&link_target(&next)?));
            }
        }
        found.as_ref().map(PathOwner::look_up).transpose()
    }

    fn look_up(file: &Metadata) -> io::Result<PathOwner> {
        let (uid, gid) = (Uid::from_raw(file.uid()), Gid::from_raw(file.gid()));
        let (gid, groups) = match User::from_uid(uid)? {
            Some(user) => {
                let name = CString::new(user.name)?;
                (user.gid, unistd::getgrouplist(&name, user.gid)?)
            }
            // A volume from another host may belong to a user id without an account.
            None => (gid, vec![gid]),
        };
        Ok(PathOwner {
            uid,
            gid,
            groups,
            has_link: file.is_symlink(),
        })
    }

    fn switch_thread(&self) -> io::Result<()> {
        use rustix::{process, thread};
        let convert = |gid: &Gid| process::Gid::from_raw(gid.as_raw());
        let groups: Vec<process::Gid> = self.groups.iter().map(convert).collect();
        let (uid, gid) = (
            process::Uid::from_raw(self.uid.as_raw()),
            convert(&self.gid),
        );
        thread::set_thread_groups(&groups)?;
        thread::set_thread_res_gid(gid, gid, gid)?;
        Ok(thread::set_thread_res_uid(uid, uid, uid)?)
    }
}

/// Runs `work` as the [`PathOwner`] of `path` if it has one, on a thread of its own.
///
/// # Errors
/// The error of `work`, or the user could not be switched.
pub fn as_owner_of<T: Send>(
    path: &Path,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    let Some(owner) = PathOwner::of(path)? else {
        return work();
    };
    let outcome = std::thread::scope(|scope| {
        let switched = scope.spawn(|| owner.switch_thread().and_then(|()| work()));
        switched.join()
    });
    match outcome {
        Ok(Err(error)) if error.kind() == io::ErrorKind::PermissionDenied => Err(io::Error::new(
            error.kind(),
            format!(
                "{error}: root writes to {} as user id {}, who owns a directory or link in that \
                 path (remove the link, or give that user access)",
                path.display(),
                owner.uid
            ),
        )),
        Ok(result) => result,
        Err(panic) => std::panic::resume_unwind(panic),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{PermissionsExt, chown, lchown, symlink};

    use super::*;

    const NOBODY: u32 = 65534;

    #[test]
    #[ignore = "needs root: use cargo xtask test"]
    fn root_writes_below_another_users_directory_as_that_user() {
        let directory = tempfile::tempdir().unwrap();
        fs::set_permissions(directory.path(), Permissions::from_mode(0o755)).unwrap();
        let path = |name: &str| directory.path().join(name);
        let write = |name: &str| as_owner_of(&path(name), || fs::write(path(name), ""));
        fs::create_dir(path("home")).unwrap();
        fs::create_dir(path("closed")).unwrap();
        chown(path("home"), Some(NOBODY), None).unwrap();
        symlink("../closed", path("home/link")).unwrap();
        lchown(path("home/link"), Some(NOBODY), None).unwrap();

        write("home/file").unwrap();
        assert_eq!(fs::metadata(path("home/file")).unwrap().uid(), NOBODY);
        assert!(write("home/link/file").is_err());
        assert!(!path("closed/file").exists());
        write("closed/file").unwrap();
    }
}
