//! `token` and `access`: named tokens and the roles of client certificates.

use cluster_core::features::security::state::access::{Role, check_common_name, check_token_name};
use cluster_host::clock::millis;
use cluster_proto::v1::{self, access_client::AccessClient};
use serde_json::json;

use super::args::access::{AccessCommand, Bind, CreateToken, TokenCommand};
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::options::ChangeArgs;
use crate::output::{Report, confirm};
use crate::request::requester;
use crate::units::format_timestamp;

/// Runs a subcommand of `token`.
///
/// # Errors
/// The arguments are invalid, or the request failed.
pub async fn token(context: &Context, command: &TokenCommand) -> Result<(), CliError> {
    match command {
        TokenCommand::Create(args) => create(context, args).await,
        TokenCommand::List => list(context, Some("token")).await,
        TokenCommand::Revoke(args) => {
            check_name(context, &args.name, check_token_name)?;
            let question = "Clients that use this token lose its role.";
            ask(context, &args.change, "token revoke", question)?;
            let call = AccessClient::revoke_token;
            let message = removal(&args.name, &args.change);
            context.client.change(None, message, call).await?;
            done(
                context,
                &args.change,
                &format!("revoke token {}", args.name),
            )
        }
    }
}

/// Runs a subcommand of `access`.
///
/// # Errors
/// The arguments are invalid, or the request failed.
pub async fn access(context: &Context, command: &AccessCommand) -> Result<(), CliError> {
    match command {
        AccessCommand::Bind(args) => bind(context, args).await,
        AccessCommand::Unbind(args) => {
            check_name(context, &args.name, check_common_name)?;
            let question = "Clients that use these certificates lose their role.";
            ask(context, &args.change, "access unbind", question)?;
            let call = AccessClient::unbind_certificate;
            let message = removal(&args.name, &args.change);
            context.client.change(None, message, call).await?;
            let action = format!("remove the role of certificate {}", args.name);
            done(context, &args.change, &action)
        }
        AccessCommand::List => list(context, None).await,
        AccessCommand::Whoami => whoami(context).await,
    }
}

/// Keeps a token that was pasted in place of a name from being sent, stored or printed.
fn check_name(
    context: &Context,
    name: &str,
    check: fn(&str) -> Result<(), &'static str>,
) -> Result<(), CliError> {
    let usage = |text: &str| CliError::new(ExitKind::Usage, text);
    if context.client.token() == Some(name) {
        return Err(usage("expected a name, but this is the token in use"));
    }
    check(name).map_err(usage)
}

fn ask(
    context: &Context,
    change: &ChangeArgs,
    command: &str,
    question: &str,
) -> Result<(), CliError> {
    if change.dry_run || context.global.yes {
        return Ok(());
    }
    confirm::require_terminal(false, command)?;
    confirm::prompt(question)
}

fn removal(name: &str, change: &ChangeArgs) -> v1::RemoveCredentialRequest {
    v1::RemoveCredentialRequest {
        name: name.to_owned(),
        by: requester(change.reason.as_deref()),
        dry_run: change.dry_run,
    }
}

fn done(context: &Context, change: &ChangeArgs, action: &str) -> Result<(), CliError> {
    let text = if change.dry_run {
        format!("Dry run: would {action}")
    } else {
        format!("Done: {action}")
    };
    context.write(&Report::single("text", &text))
}

async fn create(context: &Context, args: &CreateToken) -> Result<(), CliError> {
    check_name(context, &args.name, check_token_name)?;
    let lifetime_ms = millis(args.expires_in);
    let message = v1::CreateTokenRequest {
        name: args.name.clone(),
        role: args.role.to_string(),
        lifetime_ms: (!args.no_expiry).then_some(lifetime_ms),
        by: requester(args.change.reason.as_deref()),
        dry_run: args.change.dry_run,
    };
    let call = AccessClient::create_token;
    let reply = context.client.change(None, message, call).await?;
    let (name, role, expires) = (&args.name, args.role, expiry(reply.expires_unix_ms));
    let description = format!("token {name} with the role {role} (expires: {expires})");
    if args.change.dry_run {
        return done(context, &args.change, &format!("create {description}"));
    }
    eprintln!("Created {description}. It cannot be shown again.");
    context.write(&Report {
        data: json!({
            "name": name,
            "role": role.as_str(),
            "expires_unix_ms": reply.expires_unix_ms,
            "token": reply.token,
        }),
        ..Report::single("token", &reply.token)
    })
}

async fn bind(context: &Context, args: &Bind) -> Result<(), CliError> {
    check_name(context, &args.name, check_common_name)?;
    if args.role == Role::Admin {
        let question = "Every certificate that the CA signs for this name can change anything.";
        ask(context, &args.change, "access bind --role admin", question)?;
    }
    let message = v1::BindCertificateRequest {
        name: args.name.clone(),
        role: args.role.to_string(),
        by: requester(args.change.reason.as_deref()),
        dry_run: args.change.dry_run,
    };
    let call = AccessClient::bind_certificate;
    context.client.change(None, message, call).await?;
    let action = format!("give certificate {} the role {}", args.name, args.role);
    done(context, &args.change, &action)
}

fn expiry(unix_ms: Option<u64>) -> String {
    unix_ms.map_or_else(|| "never".to_owned(), format_timestamp)
}

async fn list(context: &Context, only_kind: Option<&str>) -> Result<(), CliError> {
    let call = AccessClient::list_credentials;
    let mut all = context
        .client
        .read(v1::ListCredentialsRequest {}, call)
        .await?
        .credentials;
    all.retain(|credential| only_kind.is_none_or(|kind| credential.kind == kind));
    let columns = [
        "Name", "Kind", "Role", "State", "Expires", "Serial", "Created", "By",
    ];
    let cells: Vec<Vec<String>> = all.iter().map(cells).collect();
    let report = Report::listing("Credentials", &columns, cells, json!(all), context.paint);
    context.write(&report)
}

fn cells(credential: &v1::Credential) -> Vec<String> {
    let state = if credential.is_expired {
        "expired"
    } else {
        "valid"
    };
    vec![
        credential.name.clone(),
        credential.kind.clone(),
        credential.role.clone(),
        state.to_owned(),
        expiry(credential.expires_unix_ms),
        credential.serial.clone().unwrap_or_default(),
        format_timestamp(credential.created_unix_ms),
        credential.by.clone(),
    ]
}

async fn whoami(context: &Context) -> Result<(), CliError> {
    let request = v1::WhoAmIRequest {};
    let call = AccessClient::who_am_i;
    let reply = context.client.read(request, call).await?;
    if reply.role.is_none() && context.client.token().is_some() {
        let text = "the token is wrong, has expired or has been revoked";
        return Err(CliError::new(ExitKind::NotAllowed, text));
    }
    let role = reply.role.as_deref().unwrap_or("none");
    let expires = expiry(reply.expires_unix_ms);
    let human = format!("{} (role: {role}, expires: {expires})\n", reply.actor);
    let columns = ["actor", "role", "expires"];
    let cells = [&reply.actor, role, &expires];
    context.write(&Report::record(human, json!(reply), columns, cells))
}
