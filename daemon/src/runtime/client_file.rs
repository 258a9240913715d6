//! Keeps the members' addresses, the built-in CA and a viewer token in the state directory, so that
//! `clusterctl` on this host follows their changes, even while this daemon is stopped. Users who cannot read that
//! directory depend on the files that `init` and `join` have generated, which are updated too.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use cluster_core::{ClusterState, MemberName};
use cluster_host::atomic_file::{self, Options};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::watch;

use crate::raft::AppliedState;
use crate::sys::root_files;
use crate::sys::secret::ClusterSecret;

/// `clusterctl` reads the file by this name.
const FILE: &str = "client.json";
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Where `clusterctl` looks for its configuration.
const CONFIG_DIR: &str = "/etc/clusterd";
const CERTIFICATE_END: &str = "-----END CERTIFICATE-----";

/// The parts of [`FILE`] that the daemon reads back.
#[derive(Default, Deserialize)]
struct Published {
    endpoints: Vec<String>,
    ca: String,
}

impl Published {
    fn read(state_dir: &Path) -> Self {
        let bytes = fs::read(state_dir.join(FILE)).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }
}

/// A `clusterctl.toml` that follows a member.
#[derive(Deserialize)]
struct Generated {
    state_dir: PathBuf,
    endpoints: toml::Spanned<Vec<String>>,
}

/// Runs until the cluster state is no longer published.
pub(super) async fn run(
    me: MemberName,
    state_dir: PathBuf,
    secret: ClusterSecret,
    mut state: watch::Receiver<Arc<AppliedState>>,
    mut is_current: watch::Receiver<bool>,
) {
    let (mut written, mut has_warned) = (String::new(), false);
    // A state that is still being replayed could name a CA that has been replaced.
    while is_current.wait_for(|is_set| *is_set).await.is_ok() {
        let text = content(&me, &secret, &state.borrow_and_update().state);
        if text != written {
            let (directory, json) = (state_dir.clone(), text.clone());
            let write = move || {
                if let Err(error) = update_generated(Path::new(CONFIG_DIR), &directory, &json) {
                    tracing::warn!(%error, "could not update ca.crt and clusterctl.toml in {CONFIG_DIR}");
                }
                let private = Options {
                    mode: 0o600,
                    ..Options::default()
                };
                atomic_file::replace(&directory.join(FILE), json.as_bytes(), private)
            };
            let result = tokio::task::spawn_blocking(write).await;
            if let Err(error) = result.unwrap_or_else(|error| Err(error.into())) {
                if !has_warned {
                    tracing::warn!(%error, file = FILE, "could not update the file for clusterctl");
                }
                has_warned = true;
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
            (written, has_warned) = (text, false);
        }
        if state.changed().await.is_err() {
            return;
        }
    }
}

/// The members' addresses as last written. Empty before the first start.
pub fn endpoints(state_dir: &Path) -> Vec<String> {
    Published::read(state_dir).endpoints
}

/// Updates `ca.crt` and the endpoints in `clusterctl.toml`, if that names this `state_dir`. `json`
/// is about to replace [`FILE`].
fn update_generated(directory: &Path, state_dir: &Path, json: &str) -> io::Result<()> {
    let (path, ca_path) = (directory.join("clusterctl.toml"), directory.join("ca.crt"));
    let mut text = fs::read_to_string(&path).unwrap_or_default();
    let generated = toml::from_str::<Generated>(&text).ok();
    let Some(generated) = generated.filter(|it| it.state_dir == state_dir) else {
        return Ok(());
    };
    let next: Published = serde_json::from_str(json)?;
    if !next.endpoints.is_empty() && *generated.endpoints.get_ref() != next.endpoints {
        text.replace_range(
            generated.endpoints.span(),
            &toml::Value::from(next.endpoints).to_string(),
        );
        root_files::rewrite(&path, &text)?;
    }
    let old = cluster_host::files::if_exists(fs::read_to_string(&ca_path))?;
    let Some(old) = old.filter(|_| !next.ca.is_empty()) else {
        return Ok(());
    };
    // The operator may have added other CAs, such as that of a paired site.
    let own = Published::read(state_dir).ca + &next.ca;
    let certificates = old.split_inclusive(CERTIFICATE_END).map(str::trim);
    let mut bundle = next.ca;
    bundle.extend(
        certificates
            .filter(|it| !own.contains(*it))
            .flat_map(|it| [it, "\n"]),
    );
    if bundle != old {
        root_files::rewrite(&ca_path, &bundle)?;
    }
    Ok(())
}

/// This member comes first, because it is the nearest.
fn content(me: &MemberName, secret: &ClusterSecret, state: &ClusterState) -> String {
    let mut members: Vec<_> = state.members.iter().collect();
    members.sort_by_key(|(name, _)| *name != me);
    let endpoints: Vec<&str> = members
        .iter()
        .map(|(_, member)| member.addresses.peer.as_str())
        .collect();
    let members: Vec<_> = members
        .iter()
        .map(|(name, it)| json!({ "name": name, "peer": it.addresses.peer, "kind": it.kind }))
        .collect();
    let (ca, tokens) = (state.security.tls.bundle(), secret.host_tokens());
    json!({ "endpoints": endpoints, "members": members, "ca": ca, "token": tokens.first() })
        .to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_files_follow_the_cluster_and_keep_what_the_operator_added() {
        let directory = tempfile::tempdir().unwrap();
        let here = directory.path();
        let [old, new, other] =
            ["old", "new", "other"].map(|it| format!("{it}\n{CERTIFICATE_END}\n"));
        let published = |ca: &str| json!({ "endpoints": ["a:1", "b:1"], "ca": ca }).to_string();
        let client = |list: &str| format!("# kept\nendpoints = {list}\nstate_dir = {here:?}\n");
        fs::write(here.join(FILE), published(&old)).unwrap();
        fs::write(here.join("ca.crt"), old + &other).unwrap();
        fs::write(here.join("clusterctl.toml"), client("[\n'a:1',\n]")).unwrap();
        let read = |name: &str| fs::read_to_string(here.join(name)).unwrap();

        update_generated(here, &here.join("another"), &published(&new)).unwrap();
        assert!(read("ca.crt").starts_with("old"));
        update_generated(here, here, &published(&new)).unwrap();
        assert_eq!(read("ca.crt"), new + &other);
        assert_eq!(read("clusterctl.toml"), client(r#"["a:1", "b:1"]"#));
    }
}
