//! Clock faults for a daemon: jumps, drift, or a stopped clock, as in a paused virtual machine. The
//! guard and PostgreSQL keep the real time.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::time::{ClockId, clock_gettime};

use crate::cluster::member::Member;

/// The deviation of a daemon's clock from the real time.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClockSkew {
    /// Offset of the wall clock, in seconds.
    pub wall: i64,
    /// Offset of the monotonic clocks.
    pub ahead: Duration,
    /// Drift of the monotonic clocks, in parts per million; −1 000 000 stops them.
    pub faster: i64,
}

impl Member {
    /// Preloads the clock library from the daemon's next start, initially without skew.
    pub(crate) fn install_fake_clock(&mut self, library: &Path) -> Result<()> {
        self.write_clock(ClockSkew::default())?;
        self.wrapper = vec![
            "env".to_owned(),
            format!("LD_PRELOAD={}", library.display()),
            format!("WRONG_CLOCK={}", self.clock().display()),
        ];
        Ok(())
    }

    /// Skews the daemon's clock immediately. Requires [`crate::ClusterBuilder::fake_clocks`].
    pub fn set_clock(&self, skew: ClockSkew) -> Result<()> {
        anyhow::ensure!(self.has_clock(), "{} has no fake clock", self.name);
        self.write_clock(skew)
    }

    /// Whether the daemon's clock is currently skewed.
    pub fn has_skewed_clock(&self) -> bool {
        fs::read(self.clock()).is_ok_and(|bytes| bytes.iter().any(|byte| *byte != 0))
    }

    fn has_clock(&self) -> bool {
        self.clock().exists()
    }

    fn clock(&self) -> std::path::PathBuf {
        self.folder.join("clock")
    }

    /// Writes the four integers that `wrong_clock.c` reads. Uses a single write, because the daemon
    /// reads concurrently.
    fn write_clock(&self, skew: ClockSkew) -> Result<()> {
        let nanoseconds = |time: Duration| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
        let now = Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default();
        let since = if skew.faster == 0 {
            0
        } else {
            nanoseconds(now)
        };
        let numbers = [
            skew.wall.saturating_mul(1_000_000_000),
            nanoseconds(skew.ahead),
            since,
            skew.faster,
        ];
        let bytes: Vec<u8> = numbers
            .iter()
            .flat_map(|number| number.to_ne_bytes())
            .collect();
        let mut options = fs::File::options();
        let file = options.create(true).truncate(false).write(true);
        let file = file.open(self.clock()).context("open the clock file")?;
        file.write_all_at(&bytes, 0).context("write the clock file")
    }
}
