//! Follows the log of a recovering server. Success always needs a matching line.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

use cluster_core::Lsn;
use cluster_core::features::settings::secrets::mask_message;
use tokio::time::Instant;

/// The number of error lines that a failure repeats.
const ERROR_LINES: usize = 5;

/// What the server has logged since it started.
#[derive(Default)]
pub struct Log {
    reader: Option<BufReader<File>>,
    partial: Vec<u8>,
    errors: Vec<String>,
    follows_error: bool,
    /// The start of the record after which recovery stopped.
    pub stopped_after: Option<Lsn>,
    /// The last segment fetched from the archive.
    pub segment: Option<String>,
    /// The file for which `restore_command` stopped recovery.
    pub unreadable: Option<String>,
    /// The last time at which recovery was known not to be consistent yet.
    inconsistent_at: Option<Instant>,
    is_consistent: bool,
    pub is_paused: bool,
    pub accepts_reads: bool,
    pub accepts_writes: bool,
}

impl Log {
    pub fn open(path: &Path) -> io::Result<Log> {
        Ok(Log {
            reader: Some(BufReader::new(File::open(path)?)),
            inconsistent_at: Some(Instant::now()),
            ..Log::default()
        })
    }

    /// Reads the new lines. They are in the encodings of their databases.
    pub fn update(&mut self) -> io::Result<()> {
        let now = Instant::now();
        while let Some(reader) = &mut self.reader
            && reader.read_until(b'\n', &mut self.partial)? > 0
            && self.partial.ends_with(b"\n")
        {
            let line = std::mem::take(&mut self.partial);
            self.parse_line(String::from_utf8_lossy(&line).trim_end());
        }
        if !self.is_consistent {
            self.inconsistent_at = Some(now);
        }
        Ok(())
    }

    fn parse_line(&mut self, line: &str) {
        let is_error = [
            "FATAL:",
            "PANIC:",
            "DETAIL:",
            "clusterd-backup:",
            "invalid value",
            "unrecognized configuration",
        ];
        // The detail of a statement's error can quote a row.
        let is_detail = std::mem::replace(&mut self.follows_error, line.contains("ERROR:"))
            && line.contains("DETAIL:");
        if !is_detail && is_error.iter().any(|marker| line.contains(marker)) {
            self.errors.push(mask_message(line));
            self.errors
                .drain(..self.errors.len().saturating_sub(ERROR_LINES));
        }
        if let Some((_, rest)) = line.split_once("FATAL:  could not restore file \"") {
            self.unreadable = rest.split('"').next().map(str::to_owned);
        }
        let Some((_, message)) = line.split_once("LOG:  ") else {
            return;
        };
        let mut parts = message.split('"');
        match (parts.next().unwrap_or_default(), parts.next()) {
            ("recovery stopping after WAL location (LSN) ", Some(lsn)) => {
                self.stopped_after = lsn.parse().ok()
            }
            ("restored log file ", name) => self.segment = name.map(str::to_owned),
            ("pausing at the end of recovery", _) => self.is_paused = true,
            ("database system is ready to accept connections", _) => self.accepts_writes = true,
            (text, _) => {
                self.is_consistent |= text.starts_with("consistent recovery state reached");
                self.accepts_reads |= text.starts_with("database system is ready to accept read")
            }
        }
    }

    /// A time just before recovery became consistent, if it did.
    pub fn consistent_since(&self) -> Option<Instant> {
        self.inconsistent_at.filter(|_| self.is_consistent)
    }

    /// The last errors.
    pub fn failure(&self) -> String {
        let errors = self.errors.join("; ");
        if errors.contains("pg_tblspc") || self.missing_tablespace().is_some() {
            return format!(
                "{errors}; a tablespace was created after the backup: for a new cluster, create its \
                 directory and repeat the command; otherwise take another backup, and restore from that"
            );
        }
        errors
    }

    /// The location of the tablespace that recovery failed to create.
    pub fn missing_tablespace(&self) -> Option<PathBuf> {
        let last = self.errors.iter().rfind(|line| line.contains("FATAL:"))?;
        let (before, rest) = last.split_once('"')?;
        let (path, after) = rest.rsplit_once('"')?;
        let path = Path::new(path);
        if before.ends_with("could not create directory ") && path.is_absolute() {
            return path.parent().map(Path::to_owned);
        }
        (before.ends_with(" directory ") && after == " does not exist").then(|| path.to_owned())
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_log_line_in_another_encoding_does_not_hide_the_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, b"LOG:  b\xFCro\nFATAL:  the cause\n").unwrap();
        let mut log = super::Log::open(file.path()).unwrap();
        log.update().unwrap();
        assert!(log.failure().contains("the cause"));
    }
}
