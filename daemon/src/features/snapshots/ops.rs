//! Creates cluster snapshots and reads their files; shared by HTTP and gRPC.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use axum::body::Bytes;
use cluster_backup::Recipient;
use cluster_core::base::lease::BootTime;
use cluster_core::features::snapshots::commands::SnapshotSpec;
use cluster_core::features::snapshots::leader::choose_member;
use cluster_core::legacy::stored_text::CANCELLED_BY;
use cluster_core::{Command, MemberName, Snapshot, SnapshotId};
use futures_util::Stream;
use tokio::io::AsyncReadExt;

use crate::api::error::OpError;
use crate::api::handle::ClusterHandle;
use crate::peer::messages::ProposeError;
use crate::reconcile::local_status::LocalStatus;

/// Read size in bytes. A download holds about two chunks in memory.
const CHUNK_BYTES: usize = 256 * 1024;

/// The location of this member's snapshot files, and its default encryption keys.
#[derive(Clone, Debug)]
pub struct SnapshotStore {
    /// The directory that holds the files.
    pub directory: PathBuf,
    /// The public keys used when a request specifies none.
    pub recipients: Vec<String>,
}

/// A request to create a snapshot.
#[derive(Clone, Debug, Default)]
pub struct CreateSnapshot {
    /// The member whose PostgreSQL is copied.
    pub member: Option<String>,
    /// The public keys to encrypt for.
    pub recipients: Vec<String>,
    /// Whether to skip encryption.
    pub plain: bool,
    /// Who requested the snapshot, and why.
    pub by: String,
}

/// Selects the member that takes the snapshot and records the snapshot in the cluster state.
///
/// # Errors
/// See [`OpError`].
pub async fn begin(
    cluster: &ClusterHandle,
    store: &SnapshotStore,
    now: BootTime,
    request: CreateSnapshot,
) -> Result<(SnapshotId, Snapshot), OpError> {
    let recipients = recipients(cluster, store, &request).map_err(OpError::Invalid)?;
    let wanted: Option<MemberName> = match request.member.as_deref() {
        None | Some("") => None,
        Some(name) => Some(name.parse().map_err(
            |error: cluster_core::base::ids::InvalidName| {
                OpError::Invalid(vec![format!("member: {error}")])
            },
        )?),
    };
    let local_status = cluster.local_status();
    let backup_member = local_status.with_view(now, |view| choose_member(view, wanted.as_ref()));
    let backup_member = backup_member.map_err(OpError::Refused)?;
    let id = SnapshotId::from_random(rand::random());
    let command = Command::BeginSnapshot {
        id: id.clone(),
        spec: SnapshotSpec {
            backup_member,
            recipients,
            by: request.by,
        },
    };
    cluster.propose(command).await.map_err(OpError::Propose)?;
    // The leader has applied the command; wait until this member has too.
    let mut local_status = cluster.subscribe();
    let applied =
        local_status.wait_for(|local_status| local_status.state.snapshots.contains_key(&id));
    let applied = tokio::time::timeout(crate::api::handle::PROPOSE_TIMEOUT, applied).await;
    let local_status = match applied {
        Ok(Ok(local_status)) => Arc::clone(&local_status),
        Ok(Err(_)) | Err(_) => return Err(OpError::Propose(ProposeError::Unknown)),
    };
    match local_status.state.snapshots.get(&id) {
        Some(snapshot) => Ok((id, snapshot.clone())),
        None => Err(OpError::Propose(ProposeError::Unknown)),
    }
}

/// Ends an open snapshot as failed. Its member then discards the copy.
pub(crate) async fn cancel(
    cluster: &ClusterHandle,
    id: SnapshotId,
    by: &str,
) -> Result<(), OpError> {
    let why = format!("{CANCELLED_BY}{by}");
    cluster
        .change(Command::FailSnapshot { id, why }, false)
        .await
}

fn recipients(
    cluster: &ClusterHandle,
    store: &SnapshotStore,
    request: &CreateSnapshot,
) -> Result<Vec<String>, Vec<String>> {
    if request.plain {
        return if request.recipients.is_empty() {
            Ok(Vec::new())
        } else {
            Err(vec![
                "recipients and plain are mutually exclusive".to_owned(),
            ])
        };
    }
    // A witness knows only the setting.
    let shared = cluster
        .local_status()
        .state
        .settings
        .recovery
        .backup_recipients
        .clone();
    let chosen = match request.recipients.as_slice() {
        [] if !shared.is_empty() => shared,
        [] => store.recipients.clone(),
        named => named.to_vec(),
    };
    if chosen.is_empty() {
        return Err(vec![
            "a snapshot contains the whole database: give a public key to encrypt it with \
             (--recipient age1…, or the setting backup_recipients), or pass --plain"
                .to_owned(),
        ]);
    }
    let problems: Vec<String> = chosen
        .iter()
        .filter_map(|text| text.parse::<Recipient>().err())
        .map(|error| error.to_string())
        .collect();
    if problems.is_empty() {
        Ok(chosen)
    } else {
        Err(problems)
    }
}

/// Why this member cannot serve a snapshot file.
#[derive(Debug, PartialEq, Eq)]
pub enum FileUnavailable {
    /// The file does not exist or is incomplete; holds the reason.
    Missing(String),
    /// Another member has the file; holds its name and HTTP address.
    Elsewhere(MemberName, String),
}

/// Returns the size of the snapshot file if this member stores it.
///
/// # Errors
/// See [`FileUnavailable`].
pub fn local_file_size(
    local_status: &LocalStatus,
    id: &SnapshotId,
) -> Result<u64, FileUnavailable> {
    let Some(snapshot) = local_status.state.snapshots.get(id) else {
        return Err(FileUnavailable::Missing(format!(
            "snapshot {id} does not exist"
        )));
    };
    let Some(file) = snapshot.file() else {
        let (status, reason) = snapshot.status();
        let reason = reason
            .map(|reason| format!(": {reason}"))
            .unwrap_or_default();
        let text = format!("snapshot {id} is {}{reason}", status.as_str());
        return Err(FileUnavailable::Missing(text));
    };
    if snapshot.backup_member == local_status.me {
        return Ok(file.bytes);
    }
    let member = local_status.state.members.get(&snapshot.backup_member);
    let address = member
        .map(|member| member.addresses.http.clone())
        .unwrap_or_default();
    Err(FileUnavailable::Elsewhere(
        snapshot.backup_member.clone(),
        address,
    ))
}

/// Streams a snapshot file in chunks, reading the next only when the previous one has been
/// consumed.
///
/// # Errors
/// The file could not be opened, or its size differs from the catalog.
pub async fn read(
    store: &SnapshotStore,
    id: &SnapshotId,
    bytes: u64,
) -> io::Result<impl Stream<Item = io::Result<Bytes>> + Send + 'static> {
    let file = tokio::fs::File::open(store.directory.join(format!("{id}.tar"))).await?;
    let actual = file.metadata().await?.len();
    if actual != bytes {
        let reason = format!("the file has {actual} bytes, expected {bytes}");
        return Err(io::Error::other(reason));
    }
    Ok(futures_util::stream::try_unfold(
        file,
        |mut file| async move {
            let mut buffer = vec![0; CHUNK_BYTES];
            let read = file.read(&mut buffer).await?;
            buffer.truncate(read);
            Ok((read > 0).then(|| (Bytes::from(buffer), file)))
        },
    ))
}
