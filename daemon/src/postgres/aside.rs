//! The data directory moved aside as it is, another one taken in its place, and back: for a restore of the whole
//! cluster.
//!
//! Nothing is copied over anything. Each step can be done again after it was cut off anywhere, as long as the caller
//! keeps durably which of them has ended: where PGDATA is a mount point, its files move one by one.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use cluster_core::model::restore::READY;
use cluster_core::model::tablespace::within;

use super::data_dir::Marker;
use super::durable_file::Owner;
use super::lowering::Least;
use super::mounts::is_mount_point;
use super::swap::{is_nothing, move_contents, remove_tree};
use super::{Error, Postgres, durable_file, tablespaces};

/// What PostgreSQL's ALTER SYSTEM has written: it belongs to the member, not to the moment that is restored.
pub(super) const AUTO_CONF: &str = "postgresql.auto.conf";

/// What a member had before a restore, until that is confirmed.
pub(super) const ASIDE: &str = "aside";

/// Notes of whoever made a restored copy.
pub(super) const NOTES: &[&str] = &[READY, "restore.log", "backup_manifest"];

/// Where things lie beside a directory in use, or inside one that cannot be renamed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shelf {
    /// What is kept.
    Aside,
    /// What was restored.
    Restored,
    /// What is being removed.
    Doomed,
}

impl Shelf {
    pub(super) fn word(self) -> &'static str {
        match self {
            Shelf::Aside => ASIDE,
            Shelf::Restored => "restored",
            Shelf::Doomed => "doomed",
        }
    }

    fn of(self, current: &Path) -> PathBuf {
        let word = self.word();
        if is_mount_point(current) {
            return within(current, word);
        }
        let mut name = current.as_os_str().to_owned();
        name.push(format!(".{word}"));
        PathBuf::from(name)
    }
}

impl Postgres {
    /// Where a copy is made that `take_restored` takes.
    pub fn restored_place(&self) -> PathBuf {
        Shelf::Restored.of(&self.options().data_dir)
    }

    /// The pre-restore data directory.
    pub fn aside_place(&self) -> PathBuf {
        Shelf::Aside.of(&self.options().data_dir)
    }

    /// What `clusterd-backup rebuild` is told for that copy.
    pub fn restored_arguments(&self) -> Vec<String> {
        self.rebuild_arguments(Shelf::Restored.word())
    }

    /// Whether something that was moved aside lies within the directories in use, where pg_rewind would remove it.
    pub(super) fn keeps_inside(&self) -> bool {
        let options = self.options();
        let own = options.wal_dir.iter().chain([&options.data_dir]).cloned();
        let mut all = own.chain(tablespaces::linked(&options.data_dir));
        all.any(|place| within(&place, ASIDE).exists())
    }

    /// Removes a restored copy that nobody wants.
    ///
    /// # Errors
    /// The files.
    pub fn drop_restored(&self) -> Result<(), Error> {
        let restored = self.restored_place();
        tablespaces::remove_all(&restored, Shelf::Restored)?;
        remove_tree(&restored)
    }

    /// Moves the stopped server's directories aside; whether something was unfinished in them, which stays noted until
    /// [`Postgres::forget_unfinished`].
    ///
    /// # Errors
    /// It runs; the files.
    pub async fn set_aside(&self) -> Result<bool, Error> {
        let _turn = self.inner.change.lock().await;
        self.require_stopped().await?;
        self.cancel_tools().await?;
        let unfinished = self.any_marker();
        let data = &self.options().data_dir;
        if let Some(wal) = &self.options().wal_dir {
            let aside = Shelf::Aside.of(wal);
            shift(wal, &aside)?;
            self.link_wal(data, &aside)?;
        }
        tablespaces::move_all(data, None, Some(Shelf::Aside))?;
        shift(data, &Shelf::Aside.of(data))?;
        Ok(unfinished.is_some())
    }

    /// What was unfinished in the data directory is not there any more.
    ///
    /// # Errors
    /// The notes cannot be removed.
    pub fn forget_unfinished(&self) -> Result<(), Error> {
        let all = [Marker::Initdb, Marker::Rewind, Marker::Swap];
        all.into_iter().try_for_each(|it| self.clear_marker(it))
    }

    /// Makes the restored copy the data directory. The place is empty: what was there is aside.
    ///
    /// # Errors
    /// There is none; the files.
    pub async fn take_restored(&self) -> Result<(), Error> {
        let _turn = self.inner.change.lock().await;
        self.require_stopped().await?;
        let data = &self.options().data_dir;
        let restored = Shelf::Restored.of(data);
        if !restored.exists() && is_nothing(data) {
            let why =
                "the restored copy is gone; `clusterctl restore undo` goes back to what was before";
            return Err(Error::Unusable {
                why: why.to_owned(),
            });
        }
        shift(&restored, data)?;
        tablespaces::move_all(data, Some(Shelf::Restored), None)?;
        if let Some(wal) = &self.options().wal_dir {
            self.move_wal_out(data, wal)?;
        }
        for note in NOTES {
            remove_tree(&data.join(note))?;
        }
        let kept = Shelf::Aside.of(data).join(AUTO_CONF);
        let text = durable_file::read(&kept)?.unwrap_or_default();
        durable_file::write(&data.join(AUTO_CONF), text.as_bytes(), 0o600, self.owner())?;
        self.note_runs_with(&Least::new())?;
        self.put_standby_signal()?;
        self.remove_placeholders()?;
        Ok(())
    }

    /// Moves what took the place of the old directories out of the way; the next step puts those back.
    ///
    /// # Errors
    /// It runs; the files.
    pub async fn clear_for_return(&self) -> Result<(), Error> {
        let _turn = self.inner.change.lock().await;
        self.require_stopped().await?;
        self.cancel_tools().await?;
        let data = &self.options().data_dir;
        tablespaces::move_all(data, None, Some(Shelf::Doomed))?;
        for place in self.options().wal_dir.iter().chain([data]) {
            let doomed = Shelf::Doomed.of(place);
            remove_tree(&doomed)?;
            shift(place, &doomed)?;
        }
        Ok(())
    }

    /// Puts back what was moved aside, into an empty place.
    ///
    /// # Errors
    /// It runs; the files.
    pub async fn take_back(&self, was_unfinished: bool) -> Result<(), Error> {
        let _turn = self.inner.change.lock().await;
        self.require_stopped().await?;
        let data = &self.options().data_dir;
        shift(&Shelf::Aside.of(data), data)?;
        tablespaces::move_all(data, Some(Shelf::Aside), None)?;
        if let Some(wal) = &self.options().wal_dir {
            shift(&Shelf::Aside.of(wal), wal)?;
            self.link_wal(data, wal)?;
        }
        self.forget_unfinished()?;
        if was_unfinished {
            self.set_marker(Marker::Swap, "")?;
        }
        self.note_runs_with(&Least::new())
    }

    /// Removes what was moved aside. It is out of the way at once; removing it may take long, and goes on beside.
    ///
    /// # Errors
    /// It cannot be moved.
    pub async fn drop_aside(&self) -> Result<(), Error> {
        let _turn = self.inner.change.lock().await;
        let data = &self.options().data_dir;
        let kept = Shelf::Aside.of(data);
        tablespaces::move_all(&kept, Some(Shelf::Aside), Some(Shelf::Doomed))?;
        for place in self.options().wal_dir.iter().chain([data]) {
            let (aside, doomed) = (Shelf::Aside.of(place), Shelf::Doomed.of(place));
            if aside.exists() && doomed.exists() {
                remove_tree(&doomed)?;
            }
            shift(&aside, &doomed)?;
        }
        self.remove_doomed();
        Ok(())
    }

    /// Removes what nobody needs any more, beside everything else; also what an earlier daemon did not get to.
    pub fn remove_doomed(&self) {
        let postgres = self.clone();
        drop(tokio::task::spawn_blocking(move || {
            let data = &postgres.options().data_dir;
            let of_tablespaces = tablespaces::remove_all(&Shelf::Doomed.of(data), Shelf::Doomed);
            let places = postgres.options().wal_dir.iter().chain([data]);
            let own = places.map(|place| remove_tree(&Shelf::Doomed.of(place)));
            for error in own.chain([of_tablespaces]).filter_map(Result::err) {
                tracing::warn!(%error, "what is needed no more could not be removed");
            }
        }));
    }

    /// Lets `pg_wal` of a data directory lead to `wal`, if it is a link.
    fn link_wal(&self, data: &Path, wal: &Path) -> Result<(), Error> {
        let link = data.join("pg_wal");
        if fs::read_link(&link).is_err() {
            return Ok(());
        }
        let linked = fs::remove_file(&link).and_then(|()| symlink(wal, &link));
        linked.map_err(file("link", &link))
    }

    /// A restored copy has its WAL inside; this member keeps it on another volume.
    pub(super) fn move_wal_out(&self, data: &Path, wal: &Path) -> Result<(), Error> {
        let inside = data.join("pg_wal");
        if fs::read_link(&inside).is_ok() {
            return Ok(());
        }
        durable_file::make_directory(wal, self.owner())?;
        copy_tree(&inside, wal, self.owner())?;
        durable_file::sync_directory(wal).map_err(file("make durable", wal))?;
        remove_tree(&inside)?;
        symlink(wal, &inside).map_err(file("link", &inside))
    }
}

fn file<'a>(verb: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> Error + use<'a> {
    move |source| Error::File {
        verb,
        path: path.to_owned(),
        source,
    }
}

/// Moves a directory, or what is in it where one of the two lies in the other. What is not there was moved before.
pub(super) fn shift(from: &Path, to: &Path) -> Result<(), Error> {
    if is_nothing(from) {
        return Ok(());
    }
    if from.starts_with(to) || to.starts_with(from) {
        fs::create_dir_all(to).map_err(file("make", to))?;
        move_contents(from, to).map_err(file("move", from))?;
        if from.starts_with(to) {
            fs::remove_dir(from).map_err(file("remove", from))?;
        }
        return Ok(());
    }
    fs::rename(from, to).map_err(file("rename", from))?;
    let parent = to.parent().unwrap_or(Path::new("/"));
    durable_file::sync_directory(parent).map_err(file("make durable", parent))
}

/// Copies files, each durable.
fn copy_tree(from: &Path, to: &Path, owner: Owner) -> Result<(), Error> {
    for entry in fs::read_dir(from).map_err(file("list", from))?.flatten() {
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        if source.is_dir() {
            durable_file::make_directory(&target, owner)?;
            copy_tree(&source, &target, owner)?;
            continue;
        }
        let copied = fs::copy(&source, &target).and_then(|_| fs::File::open(&target)?.sync_all());
        let copied = copied.and_then(|()| owner.take(&target));
        copied.map_err(file("copy", &source))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_moved_once_however_often_it_is_asked_for() {
        let place = tempfile::tempdir().expect("a folder");
        let (data, aside) = (place.path().join("data"), place.path().join("data.aside"));
        fs::create_dir(&data).expect("made");
        fs::write(data.join("PG_VERSION"), "15").expect("written");
        for _ in 0..2 {
            shift(&data, &aside).expect("moved");
            assert!(!data.exists() && aside.join("PG_VERSION").exists());
        }
        fs::create_dir(&data).expect("an empty one in its place");
        shift(&aside, &data).expect("moved back over it");
        assert!(data.join("PG_VERSION").exists() && !aside.exists());
    }

    #[test]
    fn files_of_a_mount_point_move_inside_it_and_go_on_where_they_were() {
        let place = tempfile::tempdir().expect("a folder");
        let data = place.path();
        let aside = within(data, ASIDE);
        for name in ["PG_VERSION", "global"] {
            fs::write(data.join(name), name).expect("written");
        }
        fs::create_dir(&aside).expect("cut off before");
        fs::rename(data.join("global"), aside.join("global")).expect("moved");
        shift(data, &aside).expect("the rest");
        assert!(is_nothing(data) && aside.join("PG_VERSION").exists());
        shift(data, &aside).expect("again");
        shift(&aside, data).expect("back");
        assert!(data.join("global").exists() && data.join("PG_VERSION").exists());
        assert!(!aside.exists());
    }
}
