//! What pgBackRest tells of a stanza, as far as it is read here. Source: `pgbackrest info --output=json` and `repo-ls`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use cluster_core::model::{Epoch, Lsn, MemberName, TimelineId};
use serde::Deserialize;

use crate::manifest::{FORMAT, Manifest, StoredFile};
use crate::tablespaces::Places;
use crate::{Error, Extent};

/// Of a backup that was taken without us.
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
    /// The name of its folder.
    pub id: String,
    pub database: OfDatabase,
}

#[derive(Debug, Deserialize)]
pub struct OfDatabase {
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
    pub database: OfDatabase,
    info: Sizes,
    pub label: String,
    lsn: Option<Range>,
    prior: Option<String>,
    /// Told only of a backup that is asked for by its name.
    tablespace: Option<Vec<Tablespace>>,
    timestamp: Moments,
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
struct Moments {
    start: i64,
    stop: i64,
}

/// An entry of a folder.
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
    /// Of the one stanza that was asked for.
    ///
    /// # Errors
    /// It is no such document.
    pub fn parse(text: &[u8]) -> Result<Info, Error> {
        let all: Result<Vec<Info>, _> = serde_json::from_slice(text);
        let all = all.map_err(|error| bad(&error.to_string()))?;
        all.into_iter().next().ok_or_else(|| bad("no stanza"))
    }

    /// Where those of the one backup that was asked for lay.
    pub fn tablespaces(&self) -> Places {
        let told = self.backup.iter().flat_map(|it| &it.tablespace).flatten();
        told.map(|it| (it.oid.to_string(), it.destination.clone()))
            .collect()
    }
}

fn bad(why: &str) -> Error {
    Error::BadDocument {
        name: "pgbackrest info".to_owned(),
        why: why.to_owned(),
    }
}

impl Backup {
    /// As our own backups are described; none when it does not tell where its WAL lies.
    pub fn manifest(&self, of: &Database) -> Option<Manifest> {
        let lsn = self.lsn.as_ref()?;
        let noted = |key: &str| self.annotation.get(key);
        let member = noted("member").and_then(|it| it.parse::<MemberName>().ok());
        let timeline = u32::from_str_radix(self.archive.stop.get(..8)?, 16).ok()?;
        Some(Manifest {
            format: FORMAT,
            id: self.label.clone(),
            database: of.system_id,
            major: of.version.split('.').next()?.parse().ok()?,
            member: member.or_else(|| ELSEWHERE.parse().ok())?,
            epoch: Epoch(noted("epoch").and_then(|it| it.parse().ok()).unwrap_or(0)),
            timeline: TimelineId(timeline),
            start: lsn.start.parse::<Lsn>().ok()?,
            end: lsn.stop.parse().ok()?,
            began_unix_ms: self.timestamp.start * 1000,
            // It tells whole seconds.
            ended_unix_ms: (self.timestamp.stop + 1) * 1000,
            key: None,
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
    use super::*;

    #[test]
    fn what_pgbackrest_2_45_tells_is_read() {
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
        let places = Info::parse(named.as_bytes()).expect("read").tablespaces();
        assert_eq!(places["16384"], PathBuf::from("/mnt/fast"));
        assert!(Info::parse(b"[]").is_err() && Info::parse(b"{").is_err());
    }
}
