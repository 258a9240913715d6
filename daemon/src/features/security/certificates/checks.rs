//! Verifies the certificates that the operator supplies, for `--check-config` and while running.
//!
//! A defect refuses a reload, which leaves the working certificates in use. It never prevents a
//! start: there is nothing to fall back to, and a restart is how a whole PKI is replaced at once.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::MemberKind;
use cluster_core::base::address::Address;
use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_host::clock::now_unix_ms;
use futures_util::future::join_all;
use rustls::pki_types::pem;

use super::expiry::expiring;
use super::saved::load_saved;
use crate::config::Config;
use crate::raft::ClusterStore;
use crate::reconcile::background::Findings;
use crate::sys::timers::interval;
use crate::sys::tls::{Chain, Defect, Offer, Tls, Usage, refused_certificates};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const REMEDY: &str = "correct the file, then run `systemctl reload clusterd` on its host";
const ROTATION: &str =
    "first add the new CA to tls_ca on every member and reload; remove the old one last";

/// The defects of a member's certificates, each as `key: path: problem`.
#[derive(Debug, Default)]
pub struct Review {
    /// Those that break connections.
    pub problems: Vec<String>,
    /// Those that a working configuration can have.
    pub warnings: Vec<String>,
    expiries: Vec<(&'static str, i64)>,
    /// The members' gRPC addresses.
    peers: Vec<String>,
}

impl Review {
    /// Reviews the files of `config`, and compares them with what the running members use.
    /// `peers` are the last known addresses of the members, which `[[members]]` may lack.
    pub async fn before_loading(config: &Config, mut peers: Vec<String>) -> Review {
        peers.extend(config.members.iter().map(|it| it.address.clone()));
        let mut review = Review {
            peers,
            ..Review::default()
        };
        if let Some(tls) = &config.security.tls {
            load_saved(&config.state_dir, tls);
            review.add_new_files(config, tls).await;
        }
        let databases = config
            .members
            .iter()
            .filter(|it| it.kind == MemberKind::Database);
        if let Some(postgres) = &config.postgres
            && databases.count() > 1
        {
            review.add_postgres(config, &postgres.parameters);
        }
        review
    }

    async fn add_new_files(&mut self, config: &Config, tls: &Tls) {
        let Some((new, [certificate, authority])) = tls.external_chain() else {
            return;
        };
        let is_mutual = tls.members_use_external();
        let listed = config
            .members
            .iter()
            .filter(|it| is_mutual && it.name != config.name);
        let others = listed.map(async |it| Some((&it.name, Offer::of(&it.address).await?)));
        let (running, others) = tokio::join!(Offer::of(&config.advertise.peer), join_all(others));
        // A member's CA file need not cover its own certificate, if those of the others do.
        let mut may_be_untrusted = match &running {
            Some(own) => own.trusts(own.presented()) == Some(false),
            None => !is_mutual,
        };
        let defect = member_defect(config, tls, new, config.members.len());
        // Only trust that would be lost counts, so that a broken member blocks no reload elsewhere.
        for (name, other) in others.into_iter().flatten() {
            let is_refused = other.trusts(&new.presented) == Some(false);
            may_be_untrusted &= !is_refused;
            let was_refused = running
                .as_ref()
                .and_then(|own| other.trusts(own.presented()))
                == Some(false);
            if is_refused && !was_refused && defect.is_none() {
                let text = format!("{name} does not trust this certificate's CA ({ROTATION})");
                self.problems
                    .push(line("security.tls_cert", certificate, text));
            }
            let theirs = Chain {
                presented: other.presented().to_vec(),
                trusted: new.trusted.clone(),
            };
            if let Err(Defect::Untrusted(issuer)) = theirs.verify(Usage::Server(None))
                && running
                    .as_ref()
                    .and_then(|own| own.trusts(other.presented()))
                    != Some(false)
            {
                let text = format!(
                    "lacks \"{issuer}\", which issued the certificate of {name} ({ROTATION})"
                );
                self.problems.push(line("security.tls_ca", authority, text));
            }
        }
        // Clients may use another of its names, so this never prevents a reload.
        let known = self.problems.len();
        self.add_name(config, certificate, new, defect.as_ref());
        self.warnings.extend(self.problems.drain(known..));
        self.add_own(certificate, defect, may_be_untrusted);
    }

    /// Reviews the chain in use, and the files that the next start would load.
    fn add_running(&mut self, config: &Config, tls: &Tls, members: usize) {
        let Some((used, [certificate, authority])) = tls.external_chain() else {
            return;
        };
        let defect = member_defect(config, tls, used, members);
        let pending = match Chain::read(certificate, authority) {
            Ok(files) if files == *used => None,
            Ok(files) => member_defect(config, tls, &files, members),
            // Files that only root can read are checked by the next reload.
            Err(pem::Error::Io(error)) if error.kind() == std::io::ErrorKind::PermissionDenied => {
                None
            }
            Err(error) => Some(unreadable(authority, &error)),
        };
        if let Some(pending) = pending.filter(|_| defect.is_none()) {
            let text = format!("{pending}; the previous files stay in use until clusterd restarts");
            self.problems
                .push(line("security.tls_cert", certificate, text));
        }
        self.add_name(config, certificate, used, defect.as_ref());
        // If the others do not trust it either, `inbound-calls` or `daemon` fails.
        self.add_own(certificate, defect, true);
    }

    /// Where only clients verify the certificate, it may be for a name that only they know. One for
    /// another member's host is probably a mistake.
    fn add_name(&mut self, config: &Config, path: &Path, chain: &Chain, known: Option<&Defect>) {
        let host = |address: &String| Some(address.parse::<Address>().ok()?.host().to_owned());
        let unnamed = host(&config.advertise.peer).filter(|own| !chain.names(own));
        let (Some(own), None | Some(Defect::Untrusted(_))) = (unnamed, known) else {
            return;
        };
        let other = self
            .peers
            .iter()
            .filter_map(host)
            .find(|it| chain.names(it));
        let (list, text) = match other {
            Some(other) => (
                &mut self.problems,
                format!("it is for another member's host, {other}, and not for {own}"),
            ),
            None => (
                &mut self.warnings,
                format!("it is not valid for {own}, so clusterctl cannot connect to that address"),
            ),
        };
        list.push(line("security.tls_cert", path, text));
    }

    fn add_own(&mut self, path: &Path, defect: Option<Defect>, may_be_untrusted: bool) {
        let list = match defect {
            Some(Defect::Untrusted(_)) if may_be_untrusted => &mut self.warnings,
            Some(_) | None => &mut self.problems,
        };
        list.extend(defect.map(|defect| line("security.tls_cert", path, defect)));
    }

    /// Reviews both sides of replication connections, assuming that the other members have the same
    /// CA files. `pending` are parameters that may not have been written yet.
    fn add_postgres(&mut self, config: &Config, pending: &BTreeMap<String, String>) {
        let Some(postgres) = &config.postgres else {
            return;
        };
        let client = &postgres.replication_tls;
        // In the other modes, libpq falls back to plain text.
        let Some(mode @ ("require" | "verify-ca" | "verify-full")) = client.sslmode.as_deref()
        else {
            return;
        };
        let (certificate, client_authority) = postgres.server_tls_files(pending);
        let address = config.advertise.postgres.parse::<Address>().ok();
        let host = address
            .as_ref()
            .filter(|_| mode == "verify-full")
            .map(Address::host);
        for (key, certificate, authority, usage) in [
            (
                "ssl_cert_file",
                &certificate,
                &client.root_certificate,
                Usage::Server(host),
            ),
            (
                "postgres.ssl_cert",
                &client.certificate,
                &client_authority,
                Usage::Client,
            ),
        ] {
            let (Some(certificate), Some(authority)) = (certificate, authority) else {
                continue;
            };
            let defect = match Chain::read(certificate, authority) {
                Ok(chain) => {
                    let end = chain.expiries().into_iter().flatten().min();
                    self.expiries.extend(end.map(|end| (key, end)));
                    chain.verify_for_postgres(usage).err()
                }
                // A clone may still bring the file. Otherwise `startable-config` or a login fails.
                Err(pem::Error::Io(_)) => None,
                Err(error) => Some(unreadable(authority, &error)),
            };
            self.problems
                .extend(defect.map(|defect| line(key, certificate, defect)));
        }
    }

    /// The checks, which exist only while they have a finding.
    fn into_checks(mut self, tls: &Tls) -> [(Code, Option<CheckResult>); 3] {
        let failed = |lines: &[String]| {
            (!lines.is_empty()).then(|| CheckResult::failed(lines.join("; "), REMEDY))
        };
        self.expiries.extend(tls.expiries());
        self.expiries.sort_by_key(|(_, end)| *end);
        let earliest = expiring(&self.expiries, now_unix_ms()).into_iter().next();
        [
            (Code::Certificates, failed(&self.problems)),
            (Code::CertificateChain, failed(&self.warnings)),
            (Code::CertificateExpiry, earliest.map(CheckResult::Failed)),
        ]
    }
}

fn line(key: &str, path: &Path, problem: impl Display) -> String {
    format!("{key}: {}: {problem}", path.display())
}

fn unreadable(authority: &Path, error: &pem::Error) -> Defect {
    Defect::Invalid(format!(
        "could not read this certificate or {}: {error}",
        authority.display()
    ))
}

/// The name and the use as a client matter only if other members verify the certificate.
fn member_defect(config: &Config, tls: &Tls, chain: &Chain, members: usize) -> Option<Defect> {
    let has_peers = members > 1 && tls.members_use_external();
    let address = config.advertise.peer.parse::<Address>().ok();
    let host = address.as_ref().filter(|_| has_peers).map(Address::host);
    let client = (has_peers && tls.grpc_client_auth()).then_some(Usage::Client);
    let mut usages = std::iter::once(Usage::Server(host)).chain(client);
    usages.find_map(|usage| chain.verify(usage).err())
}

/// Maintains the certificate checks until the runtime ends.
pub async fn watch(config: Arc<Config>, tls: Tls, store: ClusterStore, findings: Arc<Findings>) {
    findings.require_check(Code::Certificates, CHECK_INTERVAL);
    let mut tick = interval(CHECK_INTERVAL);
    loop {
        tick.tick().await;
        let (config, tls) = (Arc::clone(&config), tls.clone());
        let state = Arc::clone(&store.state().state);
        let checks = tokio::task::spawn_blocking(move || {
            let mut review = Review::default();
            review
                .peers
                .extend(state.members.values().map(|it| it.addresses.peer.clone()));
            review.add_running(&config, &tls, state.members.len());
            if state.databases().count() > 1 {
                review.add_postgres(&config, &BTreeMap::new());
            }
            review.warnings.extend(refused_certificates());
            review.into_checks(&tls)
        });
        for (name, result) in checks.await.into_iter().flatten() {
            findings.set_check(name, result);
        }
    }
}

/// Logs the defects at startup. A member that has one may never join Raft and report its checks.
pub fn log_defects(config: &Config, tls: &Tls) {
    let mut review = Review::default();
    review.add_running(config, tls, config.members.len());
    for problem in review.problems.iter().chain(&review.warnings) {
        tracing::warn!(problem, "this member's certificate does not verify");
    }
}
