//! Lists and samples the relation files of a data directory, in bounded memory.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::ops::{Range, RangeInclusive};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use cluster_core::features::scrubs::page::PageFormat;
use cluster_host::files::if_exists;
use rustix::fs::{SeekFrom, seek};
use serde::{Deserialize, Serialize};

use super::QUERY_LIMIT;
use crate::{Error, Scrubber};

/// The most files in one part of a listing.
const BATCH: usize = 10_000;
/// The most pages that are read to find a written one in a range.
const SAMPLES: usize = 32;
/// The suffixes of the forks, by fork number.
const FORKS: [&str; 4] = ["", "_fsm", "_vm", "_init"];
const INIT_FORK: u8 = 3;
/// The OIDs of `pg_default` and `pg_global`.
const DEFAULT_TABLESPACE: u32 = 1663;
const GLOBAL_TABLESPACE: u32 = 1664;

const LAYOUT: &str = "\
SELECT database_block_size, blocks_per_segment, current_setting('data_checksums') = 'on', \
  catalog_version_no FROM pg_control_init(), pg_control_system()";

/// One segment file of a relation fork. Members exchange these numbers, never paths.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Segment {
    pub tablespace: u32,
    /// 0 for a shared catalog.
    pub database: u32,
    pub filenode: u32,
    pub fork: u8,
    pub number: u32,
}

impl Segment {
    /// Parses `FILENODE[_FORK][.SEGMENT]`. Temporary relations and other files do not match.
    fn parse((tablespace, database): (u32, u32), name: &str) -> Option<Segment> {
        let (name, number) = name.split_once('.').unwrap_or((name, "0"));
        let (filenode, suffix) = name.split_at(name.find('_').unwrap_or(name.len()));
        Some(Segment {
            tablespace,
            database,
            filenode: filenode.parse().ok()?,
            fork: FORKS.iter().position(|fork| *fork == suffix)? as u8,
            number: number.parse().ok()?,
        })
    }

    pub fn is_main_fork(self) -> bool {
        self.fork == 0
    }

    pub fn is_outside_data_dir(self) -> bool {
        ![DEFAULT_TABLESPACE, GLOBAL_TABLESPACE].contains(&self.tablespace)
    }
}

/// Blocks of a segment that this member lacks, counted from the start of the file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Gap {
    pub segment: Segment,
    pub blocks: Range<u32>,
    /// They read as zeros. Otherwise the file ends before them.
    pub is_zeroed: bool,
}

/// The relation files of the running server.
#[derive(Clone)]
pub(super) struct Files {
    data_dir: PathBuf,
    /// The directory in each tablespace.
    version: String,
    pub format: PageFormat,
    pub segment_blocks: u32,
}

impl Files {
    pub async fn of(scrubber: &Scrubber) -> Result<Files, Error> {
        let row = scrubber
            .sessions
            .query_one(QUERY_LIMIT, LAYOUT, &[])
            .await?;
        let number = |column: usize| row.get::<_, i32>(column).unsigned_abs();
        Ok(Files {
            data_dir: scrubber.options.data_dir.clone(),
            version: format!("PG_{}_{}", scrubber.binaries.major().0, number(3)),
            format: PageFormat {
                block_size: number(0) as usize,
                has_checksums: row.get(2),
            },
            segment_blocks: number(1),
        })
    }

    /// Runs the blocking methods of this type on another thread.
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Files) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let files = self.clone();
        let result = tokio::task::spawn_blocking(move || work(&files)).await;
        result
            .map_err(io::Error::from)
            .map_err(Error::file("read", &self.data_dir))?
    }

    fn tablespace(&self, oid: u32) -> String {
        match oid {
            DEFAULT_TABLESPACE => "base".to_owned(),
            _ => format!("pg_tblspc/{oid}/{}", self.version),
        }
    }

    fn directory(&self, (tablespace, database): (u32, u32)) -> String {
        match tablespace {
            GLOBAL_TABLESPACE => "global".to_owned(),
            _ => format!("{}/{database}", self.tablespace(tablespace)),
        }
    }

    /// The path below the data directory.
    pub fn name(&self, segment: Segment) -> String {
        let directory = self.directory((segment.tablespace, segment.database));
        let fork = FORKS.get(usize::from(segment.fork)).unwrap_or(&"");
        match segment.number {
            0 => format!("{directory}/{}{fork}", segment.filenode),
            number => format!("{directory}/{}{fork}.{number}", segment.filenode),
        }
    }

    /// Calls `read` with the file's path. `None` if the file does not exist.
    pub fn read<T>(
        &self,
        segment: Segment,
        read: impl FnOnce(&Path) -> io::Result<T>,
    ) -> Result<Option<T>, Error> {
        let path = self.data_dir.join(self.name(segment));
        if_exists(read(&path)).map_err(Error::file("read", &path))
    }

    fn each_name(&self, directory: &str, mut visit: impl FnMut(&str)) -> Result<(), Error> {
        let path = self.data_dir.join(directory);
        let entries = if_exists(fs::read_dir(&path)).map_err(Error::file("read", &path))?;
        for entry in entries.into_iter().flatten() {
            visit(
                &entry
                    .map_err(Error::file("read", &path))?
                    .file_name()
                    .to_string_lossy(),
            );
        }
        Ok(())
    }

    /// The next `wanted` files after `after`, in order, with their sizes. Empty at the end.
    pub fn list(
        &self,
        after: Segment,
        wanted: fn(Segment) -> bool,
    ) -> Result<Vec<(Segment, u64)>, Error> {
        let mut tablespaces = vec![DEFAULT_TABLESPACE];
        self.each_name("pg_tblspc", |name| tablespaces.extend(name.parse::<u32>()))?;
        let mut directories = BTreeSet::from([(GLOBAL_TABLESPACE, 0)]);
        for oid in tablespaces {
            self.each_name(&self.tablespace(oid), |name| {
                directories.extend(name.parse::<u32>().map(|database| (oid, database)));
            })?;
        }
        let mut found = BTreeSet::new();
        for &directory in directories.range((after.tablespace, after.database)..) {
            self.each_name(&self.directory(directory), |name| {
                found.extend(
                    Segment::parse(directory, name).filter(|it| *it > after && wanted(*it)),
                );
                if found.len() > BATCH {
                    found.pop_last();
                }
            })?;
            if found.len() == BATCH {
                break;
            }
        }
        let sized = |segment| Ok((segment, self.bytes(segment)?.unwrap_or(0)));
        found.into_iter().map(sized).collect()
    }

    pub fn bytes(&self, segment: Segment) -> Result<Option<u64>, Error> {
        self.read(segment, |path| Ok(fs::metadata(path)?.len()))
    }

    /// The complete blocks in that many bytes.
    pub fn blocks(&self, bytes: u64) -> u32 {
        (bytes / self.format.block_size as u64) as u32
    }

    /// What the file lacks of `expected` bytes, and its first hole: a running standby caches sizes,
    /// so it writes past the end of a truncated file. `None` if a logged relation has no such file.
    pub fn gaps(&self, segment: Segment, expected: u64) -> Result<Option<Vec<Gap>>, Error> {
        let found = self.read(segment, |path| {
            let metadata = fs::metadata(path)?;
            let end = metadata.len();
            let mut hole = end..end;
            if metadata.blocks() * 512 < end {
                // Both fail at the end of the file.
                let file = File::open(path)?;
                hole.start = seek(&file, SeekFrom::Hole(0)).unwrap_or(end);
                hole.end = seek(&file, SeekFrom::Data(hole.start)).unwrap_or(end);
                hole.start = hole.start.next_multiple_of(self.format.block_size as u64);
            }
            let gaps = [(end..expected, false), (hole, true)].map(|(bytes, is_zeroed)| Gap {
                segment,
                blocks: self.blocks(bytes.start)..self.blocks(bytes.end),
                is_zeroed,
            });
            Ok(gaps
                .into_iter()
                .filter(|gap| !gap.blocks.is_empty())
                .collect::<Vec<_>>())
        })?;
        let init = Segment {
            fork: INIT_FORK,
            number: 0,
            ..segment
        };
        let is_complete = found.as_ref().is_some_and(Vec::is_empty);
        Ok(if is_complete || self.bytes(init)?.is_some() {
            Some(Vec::new())
        } else {
            found
        })
    }

    /// `None` if the file ends before the page does.
    fn page(&self, segment: Segment, block: u32) -> Result<Option<Vec<u8>>, Error> {
        let mut page = vec![0; self.format.block_size];
        let offset = u64::from(block) * page.len() as u64;
        let read = self.read(segment, |path| {
            match File::open(path)?.read_exact_at(&mut page, offset) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
                result => result.map(|()| true),
            }
        })?;
        Ok((read == Some(true)).then_some(page))
    }

    /// Whether the first block of the gap is still absent.
    pub fn lacks(&self, gap: &Gap) -> Result<bool, Error> {
        let page = self.page(gap.segment, gap.blocks.start)?;
        Ok(page.is_none_or(|page| gap.is_zeroed && page.iter().all(|byte| *byte == 0)))
    }

    /// Samples the blocks for a valid page whose LSN is in `lsns`.
    pub fn written_block(
        &self,
        segment: Segment,
        blocks: Range<u32>,
        lsns: RangeInclusive<u64>,
    ) -> Result<Option<u32>, Error> {
        let first = segment.number.wrapping_mul(self.segment_blocks);
        let step = blocks.len().div_ceil(SAMPLES).max(1);
        for block in blocks.step_by(step) {
            let Some(page) = self.page(segment, block)? else {
                break;
            };
            let half = |index: usize| u64::from(u32::from_ne_bytes(page.as_chunks().0[index]));
            let lsn = (half(0) << 32) | half(1);
            if lsns.contains(&lsn) && self.format.verify(&page, first.wrapping_add(block)).is_ok() {
                return Ok(Some(block));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_relation_file_is_listed_once_in_bounded_parts() {
        let root = tempfile::tempdir().unwrap();
        let files = Files {
            data_dir: root.path().to_owned(),
            version: "PG_15_1".to_owned(),
            format: PageFormat {
                block_size: 8192,
                has_checksums: false,
            },
            segment_blocks: 4,
        };
        let mut expected: Vec<_> = (1..BATCH + 5).map(|n| format!("base/5/{n}")).collect();
        expected.extend(
            [
                "base/6/7.12",
                "base/6/7_fsm.1",
                "global/1262_vm",
                "pg_tblspc/16400/PG_15_1/5/9",
            ]
            .map(String::from),
        );
        let others = [
            "t3_8",
            "PG_VERSION",
            "pg_internal.init.77",
            "8.bak",
            "8_old",
        ];
        for name in expected
            .iter()
            .chain(&others.map(|name| format!("base/6/{name}")))
        {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        let mut listed = files.list(Segment::default(), |_| true).unwrap();
        assert_eq!(listed.len(), BATCH);
        listed.extend(files.list(listed[BATCH - 1].0, |_| true).unwrap());
        assert!(
            listed
                .iter()
                .map(|(segment, _)| files.name(*segment))
                .eq(expected)
        );
    }
}
