//! Runs the endpoint's addresses and pooler on this host, and the pooler in `pgbouncer.local`.

mod addresses;
mod announcements;
mod claims;
mod connections;
mod inputs;
mod lost_clients;
mod lost_members;
mod previous_clients;
mod profile;
mod services;
mod supervisor;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::address::Address;
use cluster_core::base::finding::Code;
use cluster_core::base::lease::BootTime;
use cluster_core::features::endpoint::state::setting::Endpoint;
use cluster_pooler::console::Console;
use cluster_pooler::driver::{Driver, DriverState, Files};
use cluster_pooler::publish;
use cluster_pooler::route::{self, Answer, Holder, Plan, Source};
use cluster_postgres::Postgres;
use cluster_proto::v1::{PollPrimaryRequest, PoolerInstruction};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::pgbouncer::{Coordinator, Poller};
use crate::config::PgbouncerConfig;
use crate::fencing::lease::LeaseView;
use crate::peer::client::{Peers, Target};
use crate::reconcile::background::Findings;
use crate::reconcile::local_status::LocalStatus;
use crate::sys::secret::ClusterSecret;
use crate::sys::tasks::auxiliary;

/// The loop that polls has a shorter timeout.
const CALL_LIMIT: Duration = Duration::from_secs(5);

/// What the tasks of this module share.
pub struct EndpointTasks {
    /// The local PostgreSQL.
    pub postgres: Postgres,
    /// The latest status.
    pub status: watch::Receiver<Arc<LocalStatus>>,
    /// Whether its cluster state has caught up with the leader's.
    pub is_current: watch::Receiver<bool>,
    /// Whether the member is leaving.
    pub leaving: watch::Receiver<bool>,
    /// The local view of the lease.
    pub lease: Arc<dyn LeaseView>,
    /// Calls the primary, on connections of its own.
    pub peers: Peers,
    /// Answers while this member is the primary.
    pub coordinator: Coordinator,
    /// The poolers' passwords are derived from it.
    pub secret: ClusterSecret,
    /// Where this daemon serves HTTP.
    pub http: SocketAddr,
    /// Receives the check and the report.
    pub findings: Arc<Findings>,
}

impl EndpointTasks {
    /// Spawns the tasks. The poolers run on `runtime`, which never waits for a disk.
    pub fn start(
        self,
        configured: Option<&PgbouncerConfig>,
        runtime: &Handle,
        io_runtime: &Handle,
    ) {
        let tasks = Arc::new(self);
        io_runtime.spawn(auxiliary(
            "pooler profile",
            Arc::clone(&tasks),
            Self::maintain_profile,
        ));
        runtime.spawn(auxiliary(
            Code::Endpoint.name(),
            Arc::clone(&tasks),
            Self::supervise,
        ));
        runtime.spawn(auxiliary(
            Code::EndpointAddresses.name(),
            Arc::clone(&tasks),
            Self::maintain_addresses,
        ));
        io_runtime.spawn(auxiliary(
            "lost clients",
            Arc::clone(&tasks),
            Self::end_lost_sessions,
        ));
        io_runtime.spawn(auxiliary(
            "lost members",
            Arc::clone(&tasks),
            Self::end_sessions_of_lost_members,
        ));
        let local = configured.and_then(|config| {
            let local = config.local.as_ref()?;
            let address: Address = local.address.parse().ok()?;
            let console = Console::over_tcp(&address, &config.user, config.password.as_ref());
            Some((console, local.include_file.clone()))
        });
        if let Some((console, file)) = local {
            runtime.spawn(auxiliary(
                "local pooler",
                (tasks, console, file),
                |(tasks, console, file)| async move {
                    let driver = Driver::new(console, Files::Included(file));
                    let (plans, states) = (watch::Sender::default(), watch::Sender::default());
                    Box::pin(tasks.follow(driver, false, plans, states)).await;
                },
            ));
        }
    }

    /// Makes `driver` follow the primary. Only the endpoint's pooler stops with the member, and has
    /// its long transactions waited for.
    async fn follow(
        &self,
        driver: Driver,
        is_endpoint: bool,
        plans: watch::Sender<Plan>,
        states: watch::Sender<DriverState>,
    ) {
        let (sources, answers) = (watch::Sender::default(), watch::Sender::<Answer>::default());
        let poll = |holder, request| {
            let request = PollPrimaryRequest {
                pooler: if is_endpoint { "endpoint" } else { "local" }.to_owned(),
                is_awaited: is_endpoint,
                ..request
            };
            self.poll(holder, request)
        };
        let (answered, planned) = (answers.subscribe(), plans.subscribe());
        let derive_source = async {
            let mut status = self.status.clone();
            loop {
                let latest = Arc::clone(&status.borrow_and_update());
                let source = match is_endpoint && *self.leaving.borrow() {
                    true => Source::Off,
                    false => source(&latest, self.lease.now(), *self.is_current.borrow()),
                };
                publish(&sources, source);
                if status.changed().await.is_err() {
                    return;
                }
            }
        };
        tokio::select! {
            () = derive_source => {}
            () = Box::pin(route::follow(sources.subscribe(), answered, plans, poll)) => {}
            () = Box::pin(driver.run(planned, answers, states)) => {}
        }
    }

    async fn poll(
        &self,
        holder: Holder,
        request: PollPrimaryRequest,
    ) -> Result<PoolerInstruction, String> {
        let status = self.latest();
        if holder.member == status.me.as_str() {
            let poller = Poller::Member(status.me.clone(), request.pooler.clone());
            let (updates, lease) = (self.status.clone(), self.lease.as_ref());
            return Ok(self.coordinator.poll(poller, request, updates, lease).await);
        }
        let mut members = status.state.members.iter();
        let found = members.find(|(name, _)| name.as_str() == holder.member);
        let ((name, member), identity) = found
            .zip(status.state.identity.as_ref())
            .ok_or("it is not a member")?;
        let address = &member.addresses.peer;
        let call = self.peers.poll_primary(
            Target {
                identity,
                name,
                address,
            },
            request,
            CALL_LIMIT,
        );
        call.await.map_err(|error| error.to_string())
    }

    /// A member that was removed has no endpoint.
    fn setting(&self) -> Option<Endpoint> {
        let status = self.latest();
        let is_member = status.state.members.contains_key(&status.me);
        status.state.settings.endpoint.clone().filter(|_| is_member)
    }

    /// A state that is still being replayed may lack the setting.
    fn knows_setting(&self, status: &LocalStatus) -> bool {
        *self.is_current.borrow() || is_isolated(status, self.lease.now())
    }

    fn latest(&self) -> Arc<LocalStatus> {
        Arc::clone(&self.status.borrow())
    }
}

/// Whether this member has lost touch with the cluster for longer than a blip, so that it gives up its
/// clients.
fn is_isolated(status: &LocalStatus, now: BootTime) -> bool {
    status.isolated_for(now) > status.times.lost_after()
}

fn source(status: &LocalStatus, now: BootTime, is_current: bool) -> Source {
    let state = &status.state;
    if is_isolated(status, now) {
        return Source::Off;
    }
    if !is_current {
        return Source::Unknown;
    }
    if state.settings.standby_cluster.is_some() || state.is_stopped() {
        return Source::Off;
    }
    let holder = state.granted().and_then(|granted| {
        Some(Holder {
            epoch: granted.epoch.0,
            member: granted.holder.to_string(),
            postgres: state
                .members
                .get(&granted.holder)?
                .addresses
                .postgres
                .parse()
                .ok()?,
        })
    });
    holder.map_or(Source::NoPrimary, |holder| Source::Granted {
        holder,
        is_open: status.has_open_primary(now),
    })
}
