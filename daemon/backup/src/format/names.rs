//! Object names in a repository, and validation of WAL file names.
//!
//! WAL is stored as `<database>/wal/<timeline>/<file>/<epoch>-<hash>.zst`, and backups as
//! `<database>/backup/<id>/…`. Because the name includes the epoch and the hash, "already exists"
//! means success, and conflicting content appears as a second object.
//!
//! An encrypted object ends in `.<data key>.zst.age` instead of `.zst`, where `<data key>` is the
//! public key. The private key is stored as `<database>/keys/<data key>/<reader>.age`, once for
//! each recipient, so a reader finds an object's key without a listing.

use cluster_core::{Epoch, TimelineId};
use cluster_host::wal::{self, SegmentName};

use crate::Error;

/// The number of hash digits in a name. 64 bits distinguish contents, and the content is hashed
/// again when it is read.
const DIGITS: usize = 16;

/// The name of a file that PostgreSQL archives or restores.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WalName(String, TimelineId);

impl WalName {
    /// Accepts a segment (also `.partial`), a timeline history file or a backup history file.
    ///
    /// # Errors
    /// Rejects any other name, so that a name cannot escape its directory.
    pub fn parse(text: &str) -> Result<WalName, Error> {
        let timeline = wal::timeline_of(text).ok_or_else(|| Error::BadName(text.to_owned()))?;
        Ok(WalName(text.to_owned(), timeline))
    }

    /// The file name.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether this names a complete segment.
    pub fn is_segment(&self) -> bool {
        SegmentName::parse(&self.0).is_some()
    }

    /// The timeline in the name.
    pub fn timeline(&self) -> TimelineId {
        self.1
    }

    /// The timeline of a history file, or `None` for another kind of file.
    pub fn history(&self) -> Option<TimelineId> {
        wal::history_timeline(&self.0)
    }

    fn timeline_folder(&self) -> String {
        format!("{:08X}", self.1.0)
    }

    /// The prefix of every object stored for this file.
    pub fn folder(&self, database: u64) -> String {
        format!("{database}/wal/{}/{}", self.timeline_folder(), self.0)
    }

    /// The prefix of the chunks that are uploaded before the segment is complete.
    pub fn partial_folder(&self, database: u64) -> String {
        format!("{}/{}/{}", stream(database), self.timeline_folder(), self.0)
    }

    /// The object name for the given epoch and content hash.
    pub fn object(&self, database: u64, epoch: Epoch, hash: &str) -> String {
        format!(
            "{}/{:08}-{}.zst",
            self.folder(database),
            epoch.0,
            short(hash)
        )
    }
}

/// The name of a chunk of a backup file. Chunks are numbered from 0 and sort in order.
pub fn chunk_name(file: &str, number: u64) -> String {
    format!("{file}.{number:04}")
}

/// Truncates a hash to the length used in names.
pub fn short(hash: &str) -> &str {
    &hash[..DIGITS.min(hash.len())]
}

/// The hash in the name of a WAL object.
pub fn hash_of(object: &str) -> Option<&str> {
    let file = object.rsplit('/').next()?;
    let (_, rest) = file.split_once('-')?;
    match data_key(object) {
        Some(key) => rest
            .strip_suffix(ENCRYPTED)?
            .strip_suffix(key)?
            .strip_suffix('.'),
        None => rest.strip_suffix(PLAIN),
    }
}

const PLAIN: &str = ".zst";
const ENCRYPTED: &str = ".zst.age";

/// Converts an unencrypted object name to the name of the object encrypted to a data key.
pub fn encrypted(plain: &str, data: &str) -> String {
    let stem = plain.strip_suffix(PLAIN).unwrap_or(plain);
    format!("{stem}.{data}{ENCRYPTED}")
}

/// The data key of an object, or `None` if it is not encrypted.
pub fn data_key(object: &str) -> Option<&str> {
    let (_, key) = object.strip_suffix(ENCRYPTED)?.rsplit_once('.')?;
    key.starts_with("age1").then_some(key)
}

/// The database that an object belongs to.
pub fn database_of(object: &str) -> Option<u64> {
    object.split('/').next()?.parse().ok()
}

/// The prefix of a database's data keys, with one directory per key.
pub fn keys(database: u64) -> String {
    format!("{database}/keys")
}

/// The prefix of one data key.
pub fn wrapped_keys(database: u64, data: &str) -> String {
    format!("{database}/keys/{data}")
}

/// The object with the private half of a data key, encrypted for one reader.
pub fn wrapped_key(database: u64, data: &str, reader: &str) -> String {
    format!("{database}/keys/{data}/{reader}.age")
}

/// The recipient of a stored data key.
pub fn reader_of(object: &str) -> Option<&str> {
    object.rsplit('/').next()?.strip_suffix(".age")
}

/// The first character, not a hexadecimal digit, of a hash that the storing tool (pgBackRest)
/// verifies itself.
pub const CHECKED_ELSEWHERE: char = 'x';

/// Whether a full hash matches the truncated one in an object name.
pub fn hash_matches(full_hash: &str, in_name: &str) -> bool {
    !in_name.is_empty()
        && (full_hash.starts_with(in_name) || in_name.starts_with(CHECKED_ELSEWHERE))
}

/// The prefix of a database's archived WAL, with one directory per timeline.
pub fn wal(database: u64) -> String {
    format!("{database}/wal")
}

/// The prefix of a database's partial WAL chunks, with one directory per timeline.
pub fn stream(database: u64) -> String {
    format!("{database}/stream")
}

/// The prefix of a database's backups.
pub fn backups(database: u64) -> String {
    format!("{database}/backup")
}

/// The object name of a backup file.
pub fn of_backup(database: u64, id: &str, file: &str) -> String {
    format!("{database}/backup/{id}/{file}")
}

/// Whether a name below a database's folder cannot be ours, like the files that NFS, editors and copy tools leave.
pub fn is_stray(object: &str) -> bool {
    let parts: Vec<&str> = object.split('/').collect();
    let is_content = |file: &str| {
        let is_hash = |hash: &str| {
            hash.chars()
                .all(|c| c.is_ascii_hexdigit() || c == '-' || c == CHECKED_ELSEWHERE)
        };
        file.starts_with(|c: char| c.is_ascii_digit()) && hash_of(file).is_some_and(is_hash)
    };
    match parts[..] {
        _ if parts.iter().any(|part| part.starts_with(['.', '@'])) => true,
        [_, "wal" | "stream", timeline, name, file] => {
            !WalName::parse(name).is_ok_and(|name| name.timeline_folder() == timeline)
                || !is_content(file)
        }
        [_, "wal" | "stream", ..] => true,
        [_, "keys", .., file] => !file.ends_with(".age"),
        [_, "pin" | "lease" | "verification", .., file] => !file.ends_with(".json"),
        _ => false,
    }
}

/// The file name of a backup's manifest.
pub const MANIFEST: &str = "manifest.json";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_postgresql_wal_file_names() {
        for good in [
            "000000010000000000000003",
            "000000010000000000000003.partial",
            "000000010000000000000003.00000028.backup",
            "00000002.history",
        ] {
            assert_eq!(WalName::parse(good).expect("good").as_str(), good);
        }
        for bad in [
            "",
            "..",
            "../00000002.history",
            "00000002.histor",
            "00000001000000000000000g",
            "0000000100000000000000",
            "000000010000000000000003.done",
            "000000010000000000000003.00000028.backup.x",
            "000000010000000000000003/x",
        ] {
            assert!(WalName::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_hash_is_found_in_the_name() {
        let name = WalName::parse("000000010000000000000003").expect("good");
        let object = name.object(7, Epoch(12), "0123456789abcdef0123");
        assert_eq!(
            object,
            "7/wal/00000001/000000010000000000000003/00000012-0123456789abcdef.zst"
        );
        let hash = hash_of(&object).expect("it has one");
        assert!(hash_matches("0123456789abcdef0123", hash));
        assert!(!hash_matches("1123456789abcdef0123", hash) && !hash_matches("0123", ""));
        assert_eq!(data_key(&object), None);
    }

    #[test]
    fn the_data_key_is_found_in_the_name() {
        let name = WalName::parse("000000010000000000000003.00000028.backup").expect("good");
        let plain = name.object(7, Epoch(12), "0123456789abcdef0123");
        let object = encrypted(&plain, "age1qqq");
        assert_eq!(
            object,
            "7/wal/00000001/000000010000000000000003.00000028.backup/00000012-0123456789abcdef.age1qqq.zst.age"
        );
        assert_eq!(data_key(&object), Some("age1qqq"));
        assert_eq!(hash_of(&object), Some("0123456789abcdef"));
        assert_eq!(database_of(&object), Some(7));
        let file = encrypted(&of_backup(7, "x", "base.tar.zst"), "age1qqq");
        assert_eq!(file, "7/backup/x/base.tar.age1qqq.zst.age");
        assert_eq!(data_key(&file), Some("age1qqq"));
        let key = wrapped_key(7, "age1qqq", "age1www");
        assert_eq!(
            (key.as_str(), reader_of(&key)),
            ("7/keys/age1qqq/age1www.age", Some("age1www"))
        );
    }
}
