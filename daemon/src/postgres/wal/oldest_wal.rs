//! The oldest WAL that this server retains. A standby that needs earlier WAL cannot stream from it.

use std::fs;
use std::time::Duration;

use cluster_core::model::Lsn;
use tokio::time::Instant;

use crate::postgres::status::Observer;
use crate::postgres::{Error, Postgres};

/// How often `pg_wal` is listed. WAL is removed at checkpoints, which are less frequent.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

impl Postgres {
    /// The start of the oldest segment in `pg_wal`, cached for [`REFRESH_INTERVAL`].
    pub(in crate::postgres) async fn oldest_wal(
        &self,
        observer: &mut Observer,
    ) -> Result<Option<Lsn>, Error> {
        if let Some((oldest, checked_at)) = observer.oldest_wal
            && checked_at.elapsed() < REFRESH_INTERVAL
        {
            return Ok(Some(oldest));
        }
        let segment_bytes = match observer.segment_bytes {
            Some(bytes) => bytes,
            None => self.control_data().await?.wal_segment_bytes,
        };
        observer.segment_bytes = Some(segment_bytes);
        let oldest = self
            .on_disk(move |postgres| {
                let names = fs::read_dir(postgres.data_path("pg_wal"))
                    .into_iter()
                    .flatten();
                let names = names
                    .flatten()
                    .filter_map(|entry| entry.file_name().into_string().ok());
                names
                    .filter_map(|name| segment_start(&name, segment_bytes))
                    .min()
            })
            .await?;
        observer.oldest_wal = oldest.map(|oldest| (oldest, Instant::now()));
        Ok(oldest)
    }
}

/// The start LSN of a segment. `None` if `name` is not a segment file name.
fn segment_start(name: &str, segment_bytes: u64) -> Option<Lsn> {
    if name.len() != 24 || !name.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    let high = u64::from_str_radix(&name[8..16], 16).ok()?;
    let low = u64::from_str_radix(&name[16..], 16).ok()?;
    Some(Lsn((high << 32) + low.checked_mul(segment_bytes)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_start_lsn_is_parsed_from_its_name() {
        let mib = 1024 * 1024;
        let begin = |name| segment_start(name, 16 * mib);
        assert_eq!(begin("000000030000000000000002"), Some(Lsn(32 * mib)));
        assert_eq!(
            begin("0000000300000001000000FF"),
            Some(Lsn((1 << 32) + 255 * 16 * mib))
        );
        assert_eq!(begin("00000003.history"), None);
        assert_eq!(begin("000000030000000000000002.partial"), None);
        assert_eq!(begin("archive_status_of_24_byte"), None);
    }
}
