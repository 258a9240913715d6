//! The tablespaces of the source of a clone or rewind, and the space that each needs on this host.
//!
//! The queries use only the functions that the rewind role may call.

use std::path::{Path, PathBuf};

use cluster_host::disk_space::{self, Demand};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::datadir::swap::{SwapDir, SwapDirs};
use crate::datadir::tree::has_no_data;
use crate::options::Upstream;
use crate::{DataDir, Error, Postgres, Remote, tool};

/// Each tablespace with the directory of its databases.
const TABLESPACES: &str = "\
SELECT pg_tablespace_location(oid) AS location, CASE oid WHEN 1663 THEN 'base' ELSE format('pg_tblspc/%s/PG_%s_%s', \
  oid, current_setting('server_version_num')::int / 10000, catalog_version_no) END AS directory \
FROM pg_tablespace, pg_control_system() WHERE oid <> 1664";

const LOCATIONS: &str = "\
SELECT location, (pg_stat_file(directory, true)).isdir IS TRUE AS is_present FROM spaces WHERE location LIKE '/%'";

/// A base backup omits temporary relations, and unlogged ones, which have an init fork.
const SIZES: &str = "\
SELECT location, coalesce(sum(bytes), 0)::int8 AS bytes FROM ( \
  SELECT location, sum((pg_stat_file(concat_ws('/', directory, db, file), true)).size) AS bytes \
  FROM spaces, LATERAL (SELECT db FROM pg_ls_dir(directory, true, false) db WHERE db ~ '^[0-9]+$' OFFSET 0) d, \
    pg_ls_dir(directory || '/' || db, true, false) file \
  WHERE file ~ '^[0-9]' GROUP BY location, directory, db, substring(file FROM '^[0-9]+') \
  HAVING NOT bool_or(file LIKE '%init')) relations GROUP BY location";

#[derive(Deserialize)]
struct SourceTablespace {
    location: PathBuf,
    is_present: bool,
}

#[derive(Deserialize)]
struct SourceSize {
    location: PathBuf,
    bytes: u64,
}

/// The directories that a clone replaces, and what is known about the size of their copies.
pub(crate) struct ClonePlan {
    pub dirs: SwapDirs,
    /// Bytes by local directory. Empty without tablespaces, or if the source did not tell.
    sizes: Vec<(PathBuf, u64)>,
}

impl ClonePlan {
    /// Checks each volume, given the bytes that will be deleted from each directory first.
    pub(crate) fn require_space(&self, reclaimable: impl Fn(&SwapDir) -> u64) -> Result<(), Error> {
        let needs = self
            .sizes
            .iter()
            .map(|(path, bytes)| Demand::writing(path, *bytes));
        let frees = self.dirs.all().map(|dir| Demand {
            path: &dir.current,
            needs: 0,
            frees: reclaimable(dir),
        });
        let volumes = disk_space::by_volume(needs.chain(frees)).map_err(Error::UnknownSpace)?;
        let Some(short) = volumes
            .iter()
            .find(|volume| volume.needs > volume.available)
        else {
            return Ok(());
        };
        tracing::warn!(path = %short.path.display(), "the clone does not fit on this volume");
        Err(Error::NoSpace {
            needs_bytes: short.needs,
            has_bytes: short.available,
        })
    }
}

impl Postgres {
    /// Plans a clone. The source of a standby cluster may reject the rewind role. pg_basebackup then
    /// creates new tablespaces at their original paths, or reports why it cannot.
    pub(crate) async fn plan_clone(&self, upstream: &Upstream) -> Result<ClonePlan, Error> {
        self.volumes().require_replaceable().await?;
        let mut plan = ClonePlan {
            dirs: self.data().clone_dirs()?,
            sizes: Vec::new(),
        };
        match Box::pin(self.add_source_tablespaces(&mut plan, upstream)).await {
            Ok(()) => {}
            Err(error @ Error::Layout { .. }) => return Err(error),
            Err(error) => {
                tracing::info!(%error, "could not query the source server for its tablespaces")
            }
        }
        plan.dirs.stage_nested_separately();
        Ok(plan)
    }

    async fn add_source_tablespaces(
        &self,
        plan: &mut ClonePlan,
        upstream: &Upstream,
    ) -> Result<(), Error> {
        let conninfo = self.remote().check_rewind_login(upstream).await?;
        let known = &mut plan.dirs.tablespaces;
        for location in self.remote().source_tablespaces(&conninfo).await? {
            let home = self.data().local_location(&location);
            // Never move foreign data away: pg_basebackup rejects a non-empty directory instead.
            if !known.iter().any(|dir| dir.current == home) && has_no_data(&home) {
                known.push(SwapDir::inside(home));
            }
        }
        if !known.is_empty() {
            for size in self
                .remote()
                .query_source::<SourceSize>(&conninfo, SIZES)
                .await?
            {
                plan.sizes
                    .push((self.data().local_location(&size.location), size.bytes));
            }
        }
        Ok(())
    }
}

impl Remote {
    /// The locations of the source's tablespaces. Fails if one lacks its files, because pg_basebackup
    /// would omit them and pg_rewind would delete ours.
    pub(crate) async fn source_tablespaces(&self, conninfo: &str) -> Result<Vec<PathBuf>, Error> {
        let found: Vec<SourceTablespace> = self.query_source(conninfo, LOCATIONS).await?;
        if let Some(missing) = found.iter().find(|tablespace| !tablespace.is_present) {
            let location = missing.location.display();
            let why =
                format!("tablespace location {location} is missing or empty on the source server");
            return Err(Error::Layout { why });
        }
        Ok(found
            .into_iter()
            .map(|tablespace| tablespace.location)
            .collect())
    }

    async fn query_source<T: DeserializeOwned>(
        &self,
        conninfo: &str,
        query: &str,
    ) -> Result<Vec<T>, Error> {
        let sql = format!(
            "WITH spaces AS ({TABLESPACES}) SELECT coalesce(json_agg(found), '[]') FROM ({query}) found"
        );
        let output = self.tools.psql(conninfo, &sql).await?;
        serde_json::from_str(&output.stdout)
            .map_err(|_| Error::source_unreachable(tool::tail(&output.stderr)))
    }
}

impl DataDir {
    /// The default tablespace and in-place ones have no absolute location.
    fn local_location(&self, remote: &Path) -> PathBuf {
        let options = &self.options;
        let mapped = options
            .tablespace_map
            .iter()
            .find(|(source, _)| source == remote);
        options
            .data_dir
            .join(mapped.map_or(remote, |(_, local)| local))
    }
}
