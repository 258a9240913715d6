//! Issues and renews this member's certificate, installs it for the listeners and PostgreSQL, and
//! reports that to the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use cluster_core::base::address::Address;
use cluster_core::features::security::commands::SecurityCommand;
use cluster_core::features::security::commands::tls::TlsCommand;
use cluster_core::features::security::state::tls::{Installed, TlsMode};
use cluster_core::features::sites::state::{AddressList, Pairing};
use cluster_core::{Addresses, ClusterState, MemberName, NodeId};
use cluster_host::clock::now_unix_ms;
use cluster_postgres::{BuiltInCertificates, Major, Postgres};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::authority::{create_authority, missing_copies, secret_ids};
use super::saved::{Saved, ServerCertificate};
use crate::raft::AppliedState;
use crate::reconcile::local_status::Propose;
use crate::sys::secret::ClusterSecret;
use crate::sys::tls::Tls;

/// How often the expiry and PostgreSQL's own `ssl` parameters are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay between two standbys' restarts of the WAL receiver, so that one keeps acknowledging.
const STAGGER: Duration = Duration::from_millis(700);

/// The task that makes this member follow the cluster's TLS state.
#[derive(Clone)]
pub struct CertificateInstaller {
    /// This member's name.
    pub me: MemberName,
    /// Its Raft node id.
    pub node: NodeId,
    /// Its advertised addresses.
    pub addresses: Addresses,
    /// Where the certificates are saved.
    pub state_dir: PathBuf,
    /// Decrypts the CA's key.
    pub secret: ClusterSecret,
    /// The listeners' certificates.
    pub tls: Tls,
    /// Whether the config file enables built-in TLS, also in a cluster that was formed without it.
    pub is_configured: bool,
    /// `None` on a witness.
    pub postgres: Option<Postgres>,
    /// The applied cluster state.
    pub state: watch::Receiver<Arc<AppliedState>>,
    /// Whether that state has caught up with the leader's.
    pub is_current: watch::Receiver<bool>,
    /// Proposes the reports.
    pub propose: Arc<dyn Propose>,
}

/// What has been installed. `None` means unknown, so the step is repeated.
#[derive(Default)]
struct Progress {
    listeners: Option<Saved>,
    on_disk: Option<Saved>,
    postgres: Option<BuiltInCertificates>,
    supports_ssl: Option<bool>,
}

impl CertificateInstaller {
    /// Runs until the cluster state is no longer published.
    pub async fn run(mut self) {
        let state_dir = self.state_dir.clone();
        let saved = tokio::task::spawn_blocking(move || Saved::read(&state_dir)).await;
        let saved = saved.ok().and_then(Result::ok);
        let is_unused = |postgres: &Postgres| !postgres.config().has_builtin_tls();
        let mut progress = Progress {
            listeners: saved.clone().filter(|saved| saved.mode == TlsMode::Off),
            on_disk: saved,
            postgres: (self.postgres.as_ref().is_some_and(is_unused))
                .then(BuiltInCertificates::default),
            supports_ssl: None,
        };
        let mut logged = String::new();
        // A state that is still being replayed could take TLS back to an earlier stage.
        while self.is_current.wait_for(|is_set| *is_set).await.is_ok() {
            let state = Arc::clone(&self.state.borrow_and_update().state);
            match Box::pin(self.follow(&state, &mut progress)).await {
                Ok(true) => logged.clear(),
                Ok(false) => {
                    sleep(RETRY_DELAY).await;
                    continue;
                }
                Err(error) => {
                    let error = format!("{error:#}");
                    if error != logged {
                        tracing::warn!(%error, "could not update the built-in TLS certificates");
                        logged = error;
                    }
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            }
            let is_enabled = state.security.tls.mode != TlsMode::Off;
            tokio::select! {
                changed = self.state.changed() => {
                    if changed.is_err() {
                        return;
                    }
                }
                () = sleep(CHECK_INTERVAL), if is_enabled => {}
            }
        }
    }

    /// Returns whether everything is installed and reported.
    async fn follow(&self, state: &ClusterState, progress: &mut Progress) -> anyhow::Result<bool> {
        let tls = &state.security.tls;
        if !state.members.contains_key(&self.me) {
            return Ok(true);
        }
        let known = progress.listeners.as_ref().or(progress.on_disk.as_ref());
        let (wanted, renewal) = self.wanted(state, known);
        self.install_for_listeners(&wanted, progress).await?;
        let installing = self.install_for_postgres(state, &wanted, progress);
        let Some(skips_postgres) = Box::pin(installing).await? else {
            return Ok(false);
        };
        if tls.revision == 0 && (tls.from_formation || self.is_configured) {
            let authority = create_authority(&self.secret, now_unix_ms())?;
            let by = format!("configuration of {}", self.me);
            let is_enabled = self.send(TlsCommand::Enable { authority, by }).await;
            if !is_enabled {
                // The command is refused until the last member has been upgraded.
                sleep(CHECK_INTERVAL).await;
            }
            return Ok(is_enabled);
        }
        if tls.mode == TlsMode::Off {
            return Ok(true);
        }
        let installed = Installed {
            node: self.node,
            revision: tls.revision,
            issuer: wanted.server.map(|server| server.issuer),
            secrets: secret_ids(&self.secret),
            skips_postgres,
        };
        let is_reported = self.report(state, installed).await?;
        let mut members = state.members.iter();
        if tls.is_starting() && members.all(|(name, it)| tls.is_complete_on(name, it.node)) {
            let (mode, by) = (TlsMode::Require, format!("configuration of {}", self.me));
            return Ok(self.send(TlsCommand::SetMode { mode, by }).await);
        }
        // A member that cannot renew still reports, so that the CA can be replaced.
        renewal.map(|()| is_reported)
    }

    /// What the listeners should use, and whether a renewal that was due succeeded.
    fn wanted(&self, state: &ClusterState, known: Option<&Saved>) -> (Saved, anyhow::Result<()>) {
        let tls = &state.security.tls;
        let Some(signing) = &tls.signing else {
            return (Saved::default(), Ok(()));
        };
        let (hosts, now) = (host_names(&self.me, &self.addresses, state), now_unix_ms());
        let mut server = known.and_then(|saved| saved.server.clone());
        server = server.filter(|server| tls.authorities().any(|it| it.id == server.issuer));
        let mut renewal = Ok(());
        let is_fresh = |server: &ServerCertificate| server.is_fresh(&signing.id, &hosts, now);
        if !server.as_ref().is_some_and(is_fresh) {
            match ServerCertificate::issue(signing, &self.secret, self.me.as_str(), &hosts, now) {
                Ok(issued) => {
                    tracing::info!(ca = %signing.id, "issued this member's server certificate");
                    server = Some(issued);
                }
                Err(error) => renewal = Err(anyhow::Error::new(error)),
            }
        }
        let wanted = Saved {
            mode: tls.mode,
            bundle: tls.bundle(),
            server,
        };
        (wanted, renewal)
    }

    /// The listeners come first, so that a full disk does not keep an old certificate in use.
    async fn install_for_listeners(
        &self,
        wanted: &Saved,
        progress: &mut Progress,
    ) -> anyhow::Result<()> {
        if progress.listeners.as_ref() != Some(wanted) {
            self.tls.set_builtin(wanted.for_listeners())?;
            progress.listeners = Some(wanted.clone());
            tracing::info!(
                mode = wanted.mode.as_str(),
                "applied the built-in TLS state"
            );
        }
        if progress.on_disk.as_ref() != Some(wanted) {
            let (saved, state_dir) = (wanted.clone(), self.state_dir.clone());
            let written = tokio::task::spawn_blocking(move || saved.write(&state_dir)).await?;
            written.context("could not save them in the state directory")?;
            progress.on_disk = Some(wanted.clone());
        }
        Ok(())
    }

    /// Returns whether PostgreSQL does without the certificate, or `None` if it is busy.
    async fn install_for_postgres(
        &self,
        state: &ClusterState,
        saved: &Saved,
        progress: &mut Progress,
    ) -> anyhow::Result<Option<bool>> {
        let Some(postgres) = &self.postgres else {
            return Ok(Some(false));
        };
        let mut wanted = BuiltInCertificates::default();
        if let Some(pairing) = &state.site.pairing {
            wanted.paired = pairing.server_cas();
            wanted.checks_paired_names = are_names_verifiable(state, pairing, postgres.major());
        }
        let mut skips_postgres = false;
        if saved.mode != TlsMode::Off {
            if progress.supports_ssl.is_none() {
                progress.supports_ssl = Some(Box::pin(postgres.supports_ssl()).await?);
            }
            let supports_ssl = progress.supports_ssl == Some(true);
            skips_postgres = !supports_ssl || postgres.config().has_own_ssl().await?;
            let server = saved.server.as_ref().filter(|_| supports_ssl);
            wanted.server = server.map(|server| format!("{}{}", server.certificate, server.key));
            let verifies = state.security.tls.verifies_replication() && !skips_postgres;
            wanted.trusted = verifies.then(|| saved.bundle.clone());
        }
        if progress.postgres.as_ref() == Some(&wanted) {
            return Ok(Some(skips_postgres));
        }
        // A switchover must not wait for a reload.
        if state.moving_request().is_some() {
            return Ok(None);
        }
        if postgres.config().would_reconnect(&wanted) {
            let position = state.databases().position(|(name, _)| *name == self.me);
            sleep(STAGGER * u32::try_from(position.unwrap_or(0)).unwrap_or(0)).await;
        }
        progress.postgres = None;
        if !Box::pin(postgres.install_builtin_tls(&wanted)).await? {
            return Ok(None);
        }
        progress.postgres = Some(wanted);
        Ok(Some(skips_postgres))
    }

    /// Proposes a report if the state lacks anything in it. Returns whether the state has it now.
    async fn report(&self, state: &ClusterState, installed: Installed) -> anyhow::Result<bool> {
        let tls = &state.security.tls;
        let mut encrypted_keys = BTreeMap::new();
        for authority in tls.authorities() {
            let copies = missing_copies(authority, &self.secret)?;
            if !copies.is_empty() {
                encrypted_keys.insert(authority.id.clone(), copies);
            }
        }
        // Applying any report removes those of former members.
        let mut reporters = tls.installed.keys();
        let has_former = reporters.any(|name| !state.members.contains_key(name));
        let is_recorded = tls.installed.get(&self.me) == Some(&installed);
        if is_recorded && encrypted_keys.is_empty() && !has_former {
            return Ok(true);
        }
        let command = TlsCommand::Report {
            member: self.me.clone(),
            installed,
            encrypted_keys,
        };
        Ok(self.send(command).await)
    }

    /// A failure is expected during an election or a rolling upgrade, and the caller retries.
    async fn send(&self, command: TlsCommand) -> bool {
        let proposal = self.propose.propose(SecurityCommand::Tls(command).into());
        matches!(timeout(PROPOSE_TIMEOUT, proposal).await, Ok(Ok(())))
    }
}

/// Whether the paired site's certificates name the hosts to which this site connects, in a form that
/// libpq checks. Its CA alone already proves that a server is one of its members.
fn are_names_verifiable(state: &ClusterState, pairing: &Pairing, major: Major) -> bool {
    let advertised = &pairing.other_postgres;
    let source = state
        .settings
        .standby_cluster
        .as_ref()
        .unwrap_or(advertised);
    let is_named = |host: &String| {
        advertised.hosts.contains(host)
            && (major.verifies_ip_addresses() || host.parse::<IpAddr>().is_err())
    };
    pairing.server_cas().is_some()
        && pairing.uses_advertised(AddressList::Postgres)
        && source.hosts.iter().all(is_named)
}

/// The names under which clients reach this member.
fn host_names(me: &MemberName, addresses: &Addresses, state: &ClusterState) -> Vec<String> {
    let advertised = [
        &addresses.peer,
        &addresses.http,
        &addresses.postgres,
        &addresses.proxy,
    ];
    let advertised = advertised
        .into_iter()
        .filter_map(|address| Some(address.parse::<Address>().ok()?.host().to_owned()));
    let local = [me.as_str(), "localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let endpoint = state
        .settings
        .endpoint
        .iter()
        .filter(|_| !addresses.postgres.is_empty());
    let shared = endpoint.flat_map(|endpoint| endpoint.hosts());
    let names: BTreeSet<String> = advertised.chain(local).chain(shared).collect();
    names.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use cluster_core::features::sites::state::{ReportVersion, Tracking};

    use super::*;

    #[test]
    fn names_are_checked_only_if_the_certificates_have_them() {
        let [(_, mut pairing), _] = crate::features::sites::link::tests::pair(b"one", b"two");
        let tracking = Tracking {
            version: Some(ReportVersion::default()),
            ..Tracking::default()
        };
        (pairing.other_cas, pairing.tracking) = (vec!["CA".to_owned()], Some(tracking.clone()));
        let mut state = ClusterState::default();
        assert!(are_names_verifiable(&state, &pairing, Major(13)));

        pairing.other_postgres = "10.0.0.1:5432".parse().unwrap();
        assert!(!are_names_verifiable(&state, &pairing, Major(14)));
        assert!(are_names_verifiable(&state, &pairing, Major(15)));

        state.settings.standby_cluster = "proxy:5432".parse().ok();
        assert!(!are_names_verifiable(&state, &pairing, Major(15)));
        state.settings.standby_cluster = None;
        pairing.tracking = Some(Tracking {
            overridden: [(AddressList::Postgres, Vec::new())].into(),
            ..tracking
        });
        assert!(!are_names_verifiable(&state, &pairing, Major(15)));
    }
}
