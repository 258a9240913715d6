//! Detects a missing volume of this member's database.
//!
//! Contents alone do not tell: an unmounted data directory looks like a wiped one, and recovery
//! recreates a tablespace in a bare mount point. So a file in the state directory records the mount
//! of each location, as last seen while the server ran with all of them.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use cluster_backup::local::layout::{Layout, Location, Obstacle, Part};
use cluster_backup::local::mounts::{is_mount_point, mount_point_of};
use cluster_core::base::volumes::{MissingVolume, REPORTED_WITHIN};
use cluster_host::formats::Control;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use crate::{
    DataDir, Error, Owner, PostgresOptions, Postmaster, StateDir, WalDir, durable_file, limits,
};

const FILE: &str = "volumes.json";
/// `DROP TABLESPACE` empties the location just before it removes the link.
const DROP_GRACE: Duration = Duration::from_secs(2);
/// How long an observation waits for the volumes before it uses the previous result.
const OBSERVE_LIMIT: Duration = Duration::from_millis(100);

#[derive(Default)]
struct History {
    was_running: bool,
    missing_since: Option<Instant>,
    /// The link of a tablespace that may be being dropped, and since when.
    emptied: Option<(PathBuf, Instant)>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Record {
    mounts: Vec<Mount>,
    /// The latest checkpoint that is known to have reached every volume.
    checkpoint: u64,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Mount {
    entry: PathBuf,
    path: PathBuf,
    mount_point: PathBuf,
    /// The inode and creation time of the directory. Device numbers change at a reboot.
    identity: Option<(u64, Option<SystemTime>)>,
    /// It changed under a running server, so it was not migrated.
    #[serde(default)]
    has_vanished: bool,
    /// Changes went to the bare mount point, and recovery would not repeat them.
    #[serde(default)]
    is_outdated: bool,
}

impl Mount {
    fn of(entry: &Path, path: &Path) -> Mount {
        let found = path.metadata().ok();
        Mount {
            entry: entry.to_owned(),
            path: path.to_owned(),
            mount_point: mount_point_of(path),
            identity: found.map(|found| (found.ino(), found.created().ok())),
            has_vanished: false,
            is_outdated: false,
        }
    }

    /// Whether the path leads to another directory on another mount. Either alone is harmless: a
    /// clone or a new disk replaces the directory, and systemd bind-mounts directories on themselves.
    fn is_displaced(&self) -> io::Result<bool> {
        match self.path.try_exists() {
            // A failing volume is still mounted.
            Err(error) if error.kind() != io::ErrorKind::PermissionDenied => return Err(error),
            Ok(_) | Err(_) => {}
        }
        let now = Mount::of(&self.entry, &self.path);
        Ok(now.identity != self.identity && now.mount_point != self.mount_point)
    }
}

/// Watches the volumes of the data directory, the WAL and the tablespaces.
#[derive(Clone)]
pub struct Volumes {
    pub(crate) options: Arc<PostgresOptions>,
    pub(crate) owner: Owner,
    pub(crate) state_dir: StateDir,
    pub(crate) wal: WalDir,
    postmaster: Postmaster,
    pub(crate) data: DataDir,
    /// Held during an inspection, which may hang with a volume.
    history: Arc<tokio::sync::Mutex<History>>,
    latest: Arc<Mutex<Option<MissingVolume>>>,
    /// From the latest full listing, which is too slow for every inspection.
    pub(super) obstacles: Arc<Mutex<Vec<Obstacle>>>,
}

impl Volumes {
    pub(crate) fn new(
        options: &Arc<PostgresOptions>,
        owner: Owner,
        state_dir: &StateDir,
        wal: &WalDir,
        postmaster: &Postmaster,
        data: &DataDir,
    ) -> Self {
        Self {
            options: Arc::clone(options),
            owner,
            state_dir: state_dir.clone(),
            wal: wal.clone(),
            postmaster: postmaster.clone(),
            data: data.clone(),
            history: Arc::default(),
            latest: Arc::default(),
            obstacles: Arc::default(),
        }
    }

    /// The missing volume, if any. If the volumes hang or fail, the previous result stands: the write
    /// probe reports that, and operations call [`Volumes::require_all`].
    pub async fn missing(&self, is_running: bool) -> Option<MissingVolume> {
        if let Ok(mut history) = Arc::clone(&self.history).try_lock_owned() {
            let volumes = self.clone();
            let inspect = move || volumes.inspect(&mut history, is_running);
            if let Ok(Ok(Err(error))) =
                timeout(OBSERVE_LIMIT, durable_file::blocking(inspect)).await
            {
                tracing::debug!(%error, "could not inspect the volumes");
            }
        }
        self.latest.lock().clone()
    }

    /// The file that records the mounts. Removing it accepts the current ones.
    pub fn record_path(&self) -> PathBuf {
        self.state_dir.join(FILE)
    }

    /// Fails unless the data is complete.
    pub async fn require_all(&self) -> Result<(), Error> {
        self.refuse_if(|_| true).await
    }

    /// Fails if a volume is not mounted. It may be empty.
    pub(crate) async fn require_mounts(&self) -> Result<(), Error> {
        self.refuse_if(|missing| missing.is_unmounted).await
    }

    async fn refuse_if(&self, applies: fn(&MissingVolume) -> bool) -> Result<(), Error> {
        let (volumes, limit) = (self.clone(), limits::SHORT_TOOL);
        let inspection = async {
            let mut history = Arc::clone(&self.history).lock_owned().await;
            let is_running = self.postmaster.require_stopped().await.is_err();
            durable_file::blocking(move || volumes.inspect(&mut history, is_running)).await?
        };
        let what = "inspecting the volumes";
        let found = timeout(limit, Box::pin(inspection)).await;
        match found
            .map_err(|_| Error::TimedOut { what, limit })??
            .filter(applies)
        {
            Some(missing) => Err(Error::Layout {
                why: missing.message,
            }),
            None => Ok(()),
        }
    }

    /// Records that a new copy has replaced the contents of every volume.
    pub(crate) fn note_replaced(&self) -> Result<(), Error> {
        let mut record = self.read_record()?;
        if record.mounts.iter().any(|mount| mount.is_outdated) {
            record.mounts.retain(|mount| !mount.is_outdated);
            self.write_record(&record)?;
        }
        Ok(())
    }

    fn inspect(
        &self,
        history: &mut History,
        is_running: bool,
    ) -> Result<Option<MissingVolume>, Error> {
        let data = &self.options.data_dir;
        // Read in this order, so that what is recorded predates the finding that nothing is missing.
        let checkpoint = match Control::read(data) {
            // The mounts of an unknown major version are recorded too.
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Some(0),
            read => read.ok().map(|it| it.checkpoint),
        };
        let obstacles = self.obstacles.lock().clone();
        let layout = self.data.layout()?.including(obstacles);
        let locations = layout.locations().iter();
        let mounts = locations
            .map(|location| Mount::of(&location.entry, &location.path))
            .collect();
        let stored = self.read_record()?;
        let mut record = stored.clone();
        let was_running = std::mem::replace(&mut history.was_running, is_running);
        let unmounted = record.unmounted(&layout, data, was_running);
        let mut missing = unmounted.map_err(Error::file("inspect the volumes of", data))?;
        // An interrupted operation leaves any contents, and its marker already prevents a start.
        if self.state_dir.any_marker().is_none() {
            let empty = layout
                .missing()
                .map_err(Error::file("inspect the volumes of", data))?;
            let empty = history
                .unless_dropping(empty, is_running)
                .map(|location| MissingVolume {
                    message: format!("{} is missing or empty", describe(location)),
                    has_wal: leaves_wal(&location.entry, data),
                    is_unmounted: false,
                    is_recent: false,
                });
            missing.extend(empty);
        }
        let is_complete = missing.is_empty() && history.emptied.is_none() && layout.has_database();
        if let Some(checkpoint) = checkpoint.filter(|_| is_running && is_complete) {
            record = Record { mounts, checkpoint };
        }
        let mut missing = missing.into_iter().reduce(|first, next| MissingVolume {
            has_wal: first.has_wal && next.has_wal,
            is_unmounted: first.is_unmounted || next.is_unmounted,
            ..first
        });
        match &mut missing {
            Some(missing) => {
                let since = history.missing_since.get_or_insert_with(Instant::now);
                missing.is_recent = since.elapsed() < REPORTED_WITHIN;
            }
            None => history.missing_since = None,
        }
        self.latest.lock().clone_from(&missing);
        // A full state volume has its own check, and must not prevent a start.
        if record != stored
            && let Err(error) = self.write_record(&record)
        {
            tracing::debug!(%error, "could not record the volumes");
        }
        Ok(missing)
    }

    fn read_record(&self) -> Result<Record, Error> {
        Ok(self.state_dir.try_read_json(FILE)?.unwrap_or_default())
    }

    fn write_record(&self, record: &Record) -> Result<(), Error> {
        self.state_dir
            .write(FILE, &self.state_dir.encode(FILE, record)?)
    }
}

impl Record {
    /// The recorded volumes that are not mounted, or that missed changes while they were not.
    fn unmounted(
        &mut self,
        layout: &Layout,
        data: &Path,
        was_running: bool,
    ) -> io::Result<Vec<MissingVolume>> {
        let mut found = Vec::new();
        // A record of another `data_dir` does not apply.
        for mount in self
            .mounts
            .iter_mut()
            .filter(|mount| mount.entry.starts_with(data))
        {
            let mut locations = layout.locations().iter();
            let location = locations.find(|location| location.entry == mount.entry);
            let is_in_use = match location {
                Some(location) => location.path == mount.path,
                // A directory that is itself the mount point is no location while it is bare.
                None => mount.entry == mount.path || !layout.has_database(),
            };
            if !is_in_use {
                continue;
            }
            let is_displaced = mount.is_displaced()?;
            mount.has_vanished = is_displaced && (mount.has_vanished || was_running);
            let is_unmounted =
                mount.has_vanished || is_displaced && !is_mount_point(&mount.mount_point);
            if let Some(location) = location.filter(|_| is_unmounted) {
                mount.is_outdated |= misses_changes(layout, location, data, self.checkpoint)?;
            }
            let name = || location.map_or_else(|| mount.path.display().to_string(), describe);
            let message = match (is_unmounted, mount.is_outdated) {
                (true, _) => format!(
                    "the volume of {} is not mounted at {}",
                    name(),
                    mount.mount_point.display()
                ),
                (false, true) => {
                    format!("{} missed changes while its volume was not mounted", name())
                }
                (false, false) => continue,
            };
            found.push(MissingVolume {
                message,
                has_wal: leaves_wal(&mount.entry, data),
                is_unmounted,
                is_recent: false,
            });
        }
        Ok(found)
    }
}

impl History {
    fn unless_dropping<'a>(
        &mut self,
        empty: Option<&'a Location>,
        is_running: bool,
    ) -> Option<&'a Location> {
        let known = self.emptied.take();
        let location = empty?;
        if !is_running || !matches!(location.part, Part::Tablespace(_)) {
            return empty;
        }
        let known = known.filter(|(entry, _)| *entry == location.entry);
        let (_, since) = self
            .emptied
            .insert(known.unwrap_or_else(|| (location.entry.clone(), Instant::now())));
        let is_dangling = !location.path.exists() && location.entry.is_symlink();
        empty.filter(|_| is_dangling || since.elapsed() >= DROP_GRACE)
    }
}

fn describe(Location { part, entry, path }: &Location) -> String {
    let path = path.display();
    match part {
        Part::Data => format!("data directory {path}"),
        Part::Wal => format!("WAL directory {path}"),
        Part::Tablespace(oid) => format!("tablespace {oid} in {path}"),
        Part::Relocated => entry.display().to_string(),
    }
}

/// Whether the end of WAL can be read without this entry of the data directory.
fn leaves_wal(entry: &Path, data: &Path) -> bool {
    !["pg_wal", "global/pg_control"]
        .iter()
        .any(|name| data.join(name).starts_with(entry))
}

/// Whether the server wrote something to a bare mount point that recovery would not make up for.
fn misses_changes(
    layout: &Layout,
    bare: &Location,
    data: &Path,
    checkpoint: u64,
) -> io::Result<bool> {
    if bare.part == Part::Data || !layout.has_contents(bare)? {
        return Ok(false);
    }
    if bare.part != Part::Wal {
        return Ok(Control::read(data)?.checkpoint != checkpoint);
    }
    // A primary's pages may be ahead of the WAL on the volume. A standby has its minimum recovery point.
    let started = data.join("postmaster.opts").metadata()?.modified()?;
    let is_new_segment = |entry: std::fs::DirEntry| {
        let modified = entry.metadata().and_then(|found| found.modified());
        entry.file_name().as_encoded_bytes().starts_with(b"0")
            && !modified.is_ok_and(|at| at < started)
    };
    let is_primary = Control::read(data)?.is_in_production;
    Ok(is_primary && bare.path.read_dir()?.flatten().any(is_new_segment))
}
