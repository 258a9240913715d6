//! Hands evidence from a daemon that ends in an orderly way to the one that follows at once.

use std::path::{Path, PathBuf};
use std::{fs, thread};

use cluster_host::clock::now_unix_ms;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;

/// Older evidence is discarded, because the host may have changed meanwhile.
const MAX_AGE_MS: u64 = 10_000;

type Encode = Box<dyn Fn() -> serde_json::Result<Vec<u8>> + Send>;

static KEPT: Mutex<Vec<(PathBuf, Encode)>> = Mutex::new(Vec::new());

/// Returns the value that the previous process left, and leaves that of `current` for the next.
pub fn exchange<T: Serialize + DeserializeOwned>(
    state_dir: &Path,
    name: &str,
    current: impl Fn() -> T + Send + 'static,
) -> Option<T> {
    let path = state_dir.join(format!("carried-{name}.json"));
    let encode: Encode = Box::new(move || serde_json::to_vec(&(now_unix_ms(), current())));
    KEPT.lock().push((path.clone(), encode));
    let (at, value): (u64, T) = serde_json::from_slice(&fs::read(&path).ok()?).ok()?;
    (now_unix_ms().checked_sub(at)? <= MAX_AGE_MS).then_some(value)
}

/// Writes every value. After a failure, the next process only starts without evidence.
pub(super) async fn save() {
    let (done, finished) = oneshot::channel::<()>();
    // A hung volume must not keep the runtime from ending.
    let _ = thread::Builder::new().spawn(move || {
        for (path, encode) in KEPT.lock().iter() {
            let _ = fs::write(path, encode().unwrap_or_default());
        }
        drop(done);
    });
    let _ = finished.await;
}
