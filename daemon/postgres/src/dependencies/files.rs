//! The files behind databases, locales and libraries. Watching them is much cheaper than a new session.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use cluster_host::installation::VERSION_FILE;

use crate::Error;

/// These change when glibc's locales or the system's libraries are installed or removed.
const SYSTEM_FILES: [&str; 3] = [
    "/usr/lib/locale",
    "/usr/lib/locale/locale-archive",
    "/etc/ld.so.cache",
];

/// The device, inode and change time of each watched file that exists.
pub(super) type Stamps = Vec<(u64, u64, i64, i64)>;

/// The server's `$libdir` and `dynamic_library_path`.
#[derive(Clone, Default)]
pub(super) struct LibraryPath {
    pub libdir: String,
    pub search: String,
}

impl LibraryPath {
    /// The files that PostgreSQL tries for a library.
    fn files(&self, name: &str) -> Vec<PathBuf> {
        let paths: Vec<String> = if name.contains('/') {
            vec![name.to_owned()]
        } else {
            self.search
                .split(':')
                .map(|directory| format!("{directory}/{name}"))
                .collect()
        };
        let paths = paths
            .iter()
            .map(|path| path.replacen("$libdir", &self.libdir, 1));
        paths
            .flat_map(|path| [format!("{path}.so").into(), path.into()])
            .collect()
    }

    /// Whether the library's file is readable and starts like a shared object.
    pub async fn has(&self, name: &str) -> bool {
        let is_elf = |path: PathBuf| {
            let mut magic = [0; 4];
            File::open(path)
                .and_then(|mut file| file.read_exact(&mut magic))
                .is_ok()
                && magic == *b"\x7fELF"
        };
        let files = self.files(name);
        tokio::task::spawn_blocking(move || files.into_iter().any(is_elf))
            .await
            .unwrap_or(false)
    }

    /// The current state of the system's files and of these libraries.
    pub async fn stamps(&self, libraries: Vec<&str>) -> Stamps {
        let files = libraries.into_iter().flat_map(|name| self.files(name));
        let files: Vec<PathBuf> = files.chain(SYSTEM_FILES.map(PathBuf::from)).collect();
        let read = move || {
            let found = files.iter().filter_map(|path| path.metadata().ok());
            found
                .map(|file| (file.dev(), file.ino(), file.ctime(), file.ctime_nsec()))
                .collect()
        };
        tokio::task::spawn_blocking(read).await.unwrap_or_default()
    }
}

/// The databases, by OID, whose directory lacks the file that every login reads, and the errors.
pub(super) async fn inaccessible(
    directories: Vec<(u32, PathBuf)>,
) -> Result<BTreeMap<u32, String>, Error> {
    let check = |(oid, directory): (u32, PathBuf)| {
        let path = directory.join(VERSION_FILE);
        let error = path.metadata().err()?;
        Some((oid, format!("could not find {}: {error}", path.display())))
    };
    tokio::task::spawn_blocking(move || directories.into_iter().filter_map(check).collect())
        .await
        .map_err(|error| Error::Probe {
            what: "database directories",
            why: error.to_string(),
        })
}
