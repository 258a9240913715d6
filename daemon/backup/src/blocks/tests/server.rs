//! A synthetic data directory with its repository.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use cluster_core::{Epoch, Lsn, TimelineId};

use crate::blocks::*;
use crate::codec::keys;
use crate::format::manifest::OWN_WAL;
use crate::format::packed::decode_path;
use crate::progress::Meter;
use crate::storage::tasks::blocking;
use crate::verify::files::verify_files;
use crate::{Extent, Manifest, Options, Repository};

const START: Lsn = Lsn(0x10_0028);

pub type Files = BTreeMap<String, Vec<u8>>;

pub fn files_in(data: &Path) -> Files {
    let source = Source {
        data: data.to_owned(),
        major: 15,
    };
    let files = source.tree().unwrap().list.files.into_iter();
    files
        .map(|file| {
            (
                file.path.clone(),
                fs::read(data.join(decode_path(&file.path))).unwrap(),
            )
        })
        .collect()
}

/// One block for each byte.
pub fn blocks(bytes: &[u8]) -> Vec<u8> {
    bytes
        .iter()
        .map(|byte| [*byte; BLOCK])
        .collect::<Vec<_>>()
        .concat()
}

pub struct Server {
    root: tempfile::TempDir,
    pub to: Destination,
    /// Has the private key, which the server lacks.
    pub repository: Repository,
    pub chain: Vec<Manifest>,
    pub tablespace_map: String,
}

impl Server {
    pub fn new(is_encrypted: bool) -> Server {
        let root = tempfile::tempdir().unwrap();
        let identity = is_encrypted.then(|| root.path().join("identity"));
        let options = Options {
            recipients: identity
                .iter()
                .map(|it| keys::generate(it).unwrap())
                .collect(),
            // Small files then span several slices, packs and index pieces.
            chunk_bytes: Some(CHUNK as u64),
            ..Options::default()
        };
        let location = root.path().join("repository");
        fs::create_dir(&location).unwrap();
        let open = |options| Repository::open_with(location.to_str().unwrap(), options).unwrap();
        let server = Server {
            to: Destination {
                writer: open(options.clone()),
                reader: open(options.clone()),
                cache: root.path().join("cache"),
            },
            repository: open(Options {
                identity,
                ..options
            }),
            root,
            chain: Vec::new(),
            tablespace_map: String::new(),
        };
        let control = [1; 288];
        server.write(
            CONTROL,
            &[&control[..], &crc32c::crc32c(&control).to_ne_bytes()].concat(),
        );
        fs::create_dir(server.path("data/pg_wal")).unwrap();
        server
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    pub fn write(&self, name: &str, bytes: &[u8]) {
        let path = self.path("data").join(decode_path(name));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }

    pub fn scan(&self) -> Scan {
        Scan {
            source: Source {
                data: self.path("data"),
                major: 15,
            },
            stamps: Stamps::default(),
            start: START,
            has_checksums: false,
            block_size: BLOCK,
            segment_blocks: 131_072,
            records_invalid_pages: false,
        }
    }

    pub fn template(&self) -> Manifest {
        let since: Vec<String> = self.chain.iter().map(|it| it.id.clone()).collect();
        Manifest {
            format: 0,
            id: since.len().to_string(),
            database: 7,
            major: 15,
            member: "m1".parse().unwrap(),
            epoch: Epoch(1),
            timeline: TimelineId::FIRST,
            start: START,
            end: START,
            began_unix_ms: 0,
            ended_unix_ms: 0,
            key: None,
            extent: if since.is_empty() {
                Extent::Full
            } else {
                Extent::Blocks {
                    since,
                    sizes: BTreeMap::new(),
                }
            },
            files: Vec::new(),
            packed: None,
            findings: Vec::new(),
        }
    }

    /// Resumes the interrupted backup, if there is one.
    pub async fn begin(&self) -> Result<Capture, Error> {
        match self.to.interrupted() {
            Some((backup, _)) => Capture::resume(&self.to, backup, &[]).await,
            None => Capture::begin(&self.to, self.template(), &[]).await,
        }
    }

    pub async fn complete(&self, capture: Capture, scan: Scan) -> Result<Manifest, Error> {
        let mut wal = capture.file(OWN_WAL)?;
        let scanned = capture.scan(scan, &Meter::default()).await?;
        let wal = blocking(move || {
            wal.write_all(&[0; 1024]).unwrap();
            wal.finish()
        });
        let ended = Ended {
            label: "START TIMELINE: 1\n".to_owned(),
            tablespace_map: self.tablespace_map.clone(),
            wal_ranges: vec![WalRange {
                timeline: TimelineId::FIRST,
                start: START,
                end: Lsn(START.0 + 100),
            }],
            wal: wal.await?,
            databases: [(1, "one".to_owned()), (2, "two".to_owned())].into(),
            ended_unix_ms: 1,
        };
        Box::pin(scanned.finish(ended)).await
    }

    pub async fn attempt(&self, scan: Scan) -> Result<Manifest, Error> {
        Box::pin(self.complete(self.begin().await?, scan)).await
    }

    /// Leaves what a process would that died when its journal had this many index pieces.
    pub async fn interrupt(&self, pieces: usize) {
        let mut backup = self.attempt(self.scan()).await.unwrap();
        fs::remove_file(self.path(&format!("repository/7/backup/{}/manifest.json", backup.id)))
            .unwrap();
        backup.files.clear();
        let packed = backup.packed.as_mut().unwrap();
        packed.bytes = 0;
        let layer = packed.layers.last_mut().unwrap();
        layer.index.truncate(pieces);
        layer.packs.truncate(pieces);
        fs::write(self.to.journal(), serde_json::to_vec(&backup).unwrap()).unwrap();
    }

    /// Takes a backup, checks that it verifies and restores, and returns the blocks that it added.
    pub async fn back_up(&mut self) -> u64 {
        let backup = self.attempt(self.scan()).await.unwrap();
        let bytes = backup.packed.as_ref().unwrap().bytes;
        self.chain.push(backup);
        assert_eq!(self.problems().await, "");
        cluster_host::files::remove_tree(&self.path("fresh")).unwrap();
        self.restore_exactly(&self.placement("fresh")).await;
        bytes.div_ceil(BLOCK as u64)
    }

    pub async fn problems(&self) -> String {
        let verified = Box::pin(verify_files(&self.repository, self.chain.last().unwrap())).await;
        verified.findings.problems.join("\n")
    }

    pub fn placement(&self, name: &str) -> Placement {
        let (into, oids) = (
            self.path(name),
            tablespaces::parse(&self.tablespace_map).into_keys(),
        );
        Placement {
            tablespaces: tablespaces::inside(&into, oids),
            into,
            ..Placement::default()
        }
    }

    pub async fn restore(&self, placement: &Placement) -> Result<Transferred, Error> {
        let (last, ancestors) = self.chain.split_last().unwrap();
        let transferred = restore(
            &self.repository,
            ancestors,
            last,
            placement,
            &Meter::default(),
        )
        .await?;
        tablespaces::link(&placement.tablespaces, &placement.into)?;
        Ok(transferred)
    }

    /// Returns the number of blocks fetched.
    pub async fn restore_exactly(&self, placement: &Placement) -> u64 {
        let transferred = self.restore(placement).await.unwrap();
        let mut found = files_in(&placement.into);
        found.retain(|name, _| !name.starts_with("clusterd-"));
        assert!(found == files_in(&self.path("data")), "{:?}", found.keys());
        assert!(placement.into.join(CONTROL).exists());
        transferred.fetched.div_ceil(BLOCK as u64)
    }
}
