//! `tls`: manages the built-in certificate authority.

use std::fmt::Write as _;
use std::io;
use std::path::Path;
use std::time::Duration;

use cluster_host::atomic_file::{self, Options};
use cluster_proto::v1::{self, certificates_client::CertificatesClient};
use clusterd_guard::links;
use serde_json::json;
use tempfile::NamedTempFile;

use super::args::tls::{TlsCommand, TlsIssue, TlsRotate};
use crate::client::absent;
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::options::ChangeArgs;
use crate::output::{Align, Paint, Report, confirm, table};
use crate::request::requester;
use crate::units::format_timestamp;

/// A member waits for the others to install a change, and `disable` makes two changes.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(75);
const FILES: [&str; 3] = ["client.key", "client.crt", "ca.crt"];

const ENABLE: &str = "Members use TLS with each other and offer it to clients, as does PostgreSQL \
                      unless it has its own ssl parameters. Plain text is still accepted.";
const REQUIRE: &str = "Members refuse plain text except for health probes, metrics and the web \
                       page. clusterctl and other API clients need the CA from `clusterctl tls ca`.";
const RELAX: &str = "Members accept plain text again, and standbys do not verify their upstream.";
const DISABLE: &str = "The CA and its certificates are discarded. Clients that require them, \
                       including PostgreSQL's, cannot connect.";
const TRUST: &str = "Members also trust a new CA. Give every client the output of `clusterctl tls \
                     ca`, then run `clusterctl tls rotate-ca --sign`.";
const SIGN: &str = "Members present certificates of the new CA, which every client must trust. \
                    Issue new client certificates, then run `clusterctl tls rotate-ca --finish`.";
const FINISH: &str = "Members refuse the client certificates of the old CA.";

/// Runs a `tls` subcommand.
///
/// # Errors
/// The operator declines, or the request is refused, reaches no member or times out.
pub async fn run(context: &Context, command: &TlsCommand) -> Result<(), CliError> {
    let (change, mode, consequence) = match command {
        TlsCommand::Status => {
            return context.write(&render(&status(context).await?, context.paint));
        }
        TlsCommand::Ca => return Box::pin(bundle(context)).await,
        TlsCommand::Issue(args) => return Box::pin(issue(context, args)).await,
        TlsCommand::RotateCa(args) => return Box::pin(rotate(context, args)).await,
        TlsCommand::Enable(change) => (change, "prefer", ENABLE),
        TlsCommand::Require(change) => (change, "require", REQUIRE),
        TlsCommand::Disable(args) if args.keep_ca => (&args.change, "prefer", RELAX),
        TlsCommand::Disable(args) => (&args.change, "off", DISABLE),
    };
    let is_enabling = matches!(command, TlsCommand::Enable(_));
    if !is_enabling {
        ask(context, change, "changing the TLS mode", consequence)?;
    }
    let mut down = absent::known(&context.client).await;
    let message = v1::SetTlsModeRequest {
        mode: mode.to_owned(),
        by: requester(change.reason.as_deref()),
        dry_run: change.dry_run,
        allow_plain_text: !is_enabling,
    };
    let call = CertificatesClient::set_tls_mode;
    let reply = Box::pin(context.client.change(Some(CHANGE_TIMEOUT), message, call)).await?;
    let stays_required =
        is_enabling && reply.status.as_ref().is_some_and(|it| it.mode == "require");
    let text = if stays_required { REQUIRE } else { consequence };
    // While a member is pending, `disable` has stopped half-way.
    if mode == "off" {
        down.clear();
    }
    conclude(context, reply, &down, change.dry_run, text)
}

fn ask(context: &Context, change: &ChangeArgs, what: &str, text: &str) -> Result<(), CliError> {
    if change.dry_run || context.global.yes {
        return Ok(());
    }
    confirm::require_terminal(false, what)?;
    confirm::prompt(text)
}

async fn status(context: &Context) -> Result<v1::TlsStatus, CliError> {
    let call = CertificatesClient::get_tls_status;
    Box::pin(context.client.read(v1::GetTlsStatusRequest {}, call)).await
}

async fn bundle(context: &Context) -> Result<(), CliError> {
    let status = status(context).await?;
    if status.bundle.is_empty() {
        let text = "built-in TLS is not enabled (see `clusterctl tls enable`)";
        return Err(CliError::new(ExitKind::Refused, text));
    }
    // Clients must trust whichever site is active.
    let bundle = status.bundle + &status.other_site_bundle;
    context.write(&Report::single("bundle", bundle.trim_end()))
}

async fn rotate(context: &Context, args: &TlsRotate) -> Result<(), CliError> {
    let (stage, mut consequence) = if args.finish {
        ("finish", FINISH.to_owned())
    } else if args.sign {
        ("sign", SIGN.to_owned())
    } else {
        ("trust", TRUST.to_owned())
    };
    if args.finish {
        confirm::require_terminal(context.global.yes || args.change.dry_run, "tls rotate-ca")?;
        let authorities = status(context).await?.authorities;
        let old = authorities.iter().find(|it| it.stage == "previous");
        let clients = old.map_or(0, |old| old.dependent_clients);
        let _ = write!(consequence, " Clients without a newer one: {clients}.");
    }
    if args.sign || args.finish {
        ask(context, &args.change, "tls rotate-ca", &consequence)?;
    }
    let down = absent::known(&context.client).await;
    let message = v1::RotateAuthorityRequest {
        stage: stage.to_owned(),
        by: requester(args.change.reason.as_deref()),
        dry_run: args.change.dry_run,
    };
    let call = CertificatesClient::rotate_authority;
    let reply = Box::pin(context.client.change(Some(CHANGE_TIMEOUT), message, call)).await?;
    conclude(context, reply, &down, args.change.dry_run, &consequence)
}

/// Prints the status after a change, and fails if a member that was not `down` has not installed it.
fn conclude(
    context: &Context,
    reply: v1::TlsChangeReply,
    down: &[String],
    dry_run: bool,
    consequence: &str,
) -> Result<(), CliError> {
    let is_done = reply.pending.iter().all(|name| down.contains(name));
    let status = reply.status.unwrap_or_default();
    let mut report = render(&status, context.paint);
    report.data["dry_run"] = json!(dry_run);
    if dry_run {
        report.human = format!("Dry run; nothing was changed. After this change:\n{consequence}\n");
    } else if is_done {
        let _ = writeln!(report.human, "{consequence}");
    }
    context.write(&report)?;
    if is_done {
        absent::warn(
            &reply.pending,
            "a member installs the change when it returns",
        );
        return Ok(());
    }
    let text = format!(
        "the mode is {}, but the latest change is not installed on {}; see `clusterctl tls status`",
        status.mode,
        reply.pending.join(", ")
    );
    Err(CliError::new(ExitKind::Failed, text))
}

async fn issue(context: &Context, args: &TlsIssue) -> Result<(), CliError> {
    let dry_run = args.change.dry_run;
    let paths = FILES.map(|name| args.out.join(name));
    if paths.iter().any(|path| path.exists()) {
        let text = format!("Replace {} in {}.", FILES.join(", "), args.out.display());
        ask(context, &args.change, "replacing existing files", &text)?;
    }
    let unwritable = |kind: ExitKind, error: io::Error| {
        let text = format!("could not write to {}: {error}", args.out.display());
        CliError::new(kind, text)
    };
    if !dry_run {
        // Fail before the cluster registers a certificate that could not be stored.
        let created = if args.out.is_dir() {
            Ok(())
        } else {
            links::create_directory(&args.out, 0o700, None)
        };
        let pinned = created.and_then(|()| links::pin(&paths[0]));
        let probed = pinned.and_then(|_| NamedTempFile::new_in(&args.out));
        probed.map_err(|error| unwritable(ExitKind::Usage, error))?;
    }
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
        .map_err(CliError::unexpected)?;
    let message = v1::IssueCertificateRequest {
        name: args.name.clone(),
        role: args.role.as_str().to_owned(),
        public_key: key.public_key_raw().to_vec(),
        lifetime_seconds: args.expires_in.as_secs(),
        by: requester(args.change.reason.as_deref()),
        dry_run,
    };
    let call = CertificatesClient::issue_certificate;
    let reply = Box::pin(context.client.change(None, message, call)).await?;
    if !dry_run {
        let texts = [&key.serialize_pem(), &reply.certificate, &reply.bundle];
        for (path, text) in paths.iter().zip(texts) {
            write_private(path, text).map_err(|error| unwritable(ExitKind::Failed, error))?;
        }
    }
    let verb = if dry_run { "Would issue" } else { "Issued" };
    let expires = format_timestamp(reply.expires_unix_ms);
    let [key, certificate, authority] = paths.map(|path| path.display().to_string());
    let header = ["name", "role", "serial", "expires"].map(str::to_owned);
    let row: [&str; 4] = [&args.name, args.role.as_str(), &reply.serial, &expires];
    context.write(&Report {
        human: format!(
            "{verb} a certificate for {} with the role {}, valid until {expires}. Use it with:\n  \
             --tls-ca {authority} --tls-cert {certificate} --tls-key {key}\n",
            args.name, args.role
        ),
        data: json!({
            "name": args.name,
            "role": args.role.as_str(),
            "serial": reply.serial,
            "expires_unix_ms": reply.expires_unix_ms,
            "tls_ca": authority,
            "tls_cert": certificate,
            "tls_key": key,
            "dry_run": dry_run,
        }),
        rows: vec![header.to_vec(), row.map(str::to_owned).to_vec()],
    })
}

/// Replaces a file with one that only its owner can read. A link at `path` is not followed.
fn write_private(path: &Path, text: &str) -> io::Result<()> {
    let options = Options {
        mode: 0o600,
        ..Options::among_other_files()
    };
    atomic_file::replace(links::pin(path)?.path(), text.as_bytes(), options)
}

fn render(status: &v1::TlsStatus, paint: Paint) -> Report {
    let columns = ["Member", "Installed", "Issuer", "Note"];
    let cells: Vec<Vec<String>> = status.members.iter().map(member_cells).collect();
    let mut human = format!("Built-in TLS: {}\n", status.mode);
    for authority in &status.authorities {
        let expires = format_timestamp(authority.expires_unix_ms);
        let (id, stage) = (&authority.id, &authority.stage);
        let _ = writeln!(human, "CA {id}: {stage}, expires {expires}");
    }
    if !status.authorities.is_empty() {
        let verified = yes_or_no(status.verifies_replication);
        let _ = writeln!(human, "Standbys verify against these CAs: {verified}");
        let columns = columns.map(|name| (name, Align::Left));
        human += &table("Certificates", &columns, &cells, paint);
    }
    Report {
        human,
        data: json!(status),
        rows: [vec![columns.map(str::to_lowercase).to_vec()], cells].concat(),
    }
}

fn member_cells(member: &v1::TlsMember) -> Vec<String> {
    let note = if member.problem.is_empty() && member.skips_postgres {
        "PostgreSQL has its own ssl parameters, or no SSL support"
    } else {
        member.problem.as_str()
    };
    vec![
        member.member.clone(),
        yes_or_no(member.is_installed).to_owned(),
        member.issuer.clone(),
        note.to_owned(),
    ]
}

fn yes_or_no(is_set: bool) -> &'static str {
    if is_set { "yes" } else { "no" }
}
