//! One attempt at a backup of a running server: all of its work on files and the repository.

pub mod messages;
mod own_wal;
mod parent;
pub mod policy;

use std::io;
use std::time::Duration;

use cluster_host::clock::now_signed_ms;
use rustix::io::Errno;
use tokio::sync::mpsc::UnboundedReceiver;

use crate::blocks::{Capture, Destination, Ended, Scan, Source, Stamps};
use crate::format::lineage::SegmentSize;
use crate::format::manifest::OWN_WAL;
use crate::local::layout;
use crate::progress::Meter;
use crate::retention::ABORTED_AFTER_MS;
use crate::storage::chunks::FileWriter;
use crate::storage::damage;
use crate::storage::renewal::Hold;
use crate::storage::tasks::blocking;
use crate::wal::database_copies::DatabaseCopies;
use crate::{Error, Manifest, Options, Repository};
use messages::{Cause, Failure, Request, ServerEvent, Stored, WalPosition, WorkerEvent};
use own_wal::OwnWal;
pub use parent::interrupted_at;

/// A shorter backup takes no lease on itself, which put-only credentials could not release.
const LEASE_AFTER: Duration = Duration::from_secs(10);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// How long an outage of the store may last.
const RETRY_FOR: Duration = Duration::from_secs(300);

/// The connection to the process that holds backup mode.
pub struct Server {
    /// Its messages.
    pub events: UnboundedReceiver<ServerEvent>,
    /// Sends it a message.
    pub send: fn(WorkerEvent),
}

/// Takes the backup. After a failure, threads may still be running, so the process should exit.
pub async fn run(request: &Request, server: Server) -> Result<Stored, Failure> {
    let credentials = || std::fs::read(request.writer.credentials.as_ref()?).ok();
    let before = credentials();
    let mut result = Box::pin(attempt(request, server)).await;
    if let Err(failure) = &mut result
        && failure.cause == Cause::Interrupted
        && credentials() != before
    {
        failure.cause = Cause::CredentialsRenewed;
    }
    result
}

async fn attempt(request: &Request, server: Server) -> Result<Stored, Failure> {
    let failed = |error| classify(&error, Cause::Other);
    let to = destination(request).map_err(failed)?;
    let source = Source {
        data: request.data.clone(),
        major: request.major,
    };
    let listed = source.clone();
    let stamps = blocking(move || listed.stamps(now_signed_ms()));
    let (stamps, capture) =
        tokio::try_join!(stamps, Box::pin(parent::open(&to, request))).map_err(failed)?;
    let unfinished = capture.manifest().clone();
    let is_resumed = unfinished.id != request.id;
    (server.send)(WorkerEvent::Ready {
        id: unfinished.id.clone(),
        kind: unfinished.kind(),
        is_resumed,
    });
    let (running, of_parent) = (
        Hold::of_running(&to.writer, &unfinished),
        Hold::of_parent(&to.writer, &unfinished, ABORTED_AFTER_MS),
    );
    let mut is_leased = is_resumed;
    let leasing = async {
        if !is_resumed {
            tokio::time::sleep(LEASE_AFTER).await;
        }
        is_leased = true;
        running.renew().await
    };
    let stored = tokio::select! {
            stored = Box::pin(store(capture, source, stamps, request, server)) => stored,
            never = of_parent.renew() => match never {},
            never = leasing => match never {},
    };
    if is_leased {
        running.release().await;
    }
    let stored = match stored {
        Ok(stored) => stored,
        Err(error) if error.is_full() => {
            // Pruning will remove what was stored.
            let _ = to.prune_cache(unfinished.builds_on());
            of_parent.release().await;
            return Err(Cause::Other.of(&error));
        }
        Err(error) if is_resumed => return Err(classify(&error, Cause::NotResumable)),
        Err(error) if unfinished.builds_on().is_empty() => return Err(failed(error)),
        Err(error) => {
            damage::note(&to.writer, &error).await;
            return Err(classify(&error, Cause::BadParent));
        }
    };
    let (present, ()) = tokio::join!(
        parent::require_present(&to.reader, &stored),
        of_parent.release()
    );
    present.map_err(|error| classify(&error, Cause::BadParent))?;
    let mut chain = stored.builds_on().to_vec();
    chain.push(stored.id.clone());
    // The backup is complete, and the next one tries again.
    let _ = to.prune_cache(&chain);
    Ok(stored.into())
}

fn destination(request: &Request) -> Result<Destination, Error> {
    let open = |options: &Options| {
        let options = Options {
            retry_for: RETRY_FOR,
            jobs: request.writer.jobs,
            max_rate: request.writer.max_rate,
            rate_file: request.writer.rate_file.clone(),
            ..options.clone()
        };
        Repository::open_with(&request.repository, options)
    };
    let writer = open(&request.writer)?.expecting(request.repository_id.clone());
    // Unusable read credentials or keys must not stop backups.
    let reader = open(&request.reader).unwrap_or_else(|_| writer.clone());
    Ok(Destination {
        writer,
        reader,
        cache: request.cache.clone(),
    })
}

/// `otherwise` applies to errors that may come from what the backup builds on.
fn classify(error: &Error, otherwise: Cause) -> Failure {
    let cause = match error {
        Error::InvalidPage { .. } => Cause::UnreadableData,
        Error::File { source, .. } if Errno::from_io_error(source) == Some(Errno::IO) => {
            Cause::UnreadableData
        }
        Error::TablespacesChanged | Error::DatabaseCopied(_) | Error::WalLost(_) => {
            Cause::ServerChanged
        }
        Error::Store { .. } | Error::WrongRepository(_) if !error.is_missing() => {
            Cause::Interrupted
        }
        Error::File { .. } | Error::Aborted(_) => Cause::Other,
        _ => otherwise,
    };
    cause.of(error)
}

async fn store(
    capture: Capture,
    source: Source,
    stamps: Stamps,
    request: &Request,
    mut server: Server,
) -> Result<Manifest, Error> {
    let Some(ServerEvent::Started(started)) = server.events.recv().await else {
        return Err(Error::Aborted("backup mode"));
    };
    let tablespaces = || {
        layout::tablespaces(&request.data).map_err(Error::file("read the layout of", &request.data))
    };
    let at_start = tablespaces()?;
    let size = SegmentSize::new(started.wal_segment_bytes)
        .ok_or_else(|| Error::Refused("wal_segment_size is invalid".to_owned()))?;
    let (send, dir) = (server.send, source.data.join("pg_wal"));
    let wal = OwnWal::new(capture.file(OWN_WAL)?, dir.clone(), size, started.start);
    let copying = blocking(move || {
        copy_wal(wal, DatabaseCopies::new(started.start), server).map_err(|error| {
            error
                .downcast()
                .unwrap_or_else(Error::file("copy WAL from", &dir))
        })
    });
    let scan = Scan {
        source,
        stamps,
        start: started.start,
        has_checksums: started.has_checksums,
        block_size: started.block_size as usize,
        segment_blocks: started.segment_blocks,
        records_invalid_pages: !request.findings.is_empty(),
    };
    let meter = Meter::default();
    let scanning = async {
        let scanned = Box::pin(capture.scan(scan, &meter)).await?;
        send(WorkerEvent::Scanned);
        Ok::<_, Error>(scanned)
    };
    let storing = async {
        let (ended, scanned) = tokio::try_join!(copying, scanning)?;
        // Replay would create a new tablespace at its original path, which is in use on this host.
        if tablespaces()? != at_start {
            return Err(Error::TablespacesChanged);
        }
        Box::pin(scanned.finish(ended)).await
    };
    let show = |progress| send(WorkerEvent::Progress(progress));
    meter.report(PROGRESS_INTERVAL, show, storing).await
}

/// Follows the server's WAL until backup mode ends.
fn copy_wal(
    mut wal: OwnWal<FileWriter>,
    mut copies: DatabaseCopies,
    mut server: Server,
) -> io::Result<Ended> {
    let stopped = loop {
        match server.events.blocking_recv() {
            Some(ServerEvent::Wal(position)) => {
                while let Some(end) = wal.copy_finished(position)? {
                    wal.check(
                        &mut copies,
                        WalPosition {
                            lsn: end,
                            ..position
                        },
                    )?;
                    (server.send)(WorkerEvent::WalCopied(end.min(copies.position())));
                }
            }
            Some(ServerEvent::Stopped(stopped)) => break stopped,
            Some(ServerEvent::Started(_)) | None => return Err(io::ErrorKind::BrokenPipe.into()),
        }
    };
    // Rounded up, so that the completion time is never too early.
    let ended_unix_ms = now_signed_ms() + 1;
    let lsn = stopped.wal.lsn.max(stopped.end);
    wal.check(&mut copies, WalPosition { lsn, ..stopped.wal })?;
    if copies.position() < stopped.end {
        let cause = format!("the record at {} is missing or invalid", copies.position());
        return Err(io::Error::other(Error::WalLost(cause)));
    }
    let (file, wal_ranges) = wal.finish(stopped.end, stopped.wal)?;
    Ok(Ended {
        label: stopped.label,
        tablespace_map: stopped.tablespace_map,
        wal_ranges,
        wal: file.finish().map_err(io::Error::other)?,
        databases: stopped.databases,
        ended_unix_ms,
    })
}
