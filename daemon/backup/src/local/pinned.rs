//! Lets root work in a directory whose path another user controls, with root's own rights.
//!
//! The directory is opened once and then named by its descriptor, so replacing a part of its path
//! with a link has no effect.

use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, mkdirat};
use rustix::io::Errno;

use super::dirs::is_content;
use super::owner::{MAX_LINKS, PathOwner, link_target, open_entry, reversed, top};

/// An open directory.
#[derive(Debug)]
pub struct Pinned {
    directory: File,
    path: PathBuf,
    /// The user who gets the directory back after [`Pinned::reserve`].
    taken_from: Option<u32>,
}

/// A link that another user controls, while its target is being resolved.
struct Untrusted {
    name: OsString,
    controller: u32,
    /// The number of components that follow the link.
    followed_by: usize,
}

impl Untrusted {
    fn refusal(&self) -> io::Error {
        let text = format!(
            "refusing to follow the symbolic link {} as root: user id {} can replace it, and it \
             does not lead to a directory of that user (use the real path)",
            Path::new(&self.name).display(),
            self.controller
        );
        io::Error::new(ErrorKind::PermissionDenied, text)
    }
}

/// Opens a directory. Another user's link may lead only to a directory of that user.
fn walk(path: &Path, creates: bool) -> io::Result<File> {
    let mut remaining = reversed(&std::path::absolute(path)?);
    let mut directory = top()?;
    let mut untrusted: Vec<Untrusted> = Vec::new();
    let mut links = 0;
    while let Some(name) = remaining.pop() {
        let next = match open_entry(&directory, &name) {
            Err(Errno::NOENT) if creates => {
                if let Some(link) = untrusted.last() {
                    return Err(link.refusal());
                }
                match mkdirat(&directory, name.as_os_str(), Mode::RWXU) {
                    Ok(()) | Err(Errno::EXIST) => open_entry(&directory, &name)?,
                    Err(error) => return Err(error.into()),
                }
            }
            opened => opened?,
        };
        let found = next.metadata()?;
        if found.is_symlink() && links < MAX_LINKS {
            links += 1;
            // The owner of a directory can rename the links that root has put there.
            let owners = [found.uid(), directory.metadata()?.uid()];
            if let Some(controller) = owners.into_iter().find(|id| *id != 0) {
                untrusted.push(Untrusted {
                    name,
                    controller,
                    followed_by: remaining.len(),
                });
            }
            remaining.extend(reversed(&link_target(&next)?));
            continue;
        }
        if !found.is_dir() {
            return Err(Errno::NOTDIR.into());
        }
        while let Some(link) = untrusted.pop_if(|link| link.followed_by == remaining.len()) {
            if link.controller != found.uid() {
                return Err(link.refusal());
            }
        }
        directory = next;
    }
    Ok(directory)
}

impl Pinned {
    /// Opens the directory, and with `creates` makes the missing ones. `None` if no protection is
    /// needed: this process is not root, or root owns the whole path.
    ///
    /// # Errors
    /// The directory cannot be opened, or another user's link leads out of that user's directories.
    pub fn open(path: &Path, creates: bool) -> io::Result<Option<Pinned>> {
        if PathOwner::of(path)?.is_none() {
            return Ok(None);
        }
        let directory = walk(path, creates)?;
        // Unlike `/proc/self`, the process id also works for child processes.
        let process = Path::new("/proc").join(fs::read_link("/proc/self")?);
        Ok(Some(Pinned {
            path: process.join(format!("fd/{}", directory.as_raw_fd())),
            directory,
            taken_from: None,
        }))
    }

    /// A path that names the directory while this value exists.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether root owns the existing part of the path `below` this directory.
    pub(crate) fn belongs_to_root(&self, below: &Path) -> io::Result<bool> {
        let is_own = self.directory.metadata()?.uid() == 0;
        Ok(is_own && PathOwner::below(self.directory.try_clone()?, below)?.is_none())
    }

    /// Closes a directory to other users until this value is dropped, so that they cannot
    /// put a link into it.
    ///
    /// # Errors
    /// The directory has entries of another user, or its mode cannot be changed.
    pub fn reserve(&mut self) -> io::Result<()> {
        let owner = self.directory.metadata()?.uid();
        if owner != 0 {
            match chown(&self.path, Some(0), None) {
                Ok(()) => self.taken_from = Some(owner),
                // Root has no special rights on this file system, as with NFS's `root_squash`.
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
                Err(error) => return Err(error),
            }
        }
        fs::set_permissions(&self.path, Permissions::from_mode(0o700))?;
        let own = self.directory.metadata()?.uid();
        for entry in fs::read_dir(&self.path)?.filter(is_content) {
            if entry?.metadata()?.uid() != own {
                return Err(io::Error::other(
                    "it contains another user's files (run the command as that user)",
                ));
            }
        }
        Ok(())
    }

    /// Copies the file `from` into the directory. A link called `name` is replaced, not followed.
    ///
    /// # Errors
    /// A file operation fails.
    pub fn copy_in(&self, from: &Path, name: &Path) -> io::Result<()> {
        let mut source = File::open(from)?;
        let mut copy = tempfile::NamedTempFile::new_in(&self.path)?;
        io::copy(&mut source, copy.as_file_mut())?;
        copy.as_file()
            .set_permissions(source.metadata()?.permissions())?;
        let moved = copy.persist(self.path.join(name));
        moved.map(drop).map_err(|failed| failed.error)
    }
}

impl Drop for Pinned {
    fn drop(&mut self) {
        if let Some(owner) = self.taken_from {
            // The restored files are root's, so the operator has to change their owner anyway.
            let _ = chown(&self.path, Some(owner), None);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{lchown, symlink};

    use super::*;

    const NOBODY: u32 = 65534;

    #[test]
    #[ignore = "needs root: use cargo xtask test"]
    fn another_user_cannot_redirect_root_before_or_after_the_directory_is_opened() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let link = |target: &str, name: &str| {
            symlink(path(target), path(name)).unwrap();
            lchown(path(name), Some(NOBODY), None).unwrap();
        };
        let owner = |name: &str| fs::metadata(path(name)).unwrap().uid();
        fs::create_dir(path("closed")).unwrap();
        for name in ["home", "home/data"] {
            fs::create_dir(path(name)).unwrap();
            chown(path(name), Some(NOBODY), None).unwrap();
        }
        link("closed", "home/out");
        link("closed/new", "home/dangling");
        for name in ["home/out", "home/out/new", "home/dangling"] {
            let error = Pinned::open(&path(name), true).unwrap_err();
            assert!(error.to_string().contains("symbolic link"), "{error}");
        }

        link("home", "home/own");
        let created = Pinned::open(&path("home/own/new"), true).unwrap().unwrap();
        assert!(created.belongs_to_root(Path::new("a/b")).unwrap());
        fs::write(path("source"), "text").unwrap();
        link("closed/file", "home/new/file");
        created.copy_in(&path("source"), Path::new("file")).unwrap();
        assert_eq!(fs::read(path("home/new/file")).unwrap(), b"text");

        let mut pinned = Pinned::open(&path("home/data"), true).unwrap().unwrap();
        pinned.reserve().unwrap();
        assert_eq!(owner("home/data"), 0);
        fs::rename(path("home/data"), path("home/moved")).unwrap();
        link("closed", "home/data");
        fs::write(pinned.path().join("file"), "").unwrap();
        drop(pinned);
        assert_eq!((owner("home/moved"), owner("home/moved/file")), (NOBODY, 0));
        assert_eq!(fs::read_dir(path("closed")).unwrap().count(), 0);
    }
}
