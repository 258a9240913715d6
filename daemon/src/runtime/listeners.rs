//! Opens the gRPC and HTTP listeners, and connects them to the components that answer requests.

use std::sync::Arc;

use tokio::task::JoinHandle;

use super::components::Components;
use super::container::Departure;
use super::from_config::{self, backup_recipients};
use super::quorum_recovery;
use crate::api::server::{self, Listeners};
use crate::api::{access, options, raft};
use crate::features::failover::forecast::DecisionForecast;
use crate::features::membership::local::LocalOperations;
use crate::features::quorum_recovery::grpc;
use crate::features::quorum_recovery::ops::Recoverer;
use crate::features::security::audit::{self, AuditLog};
use crate::features::snapshots;
use crate::peer::client::Peers;
use crate::raft::Inbox;
use crate::sys::secret::AdminToken;
use crate::sys::tasks::auxiliary;

/// The running servers, and what they share with the rest of the daemon.
pub(super) struct Apis {
    pub(super) serving: JoinHandle<Result<(), server::Error>>,
    pub(super) recoverer: Arc<Recoverer>,
    pub(super) audit_log: AuditLog,
    pub(super) departure: Departure,
}

/// Starts the audit log and begins to serve requests.
pub(super) async fn start(parts: &Components<'_>, inbox: &Inbox) -> anyhow::Result<Apis> {
    let (config, options) = (&parts.config, options(parts));
    crate::features::security::certificates::load_saved(&config.state_dir, &parts.tls);
    crate::features::security::certificates::checks::log_defects(config, &parts.tls);
    let mut listeners = Listeners::open(&options).await?;
    listeners.open_local(&config.state_dir);
    let recoverer = quorum_recovery::recoverer(
        config,
        parts.status.subscribe(),
        &parts.durable,
        &parts.reexec,
        Peers::new(
            config.name.clone(),
            parts.secret.clone(),
            Some(parts.tls.client()),
        ),
        parts.server.as_ref().map(|server| server.0.clone()),
        parts.io_runtime,
    );
    let audit_log = AuditLog::new(&config.state_dir);
    let proposer = Arc::new(parts.deferred.clone());
    audit::start(
        &audit_log,
        parts.status.subscribe(),
        proposer,
        parts.io_runtime,
    );
    if let Some(backups) = &parts.backups {
        let copying = auxiliary(
            "audit copy",
            (audit_log.clone(), backups.clone()),
            |(log, backups)| audit::copy_to_repository(log, backups),
        );
        backups.runtime.spawn(copying);
    }
    let dependencies = dependencies(parts, inbox, &recoverer, &audit_log);
    let departure = Departure {
        local: Arc::clone(&dependencies.local),
        status: parts.status.subscribe(),
        leaving: parts.leaving.clone(),
    };
    let serving = tokio::spawn(listeners.serve(options, dependencies, parts.shutdown.clone()));
    Ok(Apis {
        departure,
        serving,
        recoverer,
        audit_log,
    })
}

fn options(parts: &Components) -> options::Options {
    let (config, security) = (&parts.config, &parts.config.security);
    options::Options {
        http: config.listen.http.to_string(),
        grpc: config.listen.grpc.to_string(),
        headers: config.http_headers.clone(),
        tls: parts.tls.clone(),
        token: config.shared.admin_token(),
        access: access::Policy {
            alternate_token: security
                .alternate_admin_token
                .as_ref()
                .map(|token| AdminToken::new(token.expose())),
            require_viewer: security.require_viewer,
            write_allowlist: security.write_allowlist.clone(),
            enrollment: crate::features::membership::ops::enrollment::Enrollment::from_config(
                config,
            ),
        },
        secret: parts.secret.clone(),
    }
}

fn dependencies(
    parts: &Components,
    inbox: &Inbox,
    recoverer: &Arc<Recoverer>,
    audit_log: &AuditLog,
) -> server::Dependencies {
    let config = &parts.config;
    let recovery_service = grpc::RecoveryService {
        recoverer: Arc::clone(recoverer),
        secret: parts.secret.clone(),
    };
    server::Dependencies {
        local_status: parts.status.subscribe(),
        lease: Arc::new(parts.prepared.lease.clone()),
        propose: Arc::new(parts.deferred.clone()),
        peer: Arc::new(parts.deferred.clone()),
        validator: Arc::new(parts.deferred.clone()),
        local: Arc::new(LocalOperations {
            me: config.name.clone(),
            status: parts.status.subscribe(),
            propose: Arc::new(parts.deferred.clone()),
            postgres: parts.server.as_ref().map(|server| server.0.clone()),
            io_runtime: parts.io_runtime.clone(),
            leaving: parts.leaving.clone(),
            callbacks: parts.callbacks.clone(),
            coordinator: parts.coordinator.clone(),
            telemetry: parts.telemetry.clone(),
            config: config.masked(),
            reexec: parts.reexec.clone(),
            advisor: crate::features::security::ops::advisories::Advisor::new(
                config,
                parts.tls.clone(),
            ),
        }),
        replication_roles: config.postgres.as_ref().map(|postgres| {
            crate::features::sites::pairing::ReplicationRoles {
                replication: postgres.replication.name.clone(),
                rewind: postgres.rewind.name.clone(),
            }
        }),
        forecast: Arc::new(DecisionForecast),
        backups: parts.backups.clone(),
        restores: parts.planner.clone(),
        repository_setup: parts.server.as_ref().map(|(postgres, _, _)| {
            Arc::new(crate::features::backups::setup::RepositorySetup {
                sources: (*config.backup_sources).clone(),
                postgres: postgres.clone(),
                status: parts.status.subscribe(),
                io_runtime: parts.io_runtime.clone(),
            })
        }),
        recoverer: Some(Arc::clone(recoverer)),
        upstream_archive: quorum_recovery::upstream_archive(config),
        upstream: from_config::followed_programs(config),
        snapshots: crate::features::snapshots::ops::SnapshotStore {
            directory: snapshots::tasks::directory(&config.state_dir),
            recipients: backup_recipients(config),
        },
        coordinator: parts.coordinator.clone(),
        audit: audit_log.clone(),
        extend: {
            let inbox = inbox.clone();
            let secrets = crate::features::security::ops::secrets::SecretOperations {
                secrets: config.shared.clone(),
                has_alternate_token: config.security.alternate_admin_token.is_some(),
                webhooks: config.webhooks.clone(),
                postgres: parts.server.as_ref().map(|server| server.0.clone()),
                status: parts.status.subscribe(),
                io_runtime: parts.io_runtime.clone(),
            };
            Box::new(move |routes| {
                routes.add_service(raft::service(inbox));
                recovery_service.add_to(routes);
                routes.add_service(cluster_proto::v1::secrets_server::SecretsServer::new(
                    secrets,
                ));
            })
        },
    }
}
