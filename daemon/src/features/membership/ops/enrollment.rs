//! Gives a new host the secrets and the configuration that all members share.

use std::time::Duration;

use cluster_core::base::address::Address;
use cluster_core::features::settings::switches::Switches;
use cluster_host::shared_secrets::Kind;
use cluster_postgres::{PostgresOptions, Role};
use cluster_proto::v1;
use tokio::net::TcpStream;

use crate::api::error::OpError;
use crate::api::handle::ClusterHandle;
use crate::config::inherited::BackupSources;
use crate::config::shared::SharedSecrets;
use crate::config::{Config, Secret};

/// Timeout for connecting back to the new host.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The part of this member's configuration that a new host receives.
#[derive(Clone, Debug)]
pub struct Enrollment {
    /// The secret with which members authenticate each other.
    pub cluster_secret: Secret,
    /// The admin token.
    pub admin_token: Secret,
    /// An alternate cluster secret or admin token is configured.
    pub is_rotating: bool,
    /// `security.allow_join`, which the setting overrides.
    pub allow_join: bool,
    /// `security.require_viewer`.
    pub require_viewer: bool,
    /// `security.write_allowlist`.
    pub write_allowlist: Vec<String>,
    /// `None` on a witness.
    pub postgres: Option<PostgresOptions>,
    /// Has the keys of the object stores.
    pub backup: Option<Box<BackupSources>>,
    /// Has the rotated secrets, and those of the webhooks.
    pub shared: SharedSecrets,
}

impl Enrollment {
    /// Returns `None` without an admin token.
    pub fn from_config(config: &Config) -> Option<Enrollment> {
        let security = &config.security;

        let networks = security.write_allowlist.iter();
        Some(Enrollment {
            cluster_secret: security.cluster_secret.clone(),
            admin_token: security.admin_token.clone()?,
            is_rotating: security.alternate_cluster_secret.is_some()
                || security.alternate_admin_token.is_some(),
            allow_join: security.allow_join,
            require_viewer: security.require_viewer,
            write_allowlist: networks.map(ToString::to_string).collect(),
            postgres: config.postgres.clone(),
            backup: Some(config.backup_sources.clone()),
            shared: config.shared.clone(),
        })
    }
}

/// Answers an admin's request. `uses_builtin_tls` describes the connection that carries it.
pub(crate) async fn enroll(
    cluster: &ClusterHandle,
    enrollment: Option<&Enrollment>,
    uses_builtin_tls: bool,
    request: v1::EnrollRequest,
) -> Result<v1::EnrollReply, OpError> {
    let status = cluster.local_status();
    let me = &status.me;
    let Some(enrollment) = enrollment else {
        return Err(OpError::Refused(format!(
            "{me} does not let hosts join; run `clusterctl settings set security.allow_join=true`"
        )));
    };
    let signing = status.state.security.tls.signing.as_ref();
    let Some(authority) = signing.filter(|_| uses_builtin_tls) else {
        return Err(OpError::Refused(format!(
            "{me} lets hosts join only over TLS with the built-in CA (see `clusterctl tls enable` \
             and --tls-ca), and not if security.tls_cert is set"
        )));
    };
    let shared = &enrollment.shared;
    if let Some(command) = shared.unfinished() {
        return Err(OpError::Refused(format!(
            "a rotation is unfinished; first run `{command}`"
        )));
    }
    if enrollment.is_rotating {
        return Err(OpError::Refused(format!(
            "{me} has an alternate cluster secret or admin token; finish the rotation first"
        )));
    }
    let database = match &enrollment.postgres {
        _ if request.is_witness => None,
        Some(postgres) => Some(describe_database(postgres, request.dry_run)),
        None => {
            return Err(OpError::Unavailable(format!(
                "{me} is a witness and does not have PostgreSQL's passwords"
            )));
        }
    };
    let is_withheld = request.dry_run || request.is_other_site;
    let backup_secrets = match &enrollment.backup {
        Some(sources) if !request.is_witness && !is_withheld => sources
            .export_secrets(&status.state.settings.recovery.backup_setup())
            .map_err(|error| {
                OpError::Unavailable(format!("{me} could not read the backup keys: {error}"))
            })?,
        Some(_) | None => String::new(),
    };
    let unreadable = |error: std::io::Error| {
        OpError::Unavailable(format!("{me} could not read its secrets: {error}"))
    };
    let (mut webhook_secrets, mut backup_identity) = (String::new(), String::new());
    if !is_withheld {
        webhook_secrets = shared.export_webhooks().map_err(unreadable)?;
        if let Some(sources) = enrollment.backup.as_ref().filter(|_| !request.is_witness) {
            backup_identity = sources.identity().map_err(unreadable)?;
        }
    }
    let rotated_token = shared.current(Kind::AdminToken);
    let mut peer_problem = String::new();
    if !request.peer.is_empty() {
        if request.peer.parse::<Address>().is_err() {
            return Err(OpError::invalid("peer: expected host:port"));
        }
        let connecting = TcpStream::connect(request.peer.as_str());
        peer_problem = match tokio::time::timeout(CONNECT_TIMEOUT, connecting).await {
            Ok(Ok(_)) => String::new(),
            Ok(Err(error)) => error.to_string(),
            Err(_elapsed) => "connection timed out".to_owned(),
        };
    }
    // A member gets the settings through Raft, but another site does not.
    let switches = if request.is_other_site {
        status.state.settings.security.clone()
    } else {
        Default::default()
    };
    Ok(v1::EnrollReply {
        cluster_secret: reveal(&enrollment.cluster_secret, is_withheld),
        admin_token: reveal(
            rotated_token.as_ref().unwrap_or(&enrollment.admin_token),
            is_withheld,
        ),
        database,
        require_viewer: switches.require_viewer(enrollment.require_viewer),
        write_allowlist: Switches::by_write_allowlist(
            switches.write_allowlist,
            enrollment.write_allowlist.clone(),
        ),
        authority: authority.certificate.clone(),
        peer_problem,
        backup_secrets,
        webhook_secrets,
        backup_identity,
    })
}

/// The audit log omits dry runs, so they must return no secret.
fn reveal(secret: &Secret, is_withheld: bool) -> String {
    if is_withheld {
        String::new()
    } else {
        secret.expose().to_owned()
    }
}

fn describe_database(postgres: &PostgresOptions, dry_run: bool) -> v1::EnrollmentDatabase {
    let role = |role: &Role| v1::EnrollmentRole {
        name: role.name.clone(),
        password: reveal(&postgres.rotated.of(role), dry_run),
    };
    let (app, reach) = (postgres.app.as_ref(), postgres.reach());
    let superuser_password = postgres.superuser_password.as_ref();
    v1::EnrollmentDatabase {
        port: postgres.port.into(),
        has_listen_list: reach.has_listen_list,
        socket_mode: reach.socket_mode,
        socket_group: reach.socket_group,
        superuser: postgres.superuser.clone(),
        superuser_password: superuser_password.map(|password| {
            let superuser = Role {
                name: postgres.superuser.clone(),
                password: password.clone(),
            };
            role(&superuser).password
        }),
        replication: Some(role(&postgres.replication)),
        rewind: Some(role(&postgres.rewind)),
        app_database: app.map(|app| app.database.clone()).unwrap_or_default(),
        app: app.map(|app| role(&app.owner)),
        // A line can contain an LDAP password or a RADIUS secret.
        hba: if dry_run {
            Vec::new()
        } else {
            postgres.hba_lines.clone()
        },
    }
}
