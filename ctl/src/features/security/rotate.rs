//! `secret rotate`. The cluster works after every step, and a repeated command starts over.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use cluster_host::shared_secrets::{Kind, Step};
use cluster_proto::v1::{self, access_client::AccessClient, secrets_client::SecretsClient};
use serde_json::json;

use super::args::secrets::{Rotate, SecretCommand};
use super::secrets::{Member, UNENCRYPTED, read_secret, require_all};
use crate::client::config::ClientConfig;
use crate::context::Context;
use crate::exit::{CliError, ExitKind, refused, usage};
use crate::features::sites::args::SitePair;
use crate::features::sites::pair;
use crate::output::{Report, confirm};
use crate::request::requester;

/// The rotation of one secret.
struct Rotation {
    kind: Kind,
    value: String,
    by: String,
    /// The primary comes first.
    members: Vec<Member>,
    /// The members by the file that has the value, and by whether it overrides their configuration.
    places: BTreeMap<(String, bool), Vec<String>>,
    is_shown: bool,
}

pub(crate) async fn run(context: &Context, command: &SecretCommand) -> Result<(), CliError> {
    let SecretCommand::Rotate(args) = command;
    confirm::require_terminal(context.global.yes || args.change.dry_run, "secret rotate")?;
    let mut rotations = Box::pin(plan(context, args)).await?;
    for rotation in &rotations {
        Box::pin(rotation.check()).await?;
    }
    let mut warnings: Vec<String> = rotations.iter().map(Rotation::describe).collect();
    if rotations
        .iter()
        .flat_map(|it| &it.members)
        .any(|it| !it.client.uses_tls())
    {
        warnings.push(UNENCRYPTED.to_owned());
    }
    if args.change.dry_run {
        let human = warnings.join("\n") + "\nDry run; nothing was changed.\n";
        return context.write(&Report {
            human,
            ..report(&rotations, true)
        });
    }
    confirm::warnings(context.global.yes, &warnings)?;
    let rotated = Box::pin(rotate(context, &mut rotations, args.from_file.is_none())).await;
    rotated.map_err(|error| {
        let text = format!(
            "{}\nThe rotation is unfinished; repeat the command.",
            error.message
        );
        CliError::new(ExitKind::Failed, text)
    })
}

async fn plan(context: &Context, args: &Rotate) -> Result<Vec<Rotation>, CliError> {
    let kinds = BTreeSet::from_iter(args.secrets.iter().copied());
    if kinds.len() > 1 && args.from_file.is_some() {
        return Err(usage("--from-file has one value; name one secret"));
    }
    let mut values = Vec::new();
    for kind in kinds {
        let value = match &args.from_file {
            Some(path) => read_secret(&format!("new {kind}"), path)?,
            None => hex::encode(rand::random::<[u8; 24]>()),
        };
        kind.check(&value).map_err(usage)?;
        values.push((kind, value));
    }
    let mut status = context.status().await?;
    Box::pin(omit_awaited_hosts(context, &mut status)).await;
    let mut rotations = Vec::new();
    for (kind, value) in values {
        let mut members = Member::all(&context.client, &status);
        if members.is_empty() {
            return Err(refused("the cluster has not formed yet"));
        }
        if kind != Kind::AdminToken {
            members.extend(Box::pin(other_site(context, args, &status)).await?);
            members.retain(|member| !member.is_witness);
            members.sort_by_key(|member| !member.is_primary);
            match (
                members.iter().filter(|it| it.is_primary).count(),
                &status.standby_cluster,
            ) {
                (1, _) => {}
                (0, Some(_)) if args.from_file.is_some() => {}
                (0, Some(_)) => {
                    return Err(refused(
                        "a standby cluster has the passwords of its source; change the password there, then give it here with --from-file",
                    ));
                }
                _ => {
                    require_all(&members, async |_: &Member| Ok(())).await?;
                    return Err(refused(
                        "changing a password needs one primary; see `clusterctl status`",
                    ));
                }
            }
        }
        rotations.push(Rotation {
            kind,
            value,
            by: requester(args.change.reason.as_deref()),
            members,
            places: BTreeMap::new(),
            is_shown: false,
        });
    }
    Ok(rotations)
}

/// No host can join during a rotation, so waiting for one would never end. The status is no evidence
/// that a replaced member runs, because it may still have the last report of the lost host.
async fn omit_awaited_hosts(context: &Context, status: &mut v1::Status) {
    for member in std::mem::take(&mut status.members) {
        if member.is_joining
            && let Err(error) = Box::pin(context.client.status_of(&member.addresses().peer)).await
            && error.kind == ExitKind::Unreachable
        {
            let name = member.name;
            eprintln!("{name} has not joined yet and is left out; `join` gives it the new values.");
        } else {
            status.members.push(member);
        }
    }
}

/// The members of the other site, which has the same roles.
async fn other_site(
    context: &Context,
    args: &Rotate,
    own: &v1::Status,
) -> Result<Vec<Member>, CliError> {
    let paired = own.site.as_ref().and_then(|site| site.other.as_ref());
    let Some(other_token_file) = args.other_token_file.clone() else {
        return match paired {
            Some(other) => Err(refused(format!(
                "the paired site {} needs the same password; add --other-endpoints and --other-token-file",
                other.cluster
            ))),
            None => Ok(Vec::new()),
        };
    };
    let connection = SitePair {
        other_endpoints: args.other_endpoints.clone(),
        other_token_file,
        other_tls_ca: args.other_tls_ca.clone(),
        ..SitePair::default()
    };
    let other = pair::other_context(context, &connection)?;
    let status = other.status().await?;
    if status.system_identifier != own.system_identifier
        || status.standby_cluster.is_some() == own.standby_cluster.is_some()
        || paired.is_some_and(|paired| paired.cluster != status.cluster)
    {
        return Err(refused(format!(
            "--other-endpoints lead to cluster {}, which is not the other site",
            status.cluster
        )));
    }
    let mut members = Member::all(&other.client, &status);
    for member in &mut members {
        member.name = format!("{}/{}", status.cluster, member.name);
    }
    Ok(members)
}

async fn rotate(
    context: &Context,
    rotations: &mut [Rotation],
    is_generated: bool,
) -> Result<(), CliError> {
    // Even after a failure, so that the remedy in `status` names every secret that was asked for.
    let mut staged = Ok(());
    for rotation in &*rotations {
        for member in &rotation.members {
            staged = staged.and(rotation.send(member, Step::Stage, false).await.map(drop));
        }
    }
    staged?;
    for rotation in &mut *rotations {
        eprintln!("Rotating the {} …", rotation.kind);
        Box::pin(rotation.activate()).await?;
        rotation.is_shown = is_generated && Box::pin(rotation.is_needed_here(context)).await?;
    }
    // The operator must have the new token before any member refuses the old one.
    context.write(&report(rotations, false))?;
    for rotation in &*rotations {
        for member in &rotation.members {
            rotation.send(member, Step::Finish, false).await?;
        }
        if rotation.kind == Kind::AdminToken {
            Box::pin(rotation.verify_token(context)).await?;
        }
    }
    eprintln!("The rotation is complete.");
    Ok(())
}

impl Rotation {
    async fn send(
        &self,
        member: &Member,
        step: Step,
        dry_run: bool,
    ) -> Result<v1::RotateSecretReply, CliError> {
        let message = v1::RotateSecretRequest {
            by: self.by.clone(),
            dry_run,
            kind: self.kind.to_string(),
            step: step.as_str().to_owned(),
            value: self.value.clone(),
        };
        let call = SecretsClient::rotate_secret;
        Box::pin(member.call(message, call)).await
    }

    fn activation(&self, member: &Member) -> Step {
        if member.is_primary && self.kind != Kind::AdminToken {
            Step::AlterRole
        } else {
            Step::Activate
        }
    }

    async fn check(&self) -> Result<(), CliError> {
        // Without a primary of ours, the role must already have the password.
        let has_primary = self.members.iter().any(|member| member.is_primary);
        let check = async |member: &Member| {
            let step = if has_primary && !member.is_primary {
                Step::Stage
            } else {
                self.activation(member)
            };
            self.send(member, step, true).await.map(drop)
        };
        require_all(&self.members, check).await
    }

    /// Makes every member use the staged value.
    async fn activate(&mut self) -> Result<(), CliError> {
        for member in &self.members {
            let reply = self.send(member, self.activation(member), false).await?;
            let place = self.places.entry((reply.file, reply.is_override));
            place.or_default().push(member.name.clone());
        }
        Ok(())
    }

    /// Whether the operator needs the value and has no file of their own that holds it.
    async fn is_needed_here(&self, context: &Context) -> Result<bool, CliError> {
        if self.kind == Kind::AdminToken
            && let Some(member) = self.members.first()
            && accepts_token(member).await?
        {
            // A token that came through a pipe cannot be read again.
            let token = ClientConfig::load(&context.global)
                .ok()
                .and_then(|config| config.token);
            return Ok(token.as_ref() != Some(&self.value));
        }
        Ok(!self.kind.is_member_login() && self.places.keys().all(|(_, is_override)| *is_override))
    }

    async fn verify_token(&self, context: &Context) -> Result<(), CliError> {
        let client = context.client.with_token(&self.value);
        let is_same = context.client.token() == client.token();
        for old in &self.members {
            let new = Member {
                client: client.clone(),
                ..old.clone()
            };
            if !accepts_token(&new).await? {
                return Err(refused(format!(
                    "{} does not accept the new token",
                    old.name
                )));
            }
            if !is_same && accepts_token(old).await? {
                return Err(refused(format!("{} still accepts the old token", old.name)));
            }
        }
        Ok(())
    }

    fn names(&self) -> Vec<&str> {
        self.members
            .iter()
            .map(|member| member.name.as_str())
            .collect()
    }

    fn describe(&self) -> String {
        let consequence = match self.kind {
            Kind::AdminToken => "Clients with a copy of the old token are refused.",
            Kind::ReplicationPassword | Kind::RewindPassword => {
                "Other users of this role need the new password."
            }
            Kind::AppPassword | Kind::SuperuserPassword => {
                "Clients cannot connect again until they have the new password."
            }
        };
        format!(
            "Replace the {} on {}. {consequence}",
            self.kind,
            self.names().join(", ")
        )
    }
}

/// Whether the member takes its client's token for the admin token.
async fn accepts_token(member: &Member) -> Result<bool, CliError> {
    let call = AccessClient::who_am_i;
    match Box::pin(member.call(v1::WhoAmIRequest {}, call)).await {
        Ok(reply) => Ok(reply.actor == "admin-token"),
        Err(error) if error.kind == ExitKind::NotAllowed => Ok(false),
        Err(error) => Err(error),
    }
}

fn report(rotations: &[Rotation], dry_run: bool) -> Report {
    let (mut human, mut secrets) = (String::new(), Vec::new());
    let mut rows = vec![["secret", "members", "value"].map(str::to_owned).to_vec()];
    for rotation in rotations {
        let (kind, names) = (rotation.kind.as_str(), rotation.names());
        for ((file, is_override), members) in &rotation.places {
            let place = if file.is_empty() {
                "the configuration"
            } else {
                file.as_str()
            };
            let note = if *is_override {
                ", and overrides the configured one"
            } else {
                ""
            };
            let _ = writeln!(
                human,
                "The new {kind} is in {place} on {}{note}.",
                members.join(", ")
            );
        }
        let value = rotation.is_shown.then_some(rotation.value.as_str());
        if let Some(value) = value {
            let _ = writeln!(human, "Give it to its clients: {value}");
        }
        rows.push(vec![
            kind.to_owned(),
            names.join(","),
            value.unwrap_or_default().to_owned(),
        ]);
        secrets.push(json!({ "secret": kind, "members": names, "value": value }));
    }
    Report {
        human,
        data: json!({ "dry_run": dry_run, "secrets": secrets }),
        rows,
    }
}
