//! The `dsn` and `version` commands.

use std::io::IsTerminal as _;

use cluster_core::features::endpoint::dsn::{self, CA_NOTE, LIST_WARNING, Target};
use cluster_proto::v1;

use super::args::{Dsn, DsnForm, DsnRole};
use crate::client::Admin;
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::features::membership::members::server_version;
use crate::output::{Align, Report};

/// Runs `dsn`.
///
/// # Errors
/// No member responds, or no member currently has the role.
pub async fn dsn(context: &Context, args: Dsn) -> Result<(), CliError> {
    let (role, target) = match args.pooled {
        true => ("endpoint", Target::Pooler),
        false => selection(args.role),
    };
    let mut response = fetch_dsn(context, role).await?;
    if args.form != DsnForm::Libpq || args.dbname.is_some() || args.user.is_some() {
        let servers: Vec<_> = response
            .servers
            .iter()
            .filter_map(|it| it.parse().ok())
            .collect();
        let is_direct_address = !args.pooled && response.servers == response.address.as_slice();
        let mut dsn = dsn::Dsn::new(
            servers,
            if is_direct_address {
                Target::First
            } else {
                target
            },
        );
        dsn.requires_tls = response.requires_tls;
        (dsn.database, dsn.user) = (args.dbname.unwrap_or(dsn.database), args.user);
        response.dsn = match args.form {
            DsnForm::Libpq => dsn.libpq(),
            DsnForm::Url => dsn.url(),
            DsnForm::Plain => plain(dsn, response.address.as_deref())?,
            DsnForm::Jdbc => dsn.jdbc(),
        };
    }
    if response.servers.len() > 1 && args.form != DsnForm::Plain && std::io::stdout().is_terminal()
    {
        eprintln!("clusterctl: note: {LIST_WARNING}");
    }
    if response.requires_tls && matches!(args.form, DsnForm::Url | DsnForm::Plain) {
        eprintln!("clusterctl: note: {CA_NOTE}");
    }
    let mut report = Report::single("dsn", &response.dsn);
    report.data = serde_json::json!(response);
    context.write(&report)
}

/// A plain URL has one host, so it cannot include the paired site.
fn plain(mut dsn: dsn::Dsn, address: Option<&str>) -> Result<String, CliError> {
    if let Some(address) = address
        .and_then(|it| it.parse().ok())
        .filter(|_| dsn.is_list())
    {
        eprintln!(
            "clusterctl: warning: this URL does not follow a change of site; give the endpoint the same name at both sites"
        );
        dsn.servers = vec![address];
    }
    dsn.plain().ok_or_else(|| {
        let text = "a plain URL needs a single address; set one up with `clusterctl endpoint enable` and --primary-vip, --read-vip or --vip";
        CliError::new(ExitKind::Refused, text)
    })
}

/// Returns the connection string for this site's members that have `role`. It does not depend on the
/// endpoint, which may be what the operator is repairing.
///
/// # Errors
/// No member responds, or no member currently has the role.
pub async fn dsn_for_role(context: &Context, role: DsnRole) -> Result<String, CliError> {
    let (name, target) = selection(role);
    let response = fetch_dsn(context, name).await?;
    let members: Vec<_> = response
        .members
        .iter()
        .filter_map(|it| it.parse().ok())
        .collect();
    Ok(if members.is_empty() {
        response.dsn
    } else {
        dsn::Dsn::new(members, target)
            .with_tls(response.requires_tls)
            .libpq()
    })
}

/// The role's name in the API, and what its string looks for.
fn selection(role: DsnRole) -> (&'static str, Target) {
    match role {
        DsnRole::Any => ("any", Target::Primary),
        DsnRole::Primary => ("primary", Target::First),
        DsnRole::Replica => ("replica", Target::Standby),
    }
}

async fn fetch_dsn(context: &Context, role: &str) -> Result<v1::Dsn, CliError> {
    let request = v1::DsnRequest {
        role: role.to_owned(),
    };
    context.client.read(request, Admin::get_dsn).await
}

/// Prints the version of clusterctl and, if the cluster is reachable, of each member.
///
/// # Errors
/// Writing to stdout fails.
pub async fn version(context: &Context) -> Result<(), CliError> {
    let own_version = env!("CARGO_PKG_VERSION");
    let mut cells = vec![vec![
        "clusterctl".to_owned(),
        own_version.to_owned(),
        String::new(),
    ]];
    match context.client.topology().await {
        Ok(status) => cells.extend(status.members.iter().map(|member| {
            let server = member
                .server_version
                .map(server_version)
                .unwrap_or_default();
            vec![member.name.clone(), member.version.clone(), server]
        })),
        Err(error) => eprintln!("clusterctl: {error}"),
    }
    let columns = [
        ("Who", Align::Left),
        ("Matriarch", Align::Left),
        ("PostgreSQL", Align::Left),
    ];
    let data = cells
        .iter()
        .map(|row| serde_json::json!({ "who": row[0], "version": row[1], "postgresql": row[2] }))
        .collect();
    context.write(&Report::table("", &columns, cells, data, context.paint))
}
