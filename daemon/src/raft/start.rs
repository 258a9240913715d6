//! Starts the [`ClusterStore`]: opens the storage, obtains an identity and starts openraft.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::lease::{LeaseTimes, Preset};
use cluster_core::{Command, MemberName, NodeId};
use cluster_host::clock::millis;
use openraft::error::{InitializeError, RaftError};
use openraft::{Config, SnapshotPolicy, StorageHelper};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::channels::Channels;
use super::failure::{Failure, OnFailure};
use super::leadership::heartbeat::HeartbeatSchedule;
use super::leadership::node::Shared;
use super::leadership::ticker::Ticker;
use super::membership::formation::{self, JoinClient};
use super::membership::versions::{self, OlderMember};
use super::membership::{DataDir, GroupError, JoinHandler, Joiner, ListedMember, MemberList};
use super::results::{MembershipError, Role};
use super::storage::log_store::LogStore;
use super::storage::open::StoreError;
use super::storage::state_machine::StateMachine;
use super::store::ClusterStore;
use super::transport::append_stream::AppendStreams;
use super::transport::check_quorum::QuorumMonitor;
use super::transport::handshake::SeenMarks;
use super::transport::inbox::{Attached, Inbox};
use super::transport::locations::Locations;
use super::transport::locator::Locator;
use super::transport::network::{LinkFaults, Network, TransportContext};
use super::types::{Identity, PeerNode, Raft};

/// The number of entries between snapshots. The state is small, and frequent snapshots keep startup
/// short.
pub const SNAPSHOT_EVERY: u64 = 500;
/// Entries retained after a snapshot, for followers that lag slightly.
pub const KEEP_ENTRIES: u64 = 200;
/// A learner this many entries behind counts as caught up.
const LAG_ALLOWED: u64 = 50;
/// The snapshot bytes per message. JSON encoding makes the message about four times as large.
const SNAPSHOT_CHUNK: u64 = 128 * 1024;
/// The maximum number of entries per message. The log store also limits their bytes.
const MAX_PAYLOAD_ENTRIES: u64 = 64;

/// How long to wait for an exiting daemon process to release the files.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The options for starting Raft.
pub struct RaftOptions {
    /// The directory for the log, snapshot and mark. It must contain nothing else.
    pub directory: PathBuf,
    /// This member.
    pub member: MemberName,
    /// All members in the config file, including this one.
    pub members: Vec<ListedMember>,
    /// Allow two voters without a witness.
    pub accept_no_failover: bool,
    /// Never form a group: `members` only lists whom to ask for admission.
    pub join_only: bool,
    /// The state of the data directory.
    pub data_dir: DataDir,
    /// The TLS configuration for peer connections.
    pub tls: Option<crate::sys::tls::Connector>,
    /// The timing preset from the config file. A replicated preset in the store takes precedence.
    pub times: LeaseTimes,
    /// A preset whose Raft timers are used if they are faster than the cluster's.
    pub raft_preset: Option<Preset>,
    /// Called on a fatal error; must terminate the process.
    pub on_failure: OnFailure,
    /// Message loss injected by tests.
    pub faults: Option<Arc<dyn LinkFaults>>,
    /// [`SNAPSHOT_EVERY`], or less in tests.
    pub snapshot_every: u64,
    /// [`KEEP_ENTRIES`], or less in tests.
    pub keep_entries: u64,
}

/// Why Raft did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The member list is invalid.
    #[error(transparent)]
    Group(#[from] GroupError),
    /// The store cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The cluster still runs a release that is too old.
    #[error(transparent)]
    Older(#[from] OlderMember),
    /// openraft returned an error.
    #[error("could not start Raft: {0}")]
    Library(String),
}

/// Opens the store, forms or joins the group, and starts Raft.
///
/// `inbox` must already be served, because other members probe this one. This waits until the group
/// can form; [`Inbox::status`] reports what it is waiting for.
///
/// # Errors
///
/// [`StartError`]: this member must not vote.
pub async fn start(options: RaftOptions, inbox: Inbox) -> Result<ClusterStore, StartError> {
    let list = MemberList::new(
        &options.member,
        options.members.clone(),
        options.accept_no_failover || options.join_only,
    )?;
    let failure = Failure::new(Arc::clone(&options.on_failure));
    let (log, machine) = open(&options, &failure).await?;
    let was_pristine = log.is_pristine();
    let join_handler = JoinHandler::new(
        options.member.clone(),
        list,
        options.data_dir,
        log.clone(),
        inbox.status_sender(),
    );
    inbox.set_join_handler(join_handler.clone());
    let join_client = JoinClient {
        channels: Arc::new(Channels::default()),
        tls: options.tls.clone(),
        times: options.times,
        own: options.member.to_string(),
        secret: inbox.secret().clone(),
    };
    let identity = formation::find_identity(&join_handler, &join_client, options.join_only).await;
    let of_cluster = times_in_force(&options, &log, &machine);
    let faster = options
        .raft_preset
        .map(Preset::times)
        .filter(|own| own.election() < of_cluster.election());
    let opened = OpenedStore {
        times: faster.unwrap_or(of_cluster),
        log,
        machine,
        identity,
        failure,
        join_handler,
        join_client,
        was_pristine,
    };
    run(options, inbox, opened).await
}

async fn open(
    options: &RaftOptions,
    failure: &Failure,
) -> Result<(LogStore, StateMachine), StartError> {
    let (directory, member) = (options.directory.clone(), options.member.to_string());
    let failure = failure.clone();
    let open_once = move || {
        let log = LogStore::open(&directory, &member, failure.clone())?;
        let machine = StateMachine::open(&directory, &member, failure.clone())?;
        Ok::<_, StoreError>((log, machine))
    };
    let until = Instant::now() + LOCK_TIMEOUT;
    loop {
        let opened = tokio::task::spawn_blocking(open_once.clone()).await;
        match opened.map_err(|error| StartError::Library(error.to_string()))? {
            Err(StoreError::InUse { .. }) if Instant::now() < until => {
                tokio::time::sleep(LOCK_POLL_INTERVAL).await;
            }
            other => return Ok(other?),
        }
    }
}

struct OpenedStore {
    times: LeaseTimes,
    log: LogStore,
    machine: StateMachine,
    identity: Identity,
    failure: Failure,
    join_handler: JoinHandler,
    join_client: JoinClient,
    was_pristine: bool,
}

async fn run(
    options: RaftOptions,
    inbox: Inbox,
    opened: OpenedStore,
) -> Result<ClusterStore, StartError> {
    let OpenedStore {
        times,
        log,
        machine,
        identity,
        failure,
        join_handler,
        join_client,
        was_pristine,
    } = opened;
    let nodes = Box::pin(stored_nodes(log.clone(), machine.clone())).await?;
    if !versions::is_recorded(&log, &machine) {
        let others = nodes.iter().filter(|(id, _)| **id != identity.node_id);
        let others = Vec::from_iter(others.map(|(_, node)| node));
        Box::pin(versions::require_supported(&join_client, &others)).await?;
    }
    let own = options.members.iter().find(|it| it.name == options.member);
    let own = own.map_or_default(|own| own.address.clone());
    let quorum_monitor = Arc::new(QuorumMonitor::new(times));
    let links = Arc::new(TransportContext {
        identity: identity.clone(),
        secret: inbox.secret().clone(),
        tls: options.tls.clone(),
        times,
        store: log.clone(),
        seen: Arc::new(SeenMarks::default()),
        quorum_monitor: Arc::clone(&quorum_monitor),
        failure: failure.clone(),
        faults: options.faults.clone(),
        channels: Arc::clone(&join_client.channels),
        streams: AppendStreams::default(),
        locations: Locations::new(options.members.clone(), own, nodes.get(&identity.node_id)),
    });
    let raft = Raft::new(
        identity.node_id,
        Arc::new(config(&options, &times, &identity, was_pristine)?),
        Network {
            links: Arc::clone(&links),
        },
        log.clone(),
        machine.clone(),
    )
    .await
    .map_err(|fatal| StartError::Library(fatal.to_string()))?;

    // openraft forgets its leader lease on restart, so refuse votes until it would have expired. A
    // store that never voted has none.
    let now = Instant::now();
    let refuse_votes_until = if was_pristine {
        now
    } else {
        now + times.election_max
    };
    let elect_from = (!was_pristine).then(|| now + times.election_max * 2);
    let last_leader_contact = Arc::new(watch::channel(None).0);
    inbox.attach(Attached {
        raft: raft.clone(),
        links: Arc::clone(&links),
        applied: machine.watch(),
        refuse_votes_until,
        last_leader_contact: Arc::clone(&last_leader_contact),
    });
    let shared = Arc::new(Shared {
        raft,
        machine,
        log,
        inbox,
        identity: identity.clone(),
        times,
        quorum_monitor,
        links,
        role: watch::channel(Role::default()).0,
        last_leader_contact,
        failure,
        ticker: Mutex::default(),
        wake: Notify::new(),
        heartbeats: HeartbeatSchedule::default(),
        is_reporting: false.into(),
        last_elect: Mutex::default(),
        generation_checked_at: Mutex::default(),
        join_handler,
        join_client,
    });
    let start = format!("{}/{:016x}", super::boot_id(), rand::random::<u64>());
    let ticker = Ticker::new(Arc::clone(&shared), start, elect_from);
    let locator = Locator {
        raft: shared.raft.clone(),
        links: Arc::clone(&shared.links),
        applied: shared.machine.watch(),
    };
    let ticker = tokio::spawn(crate::sys::tasks::essential("Raft timers", async move {
        tokio::select! {
            () = Box::pin(ticker.run()) => {}
            () = Box::pin(locator.run()) => {}
        }
        // Raft has stopped for a cause that a restart would not repair, and that this process reports.
        std::future::pending().await
    }));
    *shared.ticker.lock() = Some(ticker);
    let store = ClusterStore { shared };
    if was_pristine && !identity.founders.is_empty() {
        store.initialize(&identity).await?;
    }
    Ok(store)
}

/// Reads the stored membership before openraft starts, because a former leader sends at once.
async fn stored_nodes(
    mut log: LogStore,
    mut machine: StateMachine,
) -> Result<BTreeMap<u64, PeerNode>, StartError> {
    let stored = StorageHelper::new(&mut log, &mut machine)
        .get_membership()
        .await;
    let stored = stored.map_err(|error| StartError::Library(error.to_string()))?;
    let nodes = stored.effective().membership().nodes();
    Ok(nodes.map(|(id, node)| (*id, node.clone())).collect())
}

fn config(
    options: &RaftOptions,
    times: &LeaseTimes,
    identity: &Identity,
    was_pristine: bool,
) -> Result<Config, StartError> {
    let config = Config {
        cluster_name: identity.cluster_id.clone(),
        heartbeat_interval: millis(times.heartbeat),
        election_timeout_min: millis(times.election_min),
        election_timeout_max: millis(times.election_max),
        install_snapshot_timeout: 5_000,
        max_payload_entries: MAX_PAYLOAD_ENTRIES,
        replication_lag_threshold: LAG_ALLOWED,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(options.snapshot_every),
        snapshot_max_chunk_size: SNAPSHOT_CHUNK,
        max_in_snapshot_log_to_keep: options.keep_entries,
        enable_elect: was_pristine,
        // The ticker schedules heartbeats instead.
        enable_heartbeat: false,
        ..Config::default()
    };
    config
        .validate()
        .map_err(|error| StartError::Library(error.to_string()))
}

/// The latest timing preset in the store. A preset change reaches the Raft timers when each daemon
/// next starts.
fn times_in_force(options: &RaftOptions, log: &LogStore, machine: &StateMachine) -> LeaseTimes {
    let state = machine.watch().borrow().state.clone();
    let stored = state.identity.as_ref().map(|_| state.settings.preset);
    let logged = log.last_command(|command| match command {
        Command::SetPreset { preset } => Some(*preset),
        Command::ChangeSettings { change, .. } => {
            let whole = change.whole.as_ref().map(|whole| whole.preset);
            change.preset.or(whole)
        }
        Command::Form { settings, .. } | Command::Restored { settings, .. } => {
            Some(settings.preset)
        }
        _ => None,
    });
    logged
        .or(stored)
        .map_or(options.times, |preset| preset.times())
}

impl ClusterStore {
    /// Initializes Raft with the founders, unless it is already initialized.
    async fn initialize(&self, identity: &Identity) -> Result<(), StartError> {
        let founders: BTreeMap<u64, PeerNode> = identity
            .founders
            .iter()
            .map(|founder| (founder.node_id, founder.node.clone()))
            .collect();
        match self.shared.raft.initialize(founders).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(StartError::Library(error.to_string())),
        }
    }

    /// Whether every other node answers that it supports this feature version.
    pub async fn all_support(&self, version: u32) -> bool {
        const ATTEMPTS: usize = 3;
        let mut unconfirmed = self.nodes();
        unconfirmed.remove(&self.identity().node_id);
        for _ in 0..ATTEMPTS {
            for (id, node) in unconfirmed.clone() {
                let reply = self
                    .shared
                    .join_client
                    .probe(&node.name, &node.address)
                    .await;
                if reply.is_ok_and(|reply| reply.feature_version >= version) {
                    unconfirmed.remove(&id);
                }
            }
        }
        unconfirmed.is_empty()
    }

    /// Members with an empty store that recently asked this member to join.
    pub fn joiners(&self) -> Vec<Joiner> {
        self.shared.join_handler.joiners(Duration::from_secs(10))
    }

    /// Assigns node id `new` to the empty store of `name` at `address`, and makes it a voter that
    /// replaces `old`, if given. Idempotent.
    ///
    /// # Errors
    ///
    /// [`MembershipError`]: the member is unreachable, its store is not empty, or it does not catch
    /// up.
    pub async fn admit_node(
        &self,
        name: &MemberName,
        address: &str,
        old: Option<NodeId>,
        new: NodeId,
        limit: Duration,
    ) -> Result<(), MembershipError> {
        let identity = Identity {
            node_id: new.0,
            founders: Vec::new(),
            ..self.shared.identity.clone()
        };
        self.shared
            .join_client
            .adopt(name.as_str(), address, &identity, None)
            .await
            .map_err(|cause| MembershipError::Refused(format!("{name} at {address}: {cause}")))?;
        let node = PeerNode {
            name: name.to_string(),
            address: address.to_owned(),
        };
        match old {
            Some(old) => self.replace_voter(old, new, node, limit).await,
            None => self.add_voter(new, node, limit).await,
        }
    }
}
