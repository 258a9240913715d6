//! Test fixture for the APIs: the HTTP and gRPC listeners over a synthetic `LocalStatus`, lease and
//! proposer, without Raft or PostgreSQL.
#![allow(dead_code)]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use axum::http::HeaderMap;
use cluster_core::base::durability::Mode;
use cluster_core::base::lease::{BootTime, Holder, Preset};
use cluster_core::base::postgres::{Primary, Receiver, Sender, Standby, Stopped};
use cluster_core::base::wal::tail::WalTail;
use cluster_core::cluster::command::{COMMAND_VERSION, InitialMember};
use cluster_core::cluster::state::Identity;
use cluster_core::features::failover::commands::Grant;
use cluster_core::features::planned_work::state::request::Step;
use cluster_core::features::replication::state::sync_standbys::{
    ObservedStandby, SyncReport, VerifiedQuorum,
};
use cluster_core::*;
use cluster_core::{Cause, Command, ReceivedReport, StampedCommand, apply};
use clusterd::api::error::OpError;
use clusterd::api::options::Options;
use clusterd::api::server::{Dependencies, Listeners};
use clusterd::features::membership::local_control::{Diagnostics, LocalControl};
use clusterd::fencing::lease::LeaseView;
use clusterd::peer::messages::{
    AgedVerdict, MergedView, NotLeader, PeerBackend, ProposeError, RefusalCode, RenewAnswer,
    RenewRequest, VerdictLine,
};
use clusterd::reconcile::local_status::{
    Candidate, FailoverForecast, LocalStatus, Propose, RaftSummary, SettingsValidation,
    ValidateSettings,
};
use clusterd::sys::secret::{AdminToken, ClusterSecret};
use clusterd::sys::tls::Tls;
use tokio::sync::watch;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

pub const TOKEN: &str = "open sesame";
pub const SECRET: &[u8] = b"0123456789abcdef";
/// The fixed time of every test's clock.
pub const NOW: BootTime = BootTime(Duration::from_secs(1000));

pub fn name(text: &str) -> MemberName {
    text.parse().expect("member name")
}

pub fn identity() -> Identity {
    Identity {
        id: ClusterId("c0ffee".to_owned()),
        name: "batman".parse().expect("cluster name"),
        generation: Generation(1),
    }
}

fn incarnation_of(member: &str) -> Incarnation {
    Incarnation(u32::from(member.as_bytes()[0]))
}

fn addresses(member: &str) -> Addresses {
    let host = u32::from(member.as_bytes()[0] - b'a') + 1;
    Addresses {
        peer: format!("10.0.0.{host}:8009"),
        http: format!("10.0.0.{host}:8008"),
        postgres: format!("10.0.0.{host}:5432"),
        // Only member a has a connection pooler.
        proxy: match member {
            "a" => "10.0.0.1:6432".to_owned(),
            _ => String::new(),
        },
    }
}

/// Applies a command as if it were the next log entry.
pub fn step(state: &mut ClusterState, index: &mut u64, command: Command) {
    *index += 1;
    let stamp = StampedCommand {
        version: COMMAND_VERSION,
        at_unix_ms: 1_795_304_110_000 + *index,
        command,
    };
    apply(state, *index, &stamp).expect("a valid command");
}

/// Builds a state with data members a and b and witness w, where `primary` holds the activated
/// epoch 1 on timeline 2. Also returns the last applied index.
pub fn formed_state(primary: &str) -> (ClusterState, u64) {
    let (mut state, mut index) = (ClusterState::default(), 0);
    let founder = |member: &str, node, kind| InitialMember {
        name: name(member),
        node: NodeId(node),
        kind,
        peer: addresses(member).peer,
    };
    let members = vec![
        founder("a", 1, MemberKind::Database),
        founder("b", 2, MemberKind::Database),
        founder("w", 3, MemberKind::Witness),
    ];
    let settings = Box::new(Settings {
        mode: Mode::Async,
        ..Settings::default()
    });
    step(
        &mut state,
        &mut index,
        Command::Form {
            requires_tls: false,
            identity: identity(),
            members,
            settings,
        },
    );
    for member in ["a", "b"] {
        let incarnation = Some(incarnation_of(member));
        let (addresses, tags) = (addresses(member), Tags::default());
        let describe = Command::Describe {
            member: name(member),
            addresses,
            tags,
            incarnation,
        };
        step(&mut state, &mut index, describe);
    }
    let member = name(primary);
    step(
        &mut state,
        &mut index,
        Command::Initialize {
            member: member.clone(),
        },
    );
    let made = Command::Initialized {
        member: member.clone(),
        system_identifier: 77,
        timeline: TimelineId(1),
    };
    step(&mut state, &mut index, made);
    let grant = Grant {
        epoch: Epoch(1),
        member: member.clone(),
        incarnation: incarnation_of(primary),
        timeline: TimelineId(2),
        parent: TimelineId(1),
        start: Lsn(0x300_0000),
        first_quorum: SyncQuorum {
            id: SyncQuorumId(1),
            epoch: Epoch(1),
            k: 0,
            set: BTreeMap::new(),
        },
        sealed: Vec::new(),
        live: Vec::new(),
        reason: Cause::FirstPrimary,
        loss: None,
        loss_period_ms: None,
        last_write_unix_ms: None,
        continues: false,
    };
    step(&mut state, &mut index, Command::Grant(Box::new(grant)));
    let promoted = Command::Promoted {
        epoch: Epoch(1),
        member,
        fork: Lsn(0x300_0060),
    };
    step(&mut state, &mut index, promoted);
    let activate = Command::Activate {
        epoch: Epoch(1),
        rule: SyncQuorumId(1),
        at: Lsn(0x300_0060),
        by: BTreeMap::new(),
    };
    step(&mut state, &mut index, activate);
    (state, index)
}

/// Activates a sync quorum of `k` out of member a and `also`.
pub fn with_rule(state: &mut ClusterState, k: u32, also: &[&str]) {
    let set = also
        .iter()
        .chain(&["a"])
        .map(|member| (name(member), incarnation_of(member)))
        .collect();
    state.live_quorums = vec![SyncQuorum {
        id: SyncQuorumId(2),
        epoch: Epoch(1),
        k,
        set,
    }];
}

/// Switches a status in which a is primary to mode sync: quorum 2 requires b, and b acknowledges
/// commits.
pub fn in_sync(mut board: LocalStatus) -> LocalStatus {
    let mut state = (*board.state).clone();
    state.settings.mode = Mode::Sync;
    state.live_quorums = vec![SyncQuorum {
        id: SyncQuorumId(2),
        epoch: Epoch(1),
        k: 1,
        set: BTreeMap::from([(name("b"), incarnation_of("b"))]),
    }];
    state.last_quorum = SyncQuorumId(2);
    board.state = Arc::new(state);
    board.own.sync = Some(SyncReport {
        epoch: Epoch(1),
        started_unix_ms: 1_795_304_110_123,
        given: SyncQuorumId(2),
        proven: Some(VerifiedQuorum {
            rule: SyncQuorumId(2),
            x: Lsn(0x3ff_0000),
        }),
        unusable: None,
        standbys: vec![ObservedStandby {
            member: name("b"),
            incarnation: incarnation_of("b"),
            is_connected: true,
            proven_for_ms: Some(60_000),
            late_for_ms: Some(120),
            has_failed: false,
        }],
    });
    board
}

pub fn primary() -> PostgresStatus {
    PostgresStatus::Primary(Primary {
        timeline: TimelineId(2),
        flushed: Lsn(0x400_0000),
        fork: Some(Lsn(0x300_0060)),
        is_open: true,
        has_signal: true,
        sync_names: String::new(),
        senders: vec![Sender {
            application_name: "b~00000062~1".to_owned(),
            user: "replicator".to_owned(),
            client: "10.0.0.2".to_owned(),
            state: "streaming".to_owned(),
            sync_state: "async".to_owned(),
            sync_priority: 0,
            sent: Lsn(0x400_0000),
            flushed: Lsn(0x400_0000),
            replayed: Lsn(0x400_0000),
            started_unix_ms: 1_795_304_110_000,
            slot: Some("clusterd_b".to_owned()),
            pid: 4711,
        }],
        prepared_transactions: 0,
        oldest_transaction_ms: 0,
        oldest_wal: None,
        started_unix_ms: 1_795_304_110_123,
    })
}

pub fn standby(is_streaming: bool, replayed: u64) -> PostgresStatus {
    PostgresStatus::Standby(Standby {
        timeline: TimelineId(2),
        received: Some(Lsn(0x3ff_0000)),
        replayed: Lsn(replayed),
        replay_delay_ms: Some(3),
        replayed_at_unix_ms: Some(1_795_304_110_500),
        replay_paused: false,
        replay_is_held: false,
        replay_is_slow: false,
        has_low_parameter: false,
        is_out_of_wal: false,
        has_frozen_receiver: false,
        unattached_for_ms: None,
        archive_silent_for_ms: None,
        is_archive_only: false,
        receiver: Some(Receiver {
            pid: 1,
            is_streaming,
            timeline: TimelineId(2),
            flushed: Lsn(0x3ff_0000),
            latest_end: Lsn(0x400_0000),
        }),
        at_end_of_wal: true,
        follows: Some(cluster_core::base::postgres::Follows {
            member: name("a"),
            epoch: Epoch(1),
        }),
        started_unix_ms: 1_795_304_110_123,
    })
}

pub fn stopped() -> PostgresStatus {
    PostgresStatus::Stopped(Stopped {
        restartable: None,
        clean: true,
        was_in_recovery: true,
        checkpoint_timeline: TimelineId(2),
        checkpoint: Lsn(0x3ff_0000),
        min_recovery_end: Lsn(0x3ff_0000),
        min_recovery_timeline: Some(TimelineId(2)),
        has_signal: true,
    })
}

pub fn report(member: &str, node: u64, postgres: PostgresStatus) -> MemberReport {
    MemberReport {
        member: name(member),
        node: NodeId(node),
        daemon_start: "boot/1".to_owned(),
        version: "0.1.0".to_owned(),
        addresses: addresses(member),
        tags: Tags::default(),
        incarnation: Some(incarnation_of(member)),
        system_identifier: Some(77),
        server_version: Some(150_020),
        postgres,
        min_epoch: Epoch(1),
        used: Epoch(1),
        seal: None,
        set_is_empty: false,
        lease_left_ms: None,
        applied_index: 9,
        not_promotable: Vec::new(),
        health: Default::default(),
        busy: None,
        hears: Vec::new(),
        drained: None,
        done_request: None,
        sync: None,
        checkpointed: Epoch(1),
        verdict: "all is well".to_owned(),
    }
}

/// Builds member a's `LocalStatus` in a cluster whose primary is `primary_name`. `own` is the
/// status of a's PostgreSQL.
pub fn board(primary_name: &str, own: PostgresStatus) -> LocalStatus {
    let (state, applied_index) = formed_state(primary_name);
    let other = if primary_name == "b" {
        primary()
    } else {
        standby(true, 0x3ff_0000)
    };
    let seen = |report| ReceivedReport::new(report, Duration::from_millis(100));
    let reports = [
        seen(report("b", 2, other)),
        seen(report("w", 3, PostgresStatus::Empty)),
    ];
    LocalStatus {
        me: name("a"),
        state: Arc::new(state),
        applied_index,
        times: Preset::Lan.times(),
        raft: RaftSummary {
            me: Some(NodeId(1)),
            term: 4,
            leader: Some(NodeId(3)),
            voters: vec![NodeId(1), NodeId(2), NodeId(3)],
            renewals_refused: 5,
            elections_won: 2,
            ..RaftSummary::default()
        },
        own: report("a", 1, own),
        refreshed_at: NOW,
        postgres_answered_at: Some(NOW.before(Duration::from_millis(200))),
        reports: Arc::new(
            reports
                .into_iter()
                .map(|seen| (seen.report.member.clone(), seen))
                .collect(),
        ),
        merged_at: NOW,
        verdicts: vec![VerdictLine {
            rule: "failover".to_owned(),
            code: "primary-healthy".to_owned(),
            text: "the primary renews its lease".to_owned(),
            since: NOW.before(Duration::from_secs(7)),
        }],
        not_granted: vec!["real-time priority".to_owned()],
        failovers: BTreeMap::from([("primary-silent".to_owned(), 1)]),
        callbacks: Vec::new(),
        webhooks: Vec::new(),
        joiners: Vec::new(),
        leader_index: Some(applied_index),
        other_site: Arc::default(),
    }
}

/// Returns a lease of epoch 1 with `left` remaining.
pub fn lease_left(left: Duration) -> Holder {
    Holder {
        epoch: Epoch(1),
        valid_until: NOW.after(left),
        renewed_at: NOW,
        has_lapsed: false,
    }
}

/// Stands in for Raft, the control loops and the lease thread.
pub struct World {
    pub board: watch::Sender<Arc<LocalStatus>>,
    pub holder: Mutex<Holder>,
    pub proposed: Mutex<Vec<Command>>,
    pub answer: Mutex<Script>,
    /// Directory for snapshot files.
    pub snapshots: tempfile::TempDir,
}

/// The scripted outcome of a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Script {
    /// The command is applied, and a request then completes.
    Succeeds,
    /// The command is applied, and a request then fails.
    Fails,
    /// The command is applied, and a request stays open.
    Hangs,
    NoLeader,
    Unknown,
}

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("not poisoned")
}

impl World {
    pub fn new(board: LocalStatus) -> Arc<World> {
        Arc::new(World {
            board: watch::channel(Arc::new(board)).0,
            holder: Mutex::new(lease_left(Duration::from_secs(2))),
            proposed: Mutex::default(),
            answer: Mutex::new(Script::Succeeds),
            snapshots: tempfile::tempdir().expect("a directory"),
        })
    }

    pub fn show(&self, board: LocalStatus) {
        self.board.send_replace(Arc::new(board));
    }

    pub fn now(&self) -> Arc<LocalStatus> {
        Arc::clone(&self.board.borrow())
    }

    fn apply(&self, command: Command) -> Result<(), cluster_core::Rejected> {
        let mut board = (*self.now()).clone();
        let mut state = (*board.state).clone();
        board.applied_index += 1;
        let stamp = StampedCommand {
            version: COMMAND_VERSION,
            at_unix_ms: 1,
            command,
        };
        apply(&mut state, board.applied_index, &stamp)?;
        board.state = Arc::new(state);
        self.show(board);
        Ok(())
    }

    /// Simulates the effect of a switchover on the cluster state.
    fn move_primary(&self, to: &MemberName) {
        let mut board = (*self.now()).clone();
        let mut state = (*board.state).clone();
        if let Some(epoch_state) = &mut state.latest_epoch {
            epoch_state.epoch = epoch_state.epoch.next();
            epoch_state.holder = to.clone();
        }
        board.state = Arc::new(state);
        self.show(board);
    }
}

impl LeaseView for World {
    fn holder(&self) -> Holder {
        *lock(&self.holder)
    }

    fn now(&self) -> BootTime {
        NOW
    }

    fn first_renewal(&self) -> Option<Duration> {
        Some(Duration::from_millis(120))
    }
}

#[async_trait]
impl Propose for World {
    async fn propose(&self, command: Command) -> Result<(), ProposeError> {
        let script = *lock(&self.answer);
        match script {
            Script::NoLeader => return Err(ProposeError::NoLeader("nobody answers".to_owned())),
            Script::Unknown => return Err(ProposeError::Unknown),
            Script::Succeeds | Script::Fails | Script::Hangs => {}
        }
        let before = self.now().state.requests.len();
        self.apply(command.clone())
            .map_err(ProposeError::Rejected)?;
        lock(&self.proposed).push(command.clone());
        let Command::Ask { id, kind, .. } = command else {
            return Ok(());
        };
        if self.now().state.requests.len() == before {
            return Ok(());
        }
        let to = match &kind {
            RequestKind::Switchover { to: Some(to) } | RequestKind::Failover { to } => to.clone(),
            _ => name("b"),
        };
        let outcome = match script {
            Script::Succeeds => RequestOutcome::Done {
                text: "as asked".to_owned(),
            },
            Script::Fails => RequestOutcome::Failed {
                why: "it did not want to".to_owned(),
            },
            _ => return Ok(()),
        };
        if kind.moves_primary() {
            let step = Step::Prepare { to: to.clone() };
            self.apply(Command::Step {
                id: id.clone(),
                step,
            })
            .map_err(ProposeError::Rejected)?;
            if script == Script::Succeeds {
                self.move_primary(&to);
            }
        }
        self.apply(Command::End { id, outcome })
            .map_err(ProposeError::Rejected)
    }
}

#[async_trait]
impl LocalControl for World {
    async fn leave(&self, by: &str, _limit: Duration) -> Result<String, OpError> {
        Ok(format!("left for {by}"))
    }

    fn set_log_level(&self, level: &str) -> Result<(), OpError> {
        if level == "nonsense!" {
            Err(OpError::Invalid(vec!["not a filter".to_owned()]))
        } else {
            Ok(())
        }
    }

    async fn collect(&self, mut also: Vec<(String, String)>) -> Diagnostics {
        also.push(("config.toml".to_owned(), "name = \"a\"\n".to_owned()));
        Diagnostics {
            files: also,
            problems: vec!["no control data".to_owned()],
        }
    }
}

impl FailoverForecast for World {
    fn explain(&self, _board: &LocalStatus) -> Vec<(String, String)> {
        vec![(
            "would-grant".to_owned(),
            "b would become primary".to_owned(),
        )]
    }

    fn candidates(&self, board: &LocalStatus) -> Vec<Candidate> {
        let holder = board
            .state
            .granted()
            .map(|epoch_state| epoch_state.holder.clone());
        board
            .state
            .databases()
            .filter(|(member, _)| Some(*member) != holder.as_ref())
            .map(|(member, _)| Candidate {
                member: member.clone(),
                reasons: Vec::new(),
            })
            .collect()
    }
}

#[async_trait]
impl ValidateSettings for World {
    async fn probe_source(
        &self,
        _: &cluster_core::base::remote_primary::RemotePrimary,
    ) -> Option<cluster_core::features::sites::state::RemoteProbe> {
        None
    }

    async fn validate_settings(&self, settings: &Settings) -> SettingsValidation {
        let mut tried = SettingsValidation::default();
        for problem in PeerBackend::try_parameters(self, settings.clone()).await {
            tried.problems.push(format!("a: {problem}"));
        }
        tried
            .unchecked
            .push("not tried on b: it is away".to_owned());
        tried
    }
}

#[async_trait]
impl PeerBackend for World {
    async fn compare_files(&self, _: Vec<u8>) -> Result<Vec<u8>, String> {
        Err("this member has no files".to_owned())
    }

    async fn read_upgrade_package(&self, _: MemberName, _: u64) -> Result<Vec<u8>, String> {
        Err("no upgrade".to_owned())
    }

    async fn read_wal(&self, _: MemberName, _: WalTail) -> Result<Vec<u8>, String> {
        Err("this member has no WAL".to_owned())
    }

    /// Simulates a PostgreSQL server that accepts only `work_mem`.
    async fn try_parameters(&self, settings: Settings) -> Vec<String> {
        let unknown = settings
            .parameters
            .keys()
            .filter(|name| *name != "work_mem");
        unknown
            .map(|name| format!("unrecognized configuration parameter \"{name}\""))
            .collect()
    }

    async fn report(&self, report: MemberReport) -> Result<MergedView, NotLeader> {
        if *lock(&self.answer) == Script::NoLeader {
            let why = "a follows w".to_owned();
            return Err(NotLeader {
                leader: Some(name("w")),
                why,
            });
        }
        let now = NOW;
        let board = self.now();
        let age = Duration::from_millis(1);
        Ok(MergedView {
            quorum_age: None,
            leader: board.me.clone(),
            term: board.raft.term,
            reports: BTreeMap::from([(report.member.clone(), ReceivedReport::new(report, age))]),
            verdicts: board
                .verdicts
                .iter()
                .map(|line| AgedVerdict::of(line, now))
                .collect(),
            failovers: board.failovers.clone(),
            applied_index: board.applied_index,
            asked_to_lead: None,
        })
    }

    async fn propose(&self, _from: MemberName, command: Command) -> Result<(), ProposeError> {
        Propose::propose(self, command).await
    }

    async fn renew(&self, request: RenewRequest) -> RenewAnswer {
        if request.epoch == Epoch(1) {
            let lease = Duration::from_millis(3000);
            return RenewAnswer::Confirmed {
                lease,
                newest_quorum: SyncQuorumId(1),
            };
        }
        RenewAnswer::Refused {
            code: RefusalCode::Revoked,
            newer_epoch: Some(Epoch(1)),
            leader: Some(name("w")),
        }
    }
}

/// The running HTTP and gRPC listeners, stopped on drop.
pub struct Running {
    pub http: SocketAddr,
    pub grpc: SocketAddr,
    stop: watch::Sender<bool>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.stop.send_replace(true);
    }
}

pub async fn serve(world: &Arc<World>, token: Option<&str>, tls: Option<Tls>) -> Running {
    let token = token.map(AdminToken::new);
    serve_with(world, options(token, tls)).await
}

/// Returns listener options that use free ports.
/// The token of a member's host, which has the role viewer.
pub fn viewer_token() -> String {
    ClusterSecret::new(SECRET).host_tokens().swap_remove(0)
}

/// A channel that sends [`viewer_token`] with each read that has no other token.
pub type Reader = InterceptedService<Channel, fn(Request<()>) -> Result<Request<()>, Status>>;

pub async fn channel(running: &Running) -> Reader {
    let endpoint = Endpoint::from_shared(format!("http://{}", running.grpc)).expect("an address");
    let channel = endpoint.connect().await.expect("listening");
    InterceptedService::new(channel, |mut request| {
        let method = request.extensions().get::<tonic::GrpcMethod>();
        let verbs = ["Get", "List", "Explain", "Follow", "LocalMayRestart"];
        let is_read =
            method.is_some_and(|it| verbs.iter().any(|verb| it.method().starts_with(verb)));
        if is_read && !request.metadata().contains_key("authorization") {
            let value = format!("Bearer {}", viewer_token())
                .parse()
                .expect("metadata");
            request.metadata_mut().insert("authorization", value);
        }
        Ok(request)
    })
}

pub fn options(token: Option<AdminToken>, tls: Option<Tls>) -> Options {
    Options {
        http: "127.0.0.1:0".to_owned(),
        grpc: "127.0.0.1:0".to_owned(),
        headers: HeaderMap::new(),
        access: clusterd::api::access::Policy::default(),
        tls: tls.unwrap_or_default(),
        token,
        secret: ClusterSecret::new(SECRET),
    }
}

pub async fn serve_with(world: &Arc<World>, options: Options) -> Running {
    let listeners = Listeners::open(&options).await.expect("two free ports");
    let (http, grpc) = listeners.addresses().expect("bound");
    let (stop, stopping) = watch::channel(false);
    let parts = Dependencies {
        local_status: world.board.subscribe(),
        lease: world.clone(),
        propose: world.clone(),
        peer: world.clone(),
        validator: world.clone(),
        local: world.clone(),
        forecast: world.clone(),
        backups: None,
        restores: None,
        repository_setup: None,
        upstream: None,
        upstream_archive: None,
        recoverer: None,
        replication_roles: None,
        snapshots: clusterd::features::snapshots::ops::SnapshotStore {
            directory: world.snapshots.path().to_owned(),
            recipients: Vec::new(),
        },
        coordinator: Default::default(),
        audit: clusterd::features::security::audit::AuditLog::default(),
        extend: Box::new(|_| {}),
    };
    tokio::spawn(async move {
        listeners
            .serve(options, parts, stopping)
            .await
            .expect("serves until it is stopped");
    });
    Running { http, grpc, stop }
}
