//! Lists the blocks in the primary's shared buffers, and chooses those that a standby loads.

use std::collections::BTreeMap;

use super::functions::{BUFFERS, Function};
use super::{FIRST_USER_OID, PrewarmError, SCAN_LIMIT};
use crate::conf::conninfo;
use crate::options::Upstream;
use crate::{Remote, durable_file, tool};

/// A row of the list has a bitmap of this many consecutive blocks.
const EXTENT_BLOCKS: u32 = 64;
/// Bounds the list to about 12 MB. These rows cover up to 128 GiB.
const MAX_EXTENTS: u32 = 1 << 18;
/// Bounds the chosen files, the most used first, to about 8 MB.
const MAX_FILES: usize = 1 << 16;
/// The forks by their number. The init fork is never read during normal operation.
const FORKS: [&str; 3] = ["main", "fsm", "vm"];

/// One fork of a relation, by the numbers that are the same on every member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RelationFile {
    pub(super) tablespace: u32,
    pub(super) filenode: u32,
    pub(super) fork: &'static str,
}

/// The blocks of each file in one database, in ascending order.
pub(super) type Files = BTreeMap<RelationFile, Vec<u32>>;

impl Remote {
    /// The `budget` most used blocks of `primary`, by the OID of their database.
    pub(super) async fn hot_blocks(
        &self,
        primary: &Upstream,
        budget: u64,
    ) -> Result<BTreeMap<u32, Files>, PrewarmError> {
        let function = Function::buffer_list(&self.options);
        let state = self
            .query_upstream_primary(primary, &function.state_query())
            .await?;
        function.require_ready(state.trim(), self.databases.maintenance())?;
        let query = format!(
            "SELECT reldatabase, reltablespace, relfilenode, relforknumber, \
               relblocknumber / {EXTENT_BLOCKS}, \
               bit_or(1::int8 << (relblocknumber % {EXTENT_BLOCKS})::int4) \
             FROM {BUFFERS} WHERE usagecount > 0 AND reldatabase <> '0' AND relforknumber < {} \
             GROUP BY 1, 2, 3, 4, 5 \
             ORDER BY avg(usagecount::float8) DESC, count(*) DESC, 1, 2, 3, 4, 5 LIMIT {MAX_EXTENTS}",
            FORKS.len()
        );
        let list = self.query_upstream_primary(primary, &query).await?;
        // A long list would hold up the member loop.
        durable_file::blocking(move || choose(&list, budget)).await?
    }

    /// Runs a query with psql, which uses the same libpq settings as pg_rewind.
    async fn query_upstream_primary(
        &self,
        primary: &Upstream,
        query: &str,
    ) -> Result<String, PrewarmError> {
        let login = conninfo::rewind(&self.options, primary, self.databases.maintenance());
        // A switchover does not wait for sessions with this name. libpq uses the last occurrence.
        let login = format!("{login} application_name=clusterd");
        let mut script = format!(
            "SET statement_timeout = {}; SET jit = off;",
            SCAN_LIMIT.as_millis()
        );
        if self.binaries.major().has_client_connection_check() {
            script += "SET client_connection_check_interval = 100;";
        }
        script += query;
        let mut command = tool::command(&self.tools.program("psql"), self.owner);
        command.args(["-XAtqw", "-d", &login, "-c", &script]);
        let cause = match tokio::time::timeout(SCAN_LIMIT, command.output()).await {
            Ok(Ok(output)) if output.status.success() => {
                return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
            }
            Ok(Ok(output)) => tool::tail(&String::from_utf8_lossy(&output.stderr)),
            Ok(Err(error)) => format!("could not run psql: {error}"),
            Err(_elapsed) => format!("no answer within {SCAN_LIMIT:?}"),
        };
        Err(PrewarmError::Failed(format!(
            "could not list the shared buffers of {}: {cause}",
            primary.member
        )))
    }
}

/// Takes the first `budget` blocks of the list, without databases that have only catalog blocks.
fn choose(list: &str, mut budget: u64) -> Result<BTreeMap<u32, Files>, PrewarmError> {
    let mut databases = BTreeMap::<u32, Files>::new();
    let mut file_count = 0;
    for line in list.lines() {
        let Some((database, file, first, bitmap)) = parse_extent(line) else {
            let text = format!("unexpected row in the list of shared buffers: {line}");
            return Err(PrewarmError::Failed(text));
        };
        if !databases
            .get(&database)
            .is_some_and(|it| it.contains_key(&file))
        {
            if file_count == MAX_FILES {
                continue;
            }
            file_count += 1;
        }
        for offset in (0..EXTENT_BLOCKS).filter(|offset| bitmap & (1_i64 << *offset) != 0) {
            if budget > 0 {
                budget -= 1;
                let files = databases.entry(database).or_default();
                files.entry(file).or_default().push(first + offset);
            }
        }
    }
    databases.retain(|_, files| files.keys().any(|file| file.filenode >= FIRST_USER_OID));
    for blocks in databases.values_mut().flat_map(BTreeMap::values_mut) {
        blocks.sort_unstable();
    }
    Ok(databases)
}

/// The database, the file, the first block and the bitmap of a row.
fn parse_extent(line: &str) -> Option<(u32, RelationFile, u32, i64)> {
    let fields: Vec<&str> = line.split('|').collect();
    let [database, tablespace, filenode, fork, extent, bitmap] = fields.as_slice() else {
        return None;
    };
    let file = RelationFile {
        tablespace: tablespace.parse().ok()?,
        filenode: filenode.parse().ok()?,
        fork: FORKS.get(fork.parse::<usize>().ok()?).copied()?,
    };
    let first = extent.parse::<u32>().ok()?.checked_mul(EXTENT_BLOCKS)?;
    Some((database.parse().ok()?, file, first, bitmap.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(filenode: u32, fork: &'static str) -> RelationFile {
        RelationFile {
            tablespace: 1663,
            filenode,
            fork,
        }
    }

    #[test]
    fn the_most_used_blocks_are_chosen_and_sorted() {
        let last_bit = i64::MIN;
        let list = format!(
            "5|1663|16400|0|2|{last_bit}\n5|1663|16400|2|0|1\n5|1663|16400|0|0|13\n6|1663|16500|0|0|1\n"
        );
        let files = Files::from([
            (file(16400, "main"), vec![0, 2, 191]),
            (file(16400, "vm"), vec![0]),
        ]);
        assert_eq!(choose(&list, 4), Ok(BTreeMap::from([(5, files)])));
    }

    #[test]
    fn catalogs_are_loaded_only_along_with_user_data() {
        let list = "1|1663|1259|0|0|1\n5|1663|1259|0|0|1\n5|1663|16400|0|0|1\n";
        let files = Files::from([
            (file(1259, "main"), vec![0]),
            (file(16400, "main"), vec![0]),
        ]);
        assert_eq!(choose(list, 100), Ok(BTreeMap::from([(5, files)])));
    }

    #[test]
    fn a_malformed_list_is_an_error() {
        for line in ["SET", "5|1663|16400|3|0|1", "5|1663|16400|0|67108864|1"] {
            assert!(choose(line, 100).is_err(), "{line}");
        }
    }
}
