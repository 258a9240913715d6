//! Runs `pg_controldata`, and caches its result until the control file changes.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;

use crate::datadir::control_data::ControlData;
use crate::{DataDir, Error, PostgresOptions, Tools};

/// Identifies one version of a file's content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FileVersion {
    inode: u64,
    at: SystemTime,
}

impl FileVersion {
    fn of(path: &Path) -> Option<FileVersion> {
        let meta = path.metadata().ok()?;
        Some(FileVersion {
            inode: meta.ino(),
            at: meta.modified().ok()?,
        })
    }

    /// Whether any later write will get a different modification time. File times are only as
    /// precise as the kernel tick.
    fn is_stable(&self) -> bool {
        self.at.elapsed().is_ok_and(|age| age > TICK)
    }
}

/// Longer than the slowest tick of a Linux kernel (`CONFIG_HZ=100`).
const TICK: Duration = Duration::from_millis(20);

/// Reads `pg_control`.
#[derive(Clone)]
pub struct ControlFile {
    options: Arc<PostgresOptions>,
    tools: Tools,
    data: DataDir,
    /// The control data, and the version of the file that it was read from.
    cached: Arc<Mutex<Option<(FileVersion, ControlData)>>>,
}

impl ControlFile {
    pub(crate) fn new(options: &Arc<PostgresOptions>, tools: &Tools, data: &DataDir) -> Self {
        Self {
            options: Arc::clone(options),
            tools: tools.clone(),
            data: data.clone(),
            cached: Arc::default(),
        }
    }

    /// The control file, as parsed from `pg_controldata`. The result is cached until the file
    /// changes, because this call is on the critical path of a switchover.
    pub async fn read(&self) -> Result<ControlData, Error> {
        let control = self.clone();
        let cached = tokio::task::spawn_blocking(move || control.cached());
        let version = match cached.await {
            Ok(Ok(cached)) => return Ok(cached),
            Ok(Err(version)) => version,
            Err(_) => None,
        };
        let control = self.tools.control_data_in(&self.options.data_dir).await;
        let settled = version.filter(FileVersion::is_stable);
        *self.cached.lock() = settled.zip(control.as_ref().ok().cloned());
        control
    }

    /// The cached control data if the file is unchanged, otherwise the file's current version.
    pub(crate) fn cached(&self) -> Result<ControlData, Option<FileVersion>> {
        let version = FileVersion::of(&self.data.join("global/pg_control"));
        match &*self.cached.lock() {
            Some((read, cached)) if Some(read) == version.as_ref() => Ok(cached.clone()),
            Some(_) | None => Err(version),
        }
    }

    /// Fills the cache ahead of time. Waits one tick first, so that a file just written by a
    /// checkpoint can be cached.
    pub async fn prefetch(&self) -> Result<(), Error> {
        tokio::time::sleep(TICK).await;
        self.read().await.map(drop)
    }

    /// The output of `pg_controldata` for display. Omits the mock authentication nonce, with which
    /// a client could find out whether a role exists.
    pub async fn text(&self) -> Result<String, Error> {
        let data_dir = self.options.data_dir.display().to_string();
        let output = self
            .tools
            .read("pg_controldata", &["-D", &data_dir])
            .await?;
        let lines = output.stdout.lines();
        let shown = lines.filter(|line| !line.starts_with("Mock authentication nonce"));
        let text: String = shown.map(|line| format!("{line}\n")).collect();
        Ok(format!("{text}{}", output.stderr))
    }

    /// `wal_segment_size`. It is the same in every copy of the database, so outdated control data will do.
    ///
    /// # Errors
    /// The control file cannot be read.
    pub async fn segment_bytes(&self) -> Result<u64, Error> {
        let known = self
            .cached
            .lock()
            .as_ref()
            .map(|(_, control)| control.wal_segment_bytes);
        match known {
            Some(bytes) => Ok(bytes),
            None => Ok(self.read().await?.wal_segment_bytes),
        }
    }
}

impl Tools {
    /// The control file of another directory, such as a copy.
    pub(crate) async fn control_data_in(&self, data_dir: &Path) -> Result<ControlData, Error> {
        let data_dir = data_dir.display().to_string();
        let output = self.read("pg_controldata", &["-D", &data_dir]).await?;
        if !output.success || output.stdout.is_empty() {
            return Err(Error::ControlData {
                label: output.stderr.trim().to_owned(),
            });
        }
        // `pg_controldata` only warns about a torn control file.
        if output.stdout.contains("WARNING") || output.stderr.contains("WARNING") {
            return Err(Error::ControlData {
                label: "CRC checksum".into(),
            });
        }
        ControlData::parse(&output.stdout)
    }
}
