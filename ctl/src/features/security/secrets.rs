//! `secret` and `webhook`, which give a secret to each member directly, so that it stays out of Raft.

use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::time::Duration;

use cluster_proto::v1;
use tonic::Request;

use crate::client::rpc::{Reply, Service, invoke};
use crate::client::{Client, is_broken_connection};
use crate::exit::{CliError, ExitKind, refused, usage};

/// Longer than a member waits for a login or for a webhook's receiver.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const UNENCRYPTED: &str =
    "The secret is sent to the members unencrypted (see `clusterctl tls enable`).";

/// A member, with a client for its cluster.
#[derive(Clone)]
pub(crate) struct Member {
    pub(crate) client: Client,
    pub(crate) name: String,
    pub(super) peer: String,
    pub(super) is_witness: bool,
    pub(super) is_primary: bool,
}

impl Member {
    pub(crate) fn all(client: &Client, status: &v1::Status) -> Vec<Member> {
        let member = |it: &v1::MemberStatus| Member {
            client: client.clone(),
            name: it.name.clone(),
            peer: it.addresses().peer.clone(),
            is_witness: it.is_witness(),
            is_primary: status.primary() == Some(it.name.as_str()),
        };
        status.members.iter().map(member).collect()
    }

    /// Calls this member. The error names it.
    pub(crate) async fn call<S: Service, M, T>(
        &self,
        message: M,
        call: impl AsyncFn(&mut S, Request<M>) -> Reply<T>,
    ) -> Result<T, CliError> {
        let named = |error: CliError| {
            CliError::new(error.kind, format!("{}: {}", self.name, error.message))
        };
        let request = self.client.authorised(message)?;
        let channel = Box::pin(self.client.channel(&self.peer))
            .await
            .map_err(named)?;
        let error = match tokio::time::timeout(CALL_TIMEOUT, invoke(call, channel, request)).await {
            Ok(Ok(reply)) => return Ok(reply.into_inner()),
            Ok(Err(status)) if !is_broken_connection(&status) => CliError::from_status(&status),
            Ok(Err(_)) | Err(_) => CliError::new(ExitKind::Unreachable, "it does not respond"),
        };
        Err(named(error))
    }
}

/// Refuses unless every member responds and passes `check`, and names all that do not.
pub(crate) async fn require_all(
    members: &[Member],
    check: impl AsyncFn(&Member) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let mut problems = Vec::new();
    for member in members {
        // A read has a short timeout, so a frozen member does not hold the command up.
        let checked = match Box::pin(member.client.status_of(&member.peer)).await {
            Err(error) if error.kind == ExitKind::Unreachable => Err(refused(format!(
                "{} is unreachable and would miss the secret; start, replace or remove it ({})",
                member.name, error.message
            ))),
            Ok(_) | Err(_) => Box::pin(check(member)).await,
        };
        match checked {
            Err(error) if matches!(error.kind, ExitKind::NotAllowed | ExitKind::Usage) => {
                return Err(error);
            }
            Err(error) => problems.push(error.message),
            Ok(()) => {}
        }
    }
    if problems.is_empty() {
        return Ok(());
    }
    Err(refused(problems.join("\n") + "\nNothing was changed."))
}

/// Reads one line from a file, or for `-` from stdin, without echo on a terminal. Errors omit the
/// path, in case the secret itself was given in its place.
pub(crate) fn read_secret(what: &str, path: &Path) -> Result<String, CliError> {
    let text = if path != Path::new("-") {
        cluster_host::text::read(path)
    } else if io::stdin().is_terminal() {
        eprint!("Enter the {what}: ");
        console::Term::stderr().read_secure_line()
    } else {
        cluster_host::text::read_from(io::stdin())
    };
    let text =
        text.map_err(|error| usage(format!("could not read the file with the {what}: {error}")))?;
    match text.trim_end() {
        "" => Err(usage(format!("the {what} is empty"))),
        text if text.contains(char::is_control) => {
            Err(usage(format!("the {what} must be one line")))
        }
        text => Ok(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_one_line_and_no_error_quotes_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |text: &str| {
            std::fs::write(file.path(), text).unwrap();
            read_secret("URL", file.path())
        };
        assert_eq!(read("\u{feff}a b\r\n").unwrap(), "a b");
        for result in [
            read("\n"),
            read("hush\nhush"),
            read_secret("URL", &file.path().join("hush")),
        ] {
            assert!(!result.unwrap_err().message.contains("hush"));
        }
    }
}
