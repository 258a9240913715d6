//! What `join` prints at the end.

use cluster_core::base::address::Address;
use cluster_core::base::finding::Code;
use cluster_proto::v1;
use cluster_proto::v1::enrollment_client::EnrollmentClient;
use serde_json::json;

use super::member::lacks_sync_standby;
use crate::client::{Admin, Client};
use crate::exit::CliError;
use crate::host::pgbouncer::check_version;
use crate::host::{Existing, config_path};
use crate::installer::init::{connection_string, servers};
use crate::installer::invite::redundancy_warning;
use crate::output::Report;

/// The result of `--dry-run`.
pub(super) fn dry_run(name: &str, changed: bool) -> Report {
    Report {
        human: "Dry run; nothing was changed.\n".to_owned(),
        data: json!({ "member": name, "changed": changed, "dry_run": true }),
        rows: vec![
            vec!["member".to_owned(), "changed".to_owned()],
            vec![name.to_owned(), changed.to_string()],
        ],
    }
}

/// The result of a join, with a connection string for the primary's address or all current members.
pub(super) async fn joined(
    client: &Client,
    status: &v1::Status,
    name: &str,
    changed: bool,
) -> Result<Report, CliError> {
    let postgres = Existing::read()?.and_then(|existing| existing.config.postgres);
    let servers = Box::pin(primary_addresses(client))
        .await
        .unwrap_or_else(|| servers(status));
    let mut dsn = connection_string(&servers, postgres.as_ref());
    let mut password_file = None;
    if let Some(postgres) = postgres {
        password_file = postgres.app_password_file;
    } else if let Some((database, user)) = Box::pin(application_login(client)).await {
        (dsn.database, dsn.user) = (database, Some(user));
        password_file = Some(config_path("app-password"));
    }
    let dsn = dsn.with_tls(status.requires_tls).libpq();
    let password_file = password_file.map(|path| path.display().to_string());
    let password = password_file.as_ref().map_or_else(String::new, |path| {
        format!(
            "\nThe initial password is in {path} on each database host, \
             unless the cluster was restored.\n"
        )
    });
    let (cluster, verb) = (&status.cluster, if changed { "now" } else { "already" });
    Ok(Report {
        human: format!(
            "{name} is {verb} a member of cluster {cluster}.\n\n\
             Applications connect with this string:\n\n    {dsn}\n{password}"
        ),
        data: json!({
            "cluster": cluster,
            "member": name,
            "changed": changed,
            "dry_run": false,
            "dsn": dsn,
            "password_file": password_file,
        }),
        rows: vec![
            ["member", "changed", "dsn"].map(str::to_owned).to_vec(),
            vec![name.to_owned(), changed.to_string(), dsn],
        ],
    })
}

/// The servers that `clusterctl dsn` names, if the endpoint has an address for the primary.
async fn primary_addresses(client: &Client) -> Option<Vec<Address>> {
    let reply = client.read(v1::DsnRequest::default(), Admin::get_dsn);
    let dsn = reply.await.ok().filter(|dsn| dsn.address.is_some())?;
    dsn.servers.iter().map(|it| it.parse().ok()).collect()
}

/// A witness is not configured with the application's database and role, so it asks a member. The
/// connection string is valid without them.
async fn application_login(client: &Client) -> Option<(String, String)> {
    let message = v1::EnrollRequest {
        dry_run: true,
        ..v1::EnrollRequest::default()
    };
    let call = EnrollmentClient::enroll;
    let database = client.change(None, message, call).await.ok()?.database?;
    Some((database.app_database, database.app?.name))
}

/// The reasons why the cluster would not survive the loss of a host.
pub(super) fn warnings(status: &v1::Status, name: &str) -> Vec<String> {
    let voters = status.members.iter().filter(|member| member.is_voter);
    let mut warnings: Vec<String> = redundancy_warning(voters.count()).into_iter().collect();
    let databases = status.members.iter().filter(|member| !member.is_witness());
    if databases.count() < 2 {
        let text = "only one member has the data; join another host without --witness";
        warnings.push(text.to_owned());
    }
    if lacks_sync_standby(status) {
        warnings.push("no standby is synchronous; see `clusterctl status`".to_owned());
    }
    if status
        .checks
        .iter()
        .any(|check| check.member == name && check.name == Code::Endpoint.name())
        && let Err(error) = check_version()
    {
        warnings.push(format!(
            "{name} cannot serve the endpoint yet: {}",
            error.message
        ));
    }
    // A mount, or credentials that the others have in their config files, cannot be inherited.
    let mut failed = status.failed_checks();
    if let Some(check) =
        failed.find(|check| check.member == name && check.name == Code::Repository.name())
    {
        let (cause, remedy) = (&check.message, &check.remedy);
        warnings.push(format!("{name} cannot archive WAL: {cause}; {remedy}"));
    }
    warnings
}
