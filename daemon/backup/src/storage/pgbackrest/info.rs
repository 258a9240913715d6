//! Parses the JSON output of `pgbackrest info` and `pgbackrest repo-ls`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use cluster_core::{Epoch, Lsn, MemberName};
use serde::Deserialize;

use crate::format::manifest::{FORMAT, Manifest, StoredFile};
use crate::format::tablespaces::TablespaceDirs;
use crate::{Error, Extent};

/// The member name shown for a backup that clusterd did not take.
const ELSEWHERE: &str = "elsewhere";

#[derive(Debug, Deserialize)]
pub struct Info {
    pub archive: Vec<Archive>,
    pub backup: Vec<Backup>,
    pub db: Vec<Database>,
    #[serde(default)]
    pub status: Status,
    #[serde(default)]
    pub repo: Vec<Repo>,
}

#[derive(Debug, Default, Deserialize)]
pub struct Status {
    pub code: u32,
    pub message: String,
}

#[derive(Debug, Deserialize)]
pub struct Repo {
    pub status: Status,
}

#[derive(Debug, Deserialize)]
pub struct Archive {
    /// The name of the archive's directory.
    pub id: String,
    pub database: DatabaseRef,
}

#[derive(Debug, Deserialize)]
pub struct DatabaseRef {
    pub id: u32,
}

#[derive(Debug, Deserialize)]
pub struct Database {
    pub id: u32,
    #[serde(rename = "system-id")]
    pub system_id: u64,
    pub version: String,
}

#[derive(Debug, Deserialize)]
pub struct Backup {
    #[serde(default)]
    annotation: BTreeMap<String, String>,
    archive: Range,
    pub database: DatabaseRef,
    info: Sizes,
    pub label: String,
    lsn: Option<Range>,
    prior: Option<String>,
    /// Present only if the backup is selected with `--set`.
    tablespace: Option<Vec<Tablespace>>,
    /// Likewise.
    #[serde(rename = "database-ref")]
    databases: Option<Vec<NamedDatabase>>,
    timestamp: Timestamps,
}

#[derive(Debug, Deserialize)]
struct NamedDatabase {
    name: String,
    oid: u32,
}

#[derive(Debug, Deserialize)]
struct Tablespace {
    destination: PathBuf,
    oid: u32,
}

#[derive(Debug, Deserialize)]
struct Range {
    start: String,
    stop: String,
}

#[derive(Debug, Deserialize)]
struct Sizes {
    size: u64,
}

/// Unix seconds.
#[derive(Debug, Deserialize)]
struct Timestamps {
    start: i64,
    stop: i64,
}

/// A directory entry.
#[derive(Debug, Deserialize)]
pub struct Entry {
    #[serde(rename = "type")]
    pub kind: String,
    #[serde(default)]
    pub size: u64,
    /// Unix seconds.
    #[serde(default)]
    pub time: i64,
}

impl Info {
    /// Parses the information on the one requested stanza.
    ///
    /// # Errors
    /// Fails if the output is invalid or has no stanza.
    pub fn parse(text: &[u8]) -> Result<Info, Error> {
        let all: Result<Vec<Info>, _> = serde_json::from_slice(text);
        let all = all.map_err(|error| invalid_info(&error.to_string()))?;
        all.into_iter()
            .next()
            .ok_or_else(|| invalid_info("no stanza"))
    }

    /// The databases of the backup selected with `--set`.
    pub fn databases(&self) -> Vec<(u32, String)> {
        let all = self.backup.iter().flat_map(|backup| &backup.databases);
        all.flatten()
            .map(|found| (found.oid, found.name.clone()))
            .collect()
    }

    /// The original tablespace locations of the backup selected with `--set`.
    pub fn tablespaces(&self) -> TablespaceDirs {
        let reported = self
            .backup
            .iter()
            .flat_map(|backup| &backup.tablespace)
            .flatten();
        reported
            .map(|tablespace| (tablespace.oid.to_string(), tablespace.destination.clone()))
            .collect()
    }
}

fn invalid_info(reason: &str) -> Error {
    Error::BadDocument {
        name: "pgbackrest info".to_owned(),
        reason: reason.to_owned(),
    }
}

impl Backup {
    /// Converts to a manifest. Returns `None` if the backup does not report its WAL range.
    pub fn manifest(&self, database: &Database) -> Option<Manifest> {
        let lsn = self.lsn.as_ref()?;
        let annotation = |key: &str| self.annotation.get(key);
        let member = annotation("member").and_then(|value| value.parse::<MemberName>().ok());
        let timeline = cluster_host::wal::timeline_of(&self.archive.stop)?;
        Some(Manifest {
            format: FORMAT,
            id: self.label.clone(),
            database: database.system_id,
            major: database.version.split('.').next()?.parse().ok()?,
            member: member.or_else(|| ELSEWHERE.parse().ok())?,
            epoch: Epoch(
                annotation("epoch")
                    .and_then(|value| value.parse().ok())
                    .unwrap_or(0),
            ),
            timeline,
            start: lsn.start.parse::<Lsn>().ok()?,
            end: lsn.stop.parse().ok()?,
            began_unix_ms: self.timestamp.start * 1000,
            // pgBackRest reports whole seconds, so round up.
            ended_unix_ms: (self.timestamp.stop + 1) * 1000,
            key: None,
            packed: None,
            findings: Vec::new(),
            extent: match &self.prior {
                None => Extent::Full,
                Some(prior) => Extent::OfEngine(format!("since {prior}")),
            },
            files: vec![StoredFile {
                name: "base.tar".to_owned(),
                bytes: self.info.size,
                sha256: String::new(),
                pieces: Vec::new(),
            }],
        })
    }
}

#[cfg(test)]
mod tests {
    use cluster_core::TimelineId;

    use super::*;

    #[test]
    fn parses_pgbackrest_2_45_info_output() {
        let text = br#"[{"archive":[{"database":{"id":1,"repo-key":1},"id":"15-1","max":"000000010000000000000005",
            "min":"000000010000000000000001"}],"backup":[{"annotation":{"epoch":"3","member":"m1"},
            "archive":{"start":"000000010000000000000003","stop":"0000000B0000000000000003"},"database":{"id":1,"repo-key":1},
            "error":false,"info":{"delta":22992583,"repository":{"delta":2823170,"size":2823170},"size":22992583},
            "label":"20261222-010725F","lsn":{"start":"0/3000028","stop":"0/3000138"},"prior":null,"reference":null,
            "timestamp":{"start":1797901645,"stop":1797901646},"type":"full"}],"cipher":"none",
            "db":[{"id":1,"repo-key":1,"system-id":7721928488924591475,"version":"15"}],"name":"main",
            "status":{"code":0,"message":"ok"}}]"#;
        let info = Info::parse(text).expect("read");
        let manifest = info.backup[0].manifest(&info.db[0]).expect("a backup");
        assert_eq!(manifest.entry().member.as_str(), "m1");
        assert_eq!(
            (manifest.epoch, manifest.timeline),
            (Epoch(3), TimelineId(11))
        );
        assert_eq!((manifest.major, manifest.bytes()), (15, 22_992_583));
        assert_eq!(manifest.end, Lsn(0x300_0138));
        assert!(info.tablespaces().is_empty());
        let named = String::from_utf8_lossy(text).replace(
            "\"prior\":null,",
            "\"prior\":null,\"tablespace\":[{\"destination\":\"/mnt/fast\",\"name\":\"fast\",\"oid\":16384}],",
        );
        let locations = Info::parse(named.as_bytes()).expect("read").tablespaces();
        assert_eq!(locations["16384"], PathBuf::from("/mnt/fast"));
        assert!(Info::parse(b"[]").is_err() && Info::parse(b"{").is_err());
    }
}
