//! Path resolution for root that another user cannot redirect with a link.
//!
//! A path is walked one component at a time, by descriptor. A symbolic link is trusted if root owns
//! both the link and its directory. Any other link may lead only to a directory that its
//! controller or the PostgreSQL user already owns, where root can do nothing that they could not.
//! A process that is not root needs no protection, and resolves paths as usual.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt, chown};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use nix::libc;
use rustix::fs::{CWD, Mode, OFlags, mkdirat, openat, readlinkat};
use rustix::io::Errno;

use crate::privileges::Account;

/// The kernel's limit on the links in one path.
const MAX_LINKS: u32 = 40;

/// Write permission for the group and for others.
const SHARED_WRITE: u32 = 0o022;

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Opens `name` itself, even if it is a link, without reading or writing it.
fn handle(directory: impl std::os::fd::AsFd, name: &OsStr, flags: OFlags) -> Result<File, Errno> {
    let flags = flags | OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat(directory, name, flags, Mode::empty()).map(File::from)
}

/// A path that names the open file, whatever has happened to its own path since.
fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// The components of `path`, last first.
fn reversed(path: &Path) -> Vec<OsString> {
    path.iter().rev().map(OsStr::to_owned).collect()
}

/// The progress of resolving one path.
struct Walk {
    directory: File,
    /// The path of `directory`, for messages.
    shown: PathBuf,
    /// The untrusted links that led here, each with the user who can replace it.
    untrusted: Vec<(PathBuf, u32)>,
    /// PostgreSQL's user id, if known.
    user: Option<u32>,
}

impl Walk {
    /// Fails if an untrusted link has led to a directory of another user.
    fn check(&mut self) -> io::Result<()> {
        let owner = self.directory.metadata()?.uid();
        for (link, controller) in std::mem::take(&mut self.untrusted) {
            if owner != controller && Some(owner) != self.user {
                return Err(io::Error::new(
                    ErrorKind::PermissionDenied,
                    format!(
                        "refusing to follow the symbolic link {} as root: user id {controller} can \
                         replace it, and it leads to {}, which that user does not own (remove the \
                         link, use the real path, or change the owner of the directory)",
                        link.display(),
                        self.shown.display()
                    ),
                ));
            }
        }
        Ok(())
    }

    /// Returns the target of the link `name`, and records the link unless it is trusted.
    fn read_link(&mut self, name: &OsStr) -> io::Result<PathBuf> {
        let link = handle(&self.directory, name, OFlags::empty())?;
        let (found, parent) = (link.metadata()?, self.directory.metadata()?);
        if !found.is_symlink() {
            return Err(Errno::NOTDIR.into());
        }
        let shown = self.shown.join(name);
        if found.nlink() > 1 && parent.mode() & SHARED_WRITE != 0 {
            return Err(refusal(&shown, "has more than one hard link"));
        }
        // The owner of a directory can rename the links that root has put there.
        if let Some(controller) = [found.uid(), parent.uid()].into_iter().find(|id| *id != 0) {
            self.untrusted.push((shown, controller));
        }
        let target = readlinkat(&link, "", Vec::new())?;
        Ok(OsString::from_vec(target.into_bytes()).into())
    }
}

/// Opens a directory, and with `creates` makes the missing ones.
fn walk(path: &Path, user: Option<&Account>, creates: bool) -> io::Result<File> {
    let start = if path.is_absolute() { "/" } else { "." };
    let mut walk = Walk {
        directory: handle(CWD, OsStr::new(start), OFlags::DIRECTORY)?,
        shown: PathBuf::new(),
        untrusted: Vec::new(),
        user: user.map(|account| account.uid.as_raw()),
    };
    let mut remaining = reversed(path);
    let mut links = 0;
    while let Some(name) = remaining.pop() {
        let mut next = handle(&walk.directory, &name, OFlags::DIRECTORY);
        if creates && next.as_ref().is_err_and(|error| *error == Errno::NOENT) {
            walk.check()?;
            match mkdirat(
                &walk.directory,
                name.as_os_str(),
                Mode::from_raw_mode(0o755),
            ) {
                Ok(()) | Err(Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
            next = handle(&walk.directory, &name, OFlags::DIRECTORY);
        }
        match next {
            Ok(directory) => {
                walk.directory = directory;
                walk.shown.push(&name);
            }
            Err(Errno::NOTDIR | Errno::LOOP) if links < MAX_LINKS => {
                links += 1;
                remaining.extend(reversed(&walk.read_link(&name)?));
            }
            Err(Errno::NOTDIR) => return Err(Errno::LOOP.into()),
            Err(error) => return Err(error.into()),
        }
    }
    walk.check()?;
    Ok(walk.directory)
}

fn refusal(path: &Path, problem: &str) -> io::Error {
    let text = format!(
        "refusing to use {}: it {problem} (remove it)",
        path.display()
    );
    io::Error::new(ErrorKind::PermissionDenied, text)
}

/// A path whose directory cannot be exchanged for another while this value exists.
#[derive(Debug)]
pub struct Pinned {
    path: PathBuf,
    _directory: Option<File>,
}

impl Pinned {
    /// The path to use. Its last component may still be a link, so use it only with operations
    /// that do not follow one, such as exclusive creation, `rename` and `unlink`.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Fails unless `opened` is the file at this path and has no other name.
    fn require_sole_name(&self, opened: &Metadata, shown: &Path) -> io::Result<()> {
        // The link count of `opened` is not enough: the name may have been removed since.
        let named = fs::symlink_metadata(&self.path)?;
        if (named.dev(), named.ino(), named.nlink()) == (opened.dev(), opened.ino(), 1) {
            Ok(())
        } else {
            Err(refusal(shown, "has more than one hard link"))
        }
    }
}

/// Resolves the directory that contains `path`.
///
/// # Errors
/// The directory does not exist, or an untrusted link leads to it.
pub fn pin(path: &Path) -> io::Result<Pinned> {
    pin_for(path, None)
}

/// Like [`pin`], and also accepts any link to a directory that belongs to `user`.
///
/// # Errors
/// As for [`pin`].
pub fn pin_for(path: &Path, user: Option<&Account>) -> io::Result<Pinned> {
    match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) if is_root() => {
            let directory = walk(parent, user, false)?;
            Ok(Pinned {
                path: path_of(&directory).join(name),
                _directory: Some(directory),
            })
        }
        _ => Ok(Pinned {
            path: path.to_owned(),
            _directory: None,
        }),
    }
}

/// Opens a regular file that is not a link. `options` must not truncate it.
///
/// # Errors
/// The file cannot be opened, is a link, or an untrusted link leads to its directory.
pub fn open(path: &Path, options: &mut OpenOptions, user: Option<&Account>) -> io::Result<File> {
    let pinned = pin_for(path, user)?;
    // Without O_NONBLOCK, opening a FIFO would wait for a reader.
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK | libc::O_NOCTTY;
    let file = match options.custom_flags(flags).open(pinned.path()) {
        Err(_) if pinned.path().is_symlink() => return Err(refusal(path, "is a symbolic link")),
        opened => opened?,
    };
    let opened = file.metadata()?;
    if !opened.is_file() {
        return Err(refusal(path, "is not a regular file"));
    }
    if is_root() {
        pinned.require_sole_name(&opened, path)?;
    }
    Ok(file)
}

/// Creates a directory and its parents. Only the directory itself gets `mode` and `owner`.
///
/// # Errors
/// A directory cannot be created or changed, or an untrusted link leads to it.
pub fn create_directory(path: &Path, mode: u32, owner: Option<&Account>) -> io::Result<()> {
    let permissions = Permissions::from_mode(mode);
    if !is_root() {
        fs::create_dir_all(path)?;
        return fs::set_permissions(path, permissions);
    }
    let directory = walk(path, owner, true)?;
    fs::set_permissions(path_of(&directory), permissions)?;
    owner.map_or(Ok(()), |owner| give(&directory, owner))
}

/// Changes the owner of a directory. Requires root.
///
/// # Errors
/// The owner cannot be changed, or an untrusted link leads to the directory.
pub fn give_directory(path: &Path, owner: &Account) -> io::Result<()> {
    give(&walk(path, Some(owner), false)?, owner)
}

fn give(file: &File, owner: &Account) -> io::Result<()> {
    let (uid, gid) = (owner.uid.as_raw(), owner.gid.as_raw());
    chown(path_of(file), Some(uid), Some(gid))
}

/// Listens on a socket that only `owner` and root can use, replacing whatever has its name.
///
/// # Errors
/// The socket cannot be created, or an untrusted link leads to its directory.
pub fn listen(path: &Path, owner: &Account) -> io::Result<UnixListener> {
    let pinned = pin_for(path, Some(owner))?;
    match fs::remove_file(pinned.path()) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {}
    }
    let listener = UnixListener::bind(pinned.path())?;
    let socket = handle(CWD, pinned.path().as_os_str(), OFlags::empty())?;
    let opened = socket.metadata()?;
    if !opened.file_type().is_socket() {
        return Err(refusal(path, "is not a socket"));
    }
    pinned.require_sole_name(&opened, path)?;
    fs::set_permissions(path_of(&socket), Permissions::from_mode(0o600))?;
    give(&socket, owner)?;
    Ok(listener)
}

/// The real path of a directory, if it is a control group. That file system has no links.
pub(crate) fn control_group(path: &Path) -> Option<PathBuf> {
    use nix::sys::statfs::{CGROUP2_SUPER_MAGIC, fstatfs};
    let directory = handle(CWD, path.as_os_str(), OFlags::DIRECTORY).ok()?;
    if fstatfs(&directory).ok()?.filesystem_type() != CGROUP2_SUPER_MAGIC {
        return None;
    }
    fs::read_link(path_of(&directory)).ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{lchown, symlink};

    use super::*;

    /// A directory `home` of an unprivileged user, next to a directory `closed` of root.
    struct Fixture {
        directory: tempfile::TempDir,
        user: Account,
    }

    impl Fixture {
        fn new() -> Fixture {
            let fixture = Fixture {
                directory: tempfile::tempdir().unwrap(),
                user: Account::by_name("nobody").unwrap(),
            };
            create_directory(&fixture.path("home"), 0o700, Some(&fixture.user)).unwrap();
            create_directory(&fixture.path("closed"), 0o700, None).unwrap();
            fixture
        }

        fn path(&self, name: &str) -> PathBuf {
            self.directory.path().join(name)
        }

        fn link_as_user(&self, target: &str, name: &str) {
            symlink(self.path(target), self.path(name)).unwrap();
            lchown(self.path(name), Some(self.user.uid.as_raw()), None).unwrap();
        }

        fn append(&self, name: &str) -> io::Result<File> {
            let mut options = OpenOptions::new();
            open(&self.path(name), options.create(true).append(true), None)
        }
    }

    #[test]
    #[ignore = "needs root: use cargo xtask test"]
    fn a_link_of_another_user_does_not_lead_root_into_its_own_directory() {
        let fixture = Fixture::new();
        fixture.link_as_user("closed", "home/link");
        symlink("../closed", fixture.path("home/renamed")).unwrap();
        let user = &fixture.user;
        for link in ["home/link", "home/renamed"] {
            let path = fixture.path(link);
            let errors = [
                give_directory(&path, user).unwrap_err(),
                create_directory(&path.join("a/b"), 0o700, Some(user)).unwrap_err(),
                listen(&path.join("socket"), user).unwrap_err(),
                fixture.append(&format!("{link}/log")).unwrap_err(),
            ];
            for error in errors {
                assert!(error.to_string().contains(link), "{error}");
            }
        }
        assert_eq!(fs::metadata(fixture.path("closed")).unwrap().uid(), 0);
        assert_eq!(fs::read_dir(fixture.path("closed")).unwrap().count(), 0);
    }

    #[test]
    #[ignore = "needs root: use cargo xtask test"]
    fn links_of_root_and_links_within_a_users_own_directories_work() {
        let fixture = Fixture::new();
        let user = &fixture.user;
        symlink("closed", fixture.path("disk")).unwrap();
        create_directory(&fixture.path("disk/a/state"), 0o750, Some(user)).unwrap();
        fixture.link_as_user("disk/a/state", "home/state");
        give_directory(&fixture.path("home/state"), user).unwrap();
        fixture.append("home/state/log").unwrap();
        listen(&fixture.path("home/state/socket"), user).unwrap();
        for (name, mode) in [("closed/a/state", 0o750), ("closed/a/state/socket", 0o600)] {
            let found = fs::metadata(fixture.path(name)).unwrap();
            assert_eq!(
                (found.uid(), found.mode() & 0o777),
                (user.uid.as_raw(), mode)
            );
        }
    }

    #[test]
    #[ignore = "needs root: use cargo xtask test"]
    fn a_linked_file_and_a_loop_are_refused() {
        let fixture = Fixture::new();
        fs::write(fixture.path("closed/file"), "").unwrap();
        fs::hard_link(fixture.path("closed/file"), fixture.path("home/hard")).unwrap();
        fixture.link_as_user("closed/new", "home/soft");
        fixture.link_as_user("home/loop", "home/loop");
        for name in ["home/hard", "home/soft", "home/loop/log"] {
            assert!(fixture.append(name).is_err(), "{name}");
        }
        assert!(!fixture.path("closed/new").exists());
        assert_eq!(control_group(&fixture.path("home")), None);
    }
}
