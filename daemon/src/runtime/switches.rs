//! Puts the cluster's security settings in force. A copy in the state directory covers the time in
//! which the listeners are open but the Raft log has not been replayed.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use cluster_core::features::settings::switches::Switches;
use cluster_host::atomic_file::{self, Options};
use cluster_host::files::if_exists;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::raft::AppliedState;
use crate::sys::tasks::blocking;
use crate::sys::tls::Tls;

const FILE: &str = "security.json";
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Default, Serialize, Deserialize)]
struct Saved {
    /// A revision of the settings that has these switches.
    revision: u64,
    switches: Switches,
}

fn read(state_dir: &Path) -> Saved {
    let attempt = || -> io::Result<Saved> {
        match if_exists(fs::read(state_dir.join(FILE)))? {
            Some(json) => Ok(serde_json::from_slice(&json)?),
            None => Ok(Saved::default()),
        }
    };
    attempt().unwrap_or_else(|error| {
        tracing::warn!(%error, file = FILE, "could not read the security settings; requiring credentials until they are known");
        let switches = Switches {
            allow_join: Some(false),
            require_viewer: Some(true),
            ..Switches::default()
        };
        Saved { revision: 0, switches }
    })
}

fn write(state_dir: &Path, saved: &Saved) -> io::Result<()> {
    let options = Options {
        is_durable: true,
        ..Options::private()
    };
    atomic_file::replace(&state_dir.join(FILE), &serde_json::to_vec(saved)?, options)
}

/// The switches that were last in force.
pub(super) fn saved(state_dir: &Path) -> Switches {
    read(state_dir).switches
}

/// Follows the settings until the cluster state is no longer published.
pub(super) async fn follow(
    tls: Tls,
    state_dir: PathBuf,
    mut state: watch::Receiver<Arc<AppliedState>>,
    mut is_current: watch::Receiver<bool>,
) {
    let directory = state_dir.clone();
    let mut known = blocking(move || read(&directory)).await;
    let mut is_stored = true;
    loop {
        let has_caught_up = *is_current.borrow_and_update();
        let applied = Arc::clone(&state.borrow_and_update().state);
        let (revision, switches) = (applied.settings_revision(), &applied.settings.security);
        // A log that is being replayed passes through outdated settings.
        let is_new = (has_caught_up || revision > known.revision) && *switches != known.switches;
        if is_new {
            known = Saved {
                revision,
                switches: switches.clone(),
            };
            tls.set_switches(switches.clone());
        }
        if is_new || !is_stored {
            let (directory, copy) = (state_dir.clone(), known.clone());
            let written = blocking(move || write(&directory, &copy)).await;
            if is_new && let Err(error) = &written {
                tracing::warn!(%error, file = FILE, "could not store the security settings; will retry");
            }
            is_stored = written.is_ok();
        }
        tokio::select! {
            changed = state.changed() => if changed.is_err() { return },
            Ok(()) = is_current.changed() => {}
            () = tokio::time::sleep(RETRY_DELAY), if !is_stored => {}
        }
    }
}
