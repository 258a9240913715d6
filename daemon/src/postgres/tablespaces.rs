//! Tablespaces move with the data directory that leads to them, each within its own directory: that one may be a volume, or
//! lie where only root can rename.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_core::model::tablespace::{home_of, mapping, within};
use tokio::time::Instant;

use super::aside::{Shelf, shift};
use super::options::Upstream;
use super::swap::{Place, is_nothing, relink, remove_tree};
use super::{Error, Postgres};

const PLACES: &str = "SELECT pg_tablespace_location(oid) FROM pg_tablespace";

/// Whether every tablespace was there at the checkpoint where a backup would begin: by the transactions that created them.
const ARE_OLDER: &str = "SELECT pg_is_in_recovery() IS FALSE OR NOT EXISTS (SELECT FROM pg_tablespace \
    WHERE pg_tablespace_location(oid) <> '' AND age(xmin) <= age(split_part(next_xid, ':', 2)::xid)) \
    FROM pg_control_checkpoint()";

/// Judgement: twice PostgreSQL's default for `checkpoint_timeout`.
const CHECKPOINT_LIMIT: Duration = Duration::from_secs(600);
/// How often it is looked for.
const AGAIN: Duration = Duration::from_secs(1);

/// Where the tablespaces of a data directory lie.
pub(super) fn linked(data: &Path) -> Vec<PathBuf> {
    let links = fs::read_dir(data.join("pg_tblspc")).into_iter().flatten();
    let targets = links
        .flatten()
        .filter_map(|link| fs::read_link(link.path()).ok());
    targets.filter(|target| target.is_absolute()).collect()
}

/// Moves the content of every tablespace that `data` leads to, and lets it lead there. None: where PostgreSQL has it. What was
/// moved before an interruption stays.
pub(super) fn move_all(data: &Path, from: Option<Shelf>, to: Option<Shelf>) -> Result<(), Error> {
    let is_on = |place: &Path, shelf: Option<Shelf>| {
        shelf.is_some_and(|shelf| home_of(place, shelf.word()).is_some())
    };
    let mut moved = Vec::new();
    for place in linked(data).into_iter().filter(|place| !is_on(place, to)) {
        let home = match from {
            None => Some(place.as_path()),
            Some(shelf) => home_of(&place, shelf.word()),
        };
        let Some(home) = home else { continue };
        let next = to.map_or(home.to_owned(), |shelf| within(home, shelf.word()));
        if to == Some(Shelf::Doomed) {
            remove_tree(&next)?;
        }
        shift(&place, &next)?;
        moved.push((place.clone(), next));
    }
    relink(data, &moved)
}

/// Removes what a data directory has on this shelf.
pub(super) fn remove_all(data: &Path, shelf: Shelf) -> Result<(), Error> {
    let places = linked(data).into_iter();
    let is_on = |place: &PathBuf| home_of(place, shelf.word()).is_some();
    places
        .filter(is_on)
        .try_for_each(|place| remove_tree(&place))
}

impl Postgres {
    /// The directories of tablespaces that the present data directory leads to.
    pub(super) fn tablespace_places(&self) -> Vec<Place> {
        let homes = linked(&self.options().data_dir).into_iter();
        homes.filter(|home| home.is_dir()).map(tablespace).collect()
    }

    /// Those of the source that the present data directory does not lead to. None where its role for pg_rewind is not let in, as
    /// by the source of a standby cluster: pg_basebackup then makes them where they lie, or says why it cannot.
    pub(super) async fn tablespaces_of(&self, upstream: &Upstream, known: &[Place]) -> Vec<Place> {
        let query = async {
            let to = self.check_rewind_login(upstream).await?;
            let arguments = ["-XAtqw0", "-d", &to, "-c", PLACES].map(str::to_owned);
            self.read_tool("psql", &arguments).await
        };
        let said = match query.await {
            Ok(said) if said.success => said.stdout,
            Ok(said) => {
                tracing::info!(
                    why = said.stderr,
                    "the source does not tell of its tablespaces"
                );
                return Vec::new();
            }
            Err(error) => {
                tracing::info!(%error, "the source could not be asked for its tablespaces");
                return Vec::new();
            }
        };
        let theirs = said
            .split('\0')
            .map(|place| Path::new(place.trim_end_matches('\n')));
        let map = &self.options().tablespace_map;
        let ours = theirs.filter(|it| it.is_absolute()).map(|theirs| {
            let mapped = map.iter().find(|(it, _)| it == theirs);
            mapped.map_or(theirs, |(_, ours)| ours).to_owned()
        });
        // What somebody else has there is not moved away: pg_basebackup refuses such a directory.
        ours.filter(|home| !known.iter().any(|place| place.current == *home) && is_nothing(home))
            .map(tablespace)
            .collect()
    }

    /// A backup of a standby begins at a checkpoint that it has replayed. Recovery of one that began before a tablespace was created
    /// creates it where it lay, which only a host without data allows: so the next checkpoint is waited for.
    pub(super) async fn wait_for_new_tablespaces(&self) -> Result<(), Error> {
        let until = Instant::now() + CHECKPOINT_LIMIT;
        while !self.has_older_tablespaces().await? {
            if Instant::now() >= until {
                tracing::warn!(
                    "a tablespace is new, and no checkpoint came: this backup can be restored on hosts without data only"
                );
                return Ok(());
            }
            tracing::info!(
                "a tablespace is new: the backup waits for the primary's next checkpoint"
            );
            // The newest one that was replayed becomes the one to begin at.
            self.checkpoint(CHECKPOINT_LIMIT).await?;
            tokio::time::sleep(AGAIN).await;
        }
        Ok(())
    }

    async fn has_older_tablespaces(&self) -> Result<bool, Error> {
        let session = self.session().await?;
        let row = session.query_one(self.limits().statement, ARE_OLDER, &[]);
        Ok(row.await?.get(0))
    }

    /// What `clusterd-backup rebuild` is told for a copy that becomes this member's data.
    pub(super) fn rebuild_arguments(&self, word: &str) -> Vec<String> {
        let data = self.options().data_dir.display().to_string();
        let own = ["--replaces", &data, "--within", word].map(str::to_owned);
        let map = self.options().tablespace_map.iter();
        let map = map
            .flat_map(|(theirs, ours)| ["--tablespace-mapping".to_owned(), mapping(theirs, ours)]);
        own.into_iter().chain(map).collect()
    }
}

/// Copies and what they replace lie within it.
pub(super) fn tablespace(home: PathBuf) -> Place {
    Place {
        clone: within(&home, CLONE),
        old: within(&home, "old"),
        current: home,
    }
}

/// The word of a copy that takes the place of what is there.
pub(super) const CLONE: &str = "clone";

#[cfg(test)]
mod tests {
    use super::*;

    /// As the steps of a restore do, each twice: it may have been cut off behind any of them.
    #[test]
    fn a_tablespace_goes_aside_and_comes_back_with_its_data_directory() {
        let place = tempfile::tempdir().expect("a folder");
        let (data, home) = (place.path().join("data"), place.path().join("fast"));
        let link = data.join("pg_tblspc/16384");
        for folder in [&data.join("pg_tblspc"), &home.join("PG_15_1/5")] {
            fs::create_dir_all(folder).expect("made");
        }
        std::os::unix::fs::symlink(&home, &link).expect("linked");
        let is_at = |shelf: Option<Shelf>| {
            let wanted = shelf.map_or(home.clone(), |it| within(&home, it.word()));
            assert_eq!(fs::read_link(&link).expect("a link"), wanted);
            assert!(wanted.join("PG_15_1/5").is_dir(), "{wanted:?}");
        };
        for (from, to) in [
            (None, Some(Shelf::Aside)),
            (Some(Shelf::Aside), None),
            (None, Some(Shelf::Aside)),
            (Some(Shelf::Aside), Some(Shelf::Doomed)),
        ] {
            for _ in 0..2 {
                move_all(&data, from, to).expect("moved");
                is_at(to);
            }
        }
        remove_all(&data, Shelf::Doomed).expect("removed");
        assert_eq!(fs::read_dir(&home).expect("there").count(), 0);
    }
}
