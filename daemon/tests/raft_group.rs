//! Tests a Raft group in one process, with real stores and gRPC over loopback, without PostgreSQL.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_core::base::durability::Mode;
use cluster_core::base::lease::{LeaseTimes, Preset};
use cluster_core::cluster::state::Identity as ClusterIdentity;
use cluster_core::features::failover::commands::Grant;
use cluster_core::{
    Cause, ClusterId, Command, Epoch, Generation, Incarnation, Lsn, MemberKind, MemberName, NodeId,
    SealReport, Settings, SyncQuorum, SyncQuorumId, TimelineId,
};
use cluster_proto::v1::ProbeRequest;
use cluster_proto::v1::raft_client::RaftClient;
use clusterd::api::raft;
use clusterd::peer::handshake;
use clusterd::raft::storage::{codec, log_store};
use clusterd::raft::{
    ClusterStore, DataDir, GroupStatus, Inbox, LinkFaults, ListedMember, ProposeError, RaftOptions,
    RenewRefused, StartError, membership, types,
};
use clusterd::sys::secret::{self, ClusterSecret};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Channel;

const LIMIT: Duration = Duration::from_secs(60);
const SECRET: &[u8] = b"a secret of the tests only";

/// Polls until `poll` returns `Ok`. On timeout, panics with the last error.
async fn wait_until<T, S: Debug>(what: &str, mut poll: impl FnMut() -> Result<T, S>) -> T {
    let until = Instant::now() + LIMIT;
    loop {
        match poll() {
            Ok(found) => return found,
            Err(seen) if Instant::now() > until => panic!("{what}: last saw {seen:?}"),
            Err(_) => sleep(Duration::from_millis(5)).await,
        }
    }
}

/// The directed links that drop all messages, and the delay on the others.
#[derive(Default)]
struct Cuts(Mutex<BTreeSet<(u64, u64)>>, Duration);

impl LinkFaults for Cuts {
    fn delay(&self) -> Duration {
        self.1
    }

    fn delivers(&self, from: u64, to: u64) -> bool {
        !self.0.lock().unwrap().contains(&(from, to))
    }
}

impl Cuts {
    fn cut(&self, from: u64, to: u64) {
        self.0.lock().unwrap().insert((from, to));
    }

    fn cut_both(&self, a: u64, b: u64) {
        self.cut(a, b);
        self.cut(b, a);
    }

    fn heal(&self) {
        self.0.lock().unwrap().clear();
    }
}

/// A host on which a member can run.
struct Host {
    name: MemberName,
    address: SocketAddr,
    /// Bound but not listening, so that no other test gets the port while this host is down.
    _reservation: tokio::net::TcpSocket,
    folder: PathBuf,
    running: Option<Running>,
}

struct Running {
    server: JoinHandle<()>,
    end_server: tokio::sync::oneshot::Sender<()>,
    inbox: Inbox,
    starting: Option<JoinHandle<Result<ClusterStore, StartError>>>,
    store: Option<ClusterStore>,
}

struct Group {
    hosts: Vec<Host>,
    cuts: Arc<Cuts>,
    failures: Arc<Mutex<Vec<String>>>,
    times: LeaseTimes,
    data_dirs: BTreeMap<String, DataDir>,
    snapshot_every: u64,
    join_only: bool,
    _folder: TempDir,
}

fn name(text: &str) -> MemberName {
    text.parse().unwrap()
}

impl Group {
    /// Creates hosts `a`, `b`, … with empty disks and nothing running.
    async fn of(count: usize) -> Group {
        // `RUST_LOG=openraft=info,clusterd=debug` shows what happened.
        let _ = tracing_subscriber::fmt()
            .with_env_filter(tracing_subscriber::EnvFilter::new(
                std::env::var("RUST_LOG").unwrap_or_else(|_| "off".to_owned()),
            ))
            .with_writer(std::io::stderr)
            .try_init();
        let folder = tempfile::tempdir().unwrap();
        let mut hosts = Vec::new();
        for index in 0..count {
            let text = char::from(b'a' + u8::try_from(index).unwrap()).to_string();
            let socket = tokio::net::TcpSocket::new_v4().unwrap();
            socket.set_reuseaddr(true).unwrap();
            socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
            hosts.push(Host {
                name: name(&text),
                address: socket.local_addr().unwrap(),
                _reservation: socket,
                folder: folder.path().join(text),
                running: None,
            });
        }
        Group {
            hosts,
            cuts: Arc::default(),
            failures: Arc::default(),
            times: Preset::Lan.times(),
            data_dirs: BTreeMap::new(),
            snapshot_every: 500,
            join_only: false,
            _folder: folder,
        }
    }

    /// Like [`Group::of`], but also starts all members and forms the group.
    async fn formed(count: usize) -> Group {
        let mut group = Group::of(count).await;
        group.start_all().await;
        group
    }

    async fn start_all(&mut self) {
        for index in 0..self.hosts.len() {
            self.launch(index).await;
        }
        for index in 0..self.hosts.len() {
            self.started(index).await;
        }
    }

    fn list(&self) -> Vec<ListedMember> {
        self.hosts
            .iter()
            .map(|host| ListedMember {
                name: host.name.clone(),
                address: host.address.to_string(),
                kind: MemberKind::Database,
            })
            .collect()
    }

    async fn launch(&mut self, index: usize) {
        let list = self.list();
        self.launch_with(index, list).await;
    }

    async fn launch_with(&mut self, index: usize, members: Vec<ListedMember>) {
        let host = &mut self.hosts[index];
        assert!(host.running.is_none());
        let inbox = Inbox::new(ClusterSecret::new(SECRET));
        let listener = TcpListener::bind(host.address).await.unwrap();
        let service = raft::service(inbox.clone());
        let (end_server, ended) = tokio::sync::oneshot::channel();
        let server = tokio::spawn(async move {
            tonic::transport::Server::builder()
                .tcp_nodelay(true)
                .add_service(service)
                .serve_with_incoming_shutdown(TcpListenerStream::new(listener), async {
                    let _ = ended.await;
                })
                .await
                .unwrap();
        });
        let failures = Arc::clone(&self.failures);
        let options = RaftOptions {
            directory: host.folder.clone(),
            member: host.name.clone(),
            members,
            accept_no_failover: false,
            join_only: self.join_only,
            data_dir: self
                .data_dirs
                .get(host.name.as_str())
                .copied()
                .unwrap_or(DataDir::Empty),
            tls: None,
            times: self.times,
            raft_preset: None,
            on_failure: Arc::new(move |why| failures.lock().unwrap().push(why.to_owned())),
            faults: Some(Arc::clone(&self.cuts) as Arc<dyn LinkFaults>),
            snapshot_every: self.snapshot_every,
            keep_entries: 20,
        };
        let starting = Some(tokio::spawn(clusterd::raft::start(options, inbox.clone())));
        host.running = Some(Running {
            server,
            end_server,
            inbox,
            starting,
            store: None,
        });
    }

    async fn started(&mut self, index: usize) {
        let running = self.hosts[index].running.as_mut().unwrap();
        let starting = running.starting.take().unwrap();
        let store = timeout(LIMIT, starting).await.unwrap_or_else(|_| {
            panic!(
                "member {index} does not start: {:?}",
                *running.inbox.status().borrow()
            )
        });
        running.store = Some(store.unwrap().unwrap());
    }

    fn store(&self, index: usize) -> &ClusterStore {
        self.hosts[index]
            .running
            .as_ref()
            .unwrap()
            .store
            .as_ref()
            .unwrap()
    }

    fn stores(&self) -> impl Iterator<Item = (usize, &ClusterStore)> {
        self.hosts.iter().enumerate().filter_map(|(index, host)| {
            host.running
                .as_ref()
                .and_then(|running| running.store.as_ref())
                .map(|s| (index, s))
        })
    }

    async fn stop(&mut self, index: usize) {
        let running = self.hosts[index].running.take().unwrap();
        if let Some(starting) = running.starting {
            starting.abort();
            let _ = starting.await;
        }
        running.inbox.detach();
        // Also closes the connections, as a process exit would.
        let _ = running.end_server.send(());
        timeout(LIMIT, running.server).await.unwrap().unwrap();
        if let Some(store) = running.store {
            store.shutdown().await;
        }
    }

    /// Waits for a ready leader among the hosts `indexes` and returns its index.
    async fn leader_among(&self, indexes: &[usize]) -> usize {
        wait_until("a ready leader", || {
            let roles: Vec<_> = self
                .stores()
                .filter(|(index, _)| indexes.contains(index))
                .map(|(index, store)| (index, store.role().borrow().clone()))
                .collect();
            roles
                .iter()
                .find(|(_, role)| role.is_ready && !role.is_silent)
                .map(|(index, _)| *index)
                .ok_or(roles)
        })
        .await
    }

    /// Commits an entry through a leader among `indexes`. Retries, because the leader may change on
    /// a busy machine.
    async fn commit_among(&self, indexes: &[usize]) {
        let until = Instant::now() + LIMIT;
        loop {
            let leader = self.leader_among(indexes).await;
            match self.store(leader).propose(Command::SettleLease).await {
                Ok(_) => return,
                Err(error) => assert!(Instant::now() < until, "nothing is committed: {error}"),
            }
        }
    }

    async fn leader(&self) -> usize {
        let all: Vec<usize> = (0..self.hosts.len()).collect();
        self.leader_among(&all).await
    }

    fn others(&self, index: usize) -> Vec<usize> {
        (0..self.hosts.len())
            .filter(|other| *other != index)
            .collect()
    }

    fn node(&self, index: usize) -> u64 {
        self.store(index).identity().node_id
    }

    async fn all_applied(&self, index: u64) {
        for (position, store) in self.stores() {
            wait_until("all members apply the entry", || {
                let at = store.state().index;
                if at >= index {
                    Ok(())
                } else {
                    Err((position, at, index))
                }
            })
            .await;
        }
    }
}

/// Writes `Form` and a grant of epoch 1 to `a`, so that `a` may renew.
async fn grant_to_a(leader: &ClusterStore) {
    let identity = leader.identity();
    let members = leader
        .nodes()
        .into_iter()
        .map(
            |(node, peer)| cluster_core::cluster::command::InitialMember {
                name: name(&peer.name),
                node: NodeId(node),
                kind: MemberKind::Database,
                peer: peer.address,
            },
        )
        .collect();
    let form = Command::Form {
        requires_tls: false,
        identity: ClusterIdentity {
            id: ClusterId(identity.cluster_id.clone()),
            name: "test".parse().unwrap(),
            generation: Generation(identity.generation),
        },
        members,
        // Async mode, so that no sync quorum blocks the `Grant`.
        settings: Box::new(Settings {
            mode: Mode::Async,
            ..Settings::default()
        }),
    };
    let _ = leader.propose(form).await.unwrap();
    let describe = Command::Describe {
        member: name("a"),
        addresses: leader.state().state.members[&name("a")].addresses.clone(),
        tags: cluster_core::Tags::default(),
        incarnation: Some(Incarnation(1)),
    };
    leader.propose(describe).await.unwrap();
    leader
        .propose(Command::Initialize { member: name("a") })
        .await
        .unwrap();
    let initialized = Command::Initialized {
        member: name("a"),
        system_identifier: 7,
        timeline: TimelineId(1),
    };
    leader.propose(initialized).await.unwrap();
    leader
        .propose(Command::Grant(Box::new(first_grant())))
        .await
        .unwrap();
}

fn first_grant() -> Grant {
    let seal = SealReport {
        member: name("a"),
        incarnation: Incarnation(1),
        target: Epoch(1),
        timeline: TimelineId(1),
        end: Lsn(100),
        is_running: true,
    };
    Grant {
        epoch: Epoch(1),
        member: name("a"),
        incarnation: Incarnation(1),
        timeline: TimelineId(2),
        parent: TimelineId(1),
        start: Lsn(100),
        first_quorum: SyncQuorum {
            id: SyncQuorumId(1),
            epoch: Epoch(1),
            k: 0,
            set: BTreeMap::new(),
        },
        sealed: vec![seal],
        live: Vec::new(),
        reason: Cause::FirstPrimary,
        loss: None,
        loss_period_ms: None,
        last_write_unix_ms: None,
        continues: false,
    }
}

fn pause(by: &str) -> Command {
    Command::Describe {
        member: name("a"),
        addresses: cluster_core::Addresses {
            http: by.to_owned(),
            ..Default::default()
        },
        tags: cluster_core::Tags::default(),
        incarnation: Some(Incarnation(1)),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn three_members_elect_commit_and_survive_leader_loss() {
    let mut group = Group::formed(3).await;
    let leader = group.leader().await;
    assert_eq!(group.store(leader).voters(), BTreeSet::from([1, 2, 3]));
    grant_to_a(group.store(leader)).await;
    let written = group.store(leader).write(pause("one")).await.unwrap();
    group.all_applied(written.index).await;
    let before = group.store(leader).role().borrow().vote;

    let other = group.others(leader)[0];
    let refused = group.store(other).propose(pause("two")).await.unwrap_err();
    let hint = NodeId(group.node(leader));
    std::assert_matches!(refused, ProposeError::NotLeader { leader: Some(to), .. } if to == hint);

    group.stop(leader).await;
    let next = group.leader().await;
    assert_ne!(next, leader);
    assert!(group.store(next).role().borrow().vote > before);
    let written = group.store(next).write(pause("three")).await.unwrap();
    group.all_applied(written.index).await;

    group.launch(leader).await;
    group.started(leader).await;
    group.all_applied(written.index).await;
    let addresses = &group.store(leader).state().state.members[&name("a")].addresses;
    assert_eq!(addresses.http, "three");
    assert_eq!(*group.failures.lock().unwrap(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn members_that_reply_later_than_an_election_timeout_elect_and_renew() {
    let mut group = Group::of(3).await;
    group.cuts = Arc::new(Cuts(Mutex::default(), group.times.election_max));
    group.start_all().await;
    let first = group.leader().await;
    group.stop(first).await;
    group.commit_among(&group.others(first)).await;
    let leader = group.store(group.leader().await);
    grant_to_a(leader).await;
    leader
        .renew(&name("a"), Epoch(1), Incarnation(1))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_renews_lease_only_for_the_epoch_holder() {
    let group = Group::formed(3).await;
    let leader = group.store(group.leader().await);
    grant_to_a(leader).await;
    let answer = leader
        .renew(&name("a"), Epoch(1), Incarnation(1))
        .await
        .unwrap();
    // The lease duration is a cluster setting, independent of the Raft timers.
    assert_eq!(answer.lease, Preset::Lan.times().lease);
    assert_eq!(answer.newest_quorum, SyncQuorumId(1));
    assert!(!leader.granter(|granter, _| granter.lease_waited_out()));
    for (member, epoch, incarnation) in [("b", 1, 1), ("a", 2, 1), ("a", 0, 1), ("a", 1, 2)] {
        let refused = leader
            .renew(&name(member), Epoch(epoch), Incarnation(incarnation))
            .await;
        assert!(
            matches!(refused, Err(RenewRefused::NotGranted { .. })),
            "{member} {epoch} {incarnation}: {refused:?}"
        );
    }
    let revoke = Command::Revoke {
        epoch: Epoch(1),
        reason: Cause::PrimarySilent,
    };
    leader.propose(revoke).await.unwrap();
    let refused = leader.renew(&name("a"), Epoch(1), Incarnation(1)).await;
    std::assert_matches!(refused, Err(RenewRefused::NotGranted { .. }));
    let follower = group.others(group.leader().await)[0];
    let refused = group
        .store(follower)
        .renew(&name("a"), Epoch(1), Incarnation(1))
        .await;
    assert!(
        matches!(
            refused,
            Err(RenewRefused::NotLeader {
                leader: Some(_),
                ..
            })
        ),
        "{refused:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_quorum_refuses_renewals_and_writes() {
    let group = Group::formed(3).await;
    let index = group.leader().await;
    let leader = group.store(index);
    grant_to_a(leader).await;
    leader
        .renew(&name("a"), Epoch(1), Incarnation(1))
        .await
        .unwrap();
    for other in group.others(index) {
        group.cuts.cut_both(group.node(index), group.node(other));
    }
    // From the first lost message on, no renewal may be confirmed, although the node is still
    // leader.
    let begun = Instant::now();
    let base = leader.granter(|granter, _| granter.stamp() - granter.base_age());
    while begun.elapsed() < Duration::from_secs(2) {
        let refused = leader.renew(&name("a"), Epoch(1), Incarnation(1)).await;
        assert!(
            matches!(
                refused,
                Err(RenewRefused::NoQuorum | RenewRefused::NotLeader { .. })
            ),
            "{refused:?}"
        );
        sleep(Duration::from_millis(10)).await;
    }
    let base_now = leader.granter(|granter, _| granter.stamp() - granter.base_age());
    assert_eq!(base_now, base, "an unconfirmed renewal moved the base");
    assert!(leader.propose(pause("lost")).await.is_err());
    let next = group.leader_among(&group.others(index)).await;
    let refused = group
        .store(next)
        .renew(&name("b"), Epoch(1), Incarnation(1))
        .await;
    std::assert_matches!(refused, Err(RenewRefused::NotGranted { .. }));
    group
        .store(next)
        .renew(&name("a"), Epoch(1), Incarnation(1))
        .await
        .unwrap();
    group.cuts.heal();
    wait_until("the old leader follows", || {
        let role = leader.role().borrow().clone();
        if role.leader == Some(NodeId(group.node(next))) && !role.is_silent {
            Ok(())
        } else {
            Err(role)
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_lost_in_one_direction_do_not_block_an_election() {
    let group = Group::formed(3).await;
    let index = group.leader().await;
    let others = group.others(index);
    // Heartbeats arrive, so both followers keep their vote lease, but the replies are lost.
    for other in &others {
        group.cuts.cut(group.node(*other), group.node(index));
    }
    group.commit_among(&others).await;
}

/// openraft has no pre-vote: an isolated member would raise its term with every election, and
/// depose the leader when it reconnects.
#[tokio::test(flavor = "multi_thread")]
async fn partitioned_member_starts_no_election_and_keeps_the_leader() {
    let group = Group::formed(3).await;
    let index = group.leader().await;
    let leader = group.store(index);
    grant_to_a(leader).await;
    let vote = leader.role().borrow().vote;
    let isolated = group.others(index)[0];
    let alone = group.store(isolated);
    // The leader may have been elected without this member.
    wait_until("the follower knows the leader", || {
        let role = alone.role().borrow().clone();
        if role.vote == vote { Ok(()) } else { Err(role) }
    })
    .await;
    for other in group.others(isolated) {
        group.cuts.cut_both(group.node(isolated), group.node(other));
    }
    let until = Instant::now() + group.times.election_max * 8;
    while Instant::now() < until {
        assert_eq!(
            alone.role().borrow().vote,
            vote,
            "the isolated member started an election"
        );
        sleep(Duration::from_millis(20)).await;
    }
    group.cuts.heal();
    leader.propose(pause("back")).await.unwrap();
    wait_until("the member follows the same leader", || {
        let role = alone.role().borrow().clone();
        let known = alone.state();
        let of_a = known.state.members.get(&name("a"));
        let is_applied = of_a.is_some_and(|member| member.addresses.http == "back");
        if is_applied && role.leader == Some(NodeId(group.node(index))) {
            Ok(())
        } else {
            Err(role)
        }
    })
    .await;
    assert_eq!(leader.role().borrow().vote, vote, "the leader was deposed");
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_reaching_only_one_peer_does_not_block_an_election() {
    let mut group = Group::formed(5).await;
    let index = group.leader().await;
    let others = group.others(index);
    let (bridge, dead) = (others[0], others[3]);
    group.stop(dead).await;
    for other in [others[1], others[2]] {
        group.cuts.cut_both(group.node(index), group.node(other));
    }
    group.commit_among(&[bridge, others[1], others[2]]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_leader_is_not_ready_until_it_commits_an_entry() {
    let mut group = Group::formed(3).await;
    let index = group.leader().await;
    grant_to_a(group.store(index)).await;
    let before = group.store(index).role().borrow().vote.unwrap();
    // Prevent another member from taking over, and drop the replies to the restarted leader.
    let others = group.others(index);
    for other in &others {
        group.cuts.cut(group.node(*other), group.node(index));
    }
    let node = group.node(index);
    group.stop(index).await;
    group.launch(index).await;
    group.started(index).await;
    let store = group.store(index);
    assert_eq!(store.identity().node_id, node);
    let role = wait_until("the restarted member resumes as leader", || {
        let role = store.role().borrow().clone();
        if role.is_leader { Ok(role) } else { Err(role) }
    })
    .await;
    assert_eq!(
        role.vote,
        Some(before),
        "the same vote as before the restart"
    );
    let begun = Instant::now();
    while begun.elapsed() < Duration::from_millis(500) {
        assert!(!store.role().borrow().is_ready);
        assert!(!store.granter(|granter, _| granter.is_ready(before)));
        assert!(
            store
                .renew(&name("a"), Epoch(1), Incarnation(1))
                .await
                .is_err()
        );
        sleep(Duration::from_millis(5)).await;
    }
    group.cuts.heal();
    let next = group.leader().await;
    group
        .store(next)
        .renew(&name("a"), Epoch(1), Incarnation(1))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn log_and_snapshots_stay_bounded_and_a_late_member_catches_up() {
    let mut group = Group::of(3).await;
    group.snapshot_every = 50;
    group.start_all().await;
    let index = group.leader().await;
    grant_to_a(group.store(index)).await;
    let late = group.others(index)[0];
    group.stop(late).await;
    let mut last = 0;
    for turn in 0..300 {
        last = group
            .store(index)
            .write(pause(&turn.to_string()))
            .await
            .unwrap()
            .index;
    }
    wait_until("the log is purged", || {
        let kept = group.store(index).kept_entries();
        if kept <= 50 + 20 + 64 {
            Ok(())
        } else {
            Err(kept)
        }
    })
    .await;
    group.launch(late).await;
    group.started(late).await;
    group.all_applied(last).await;
    assert_eq!(
        group.store(late).state().state.members[&name("a")]
            .addresses
            .http,
        "299",
        "must catch up by snapshot, since the entries are purged"
    );
    assert!(group.store(late).kept_entries() < 200);
    for index in 0..3 {
        group.stop(index).await;
    }
    group.start_all().await;
    group.leader().await;
    group.all_applied(last).await;
    assert_eq!(*group.failures.lock().unwrap(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_group_waits_for_every_listed_member() {
    let mut group = Group::of(3).await;
    group.launch(0).await;
    group.launch(1).await;
    let status = group.hosts[0].running.as_ref().unwrap().inbox.status();
    wait_until("the status names the missing member", || {
        let now = status.borrow().clone();
        match &now {
            GroupStatus::Waiting(why) if why.contains("waiting for c: unreachable") => Ok(()),
            _ => Err(now),
        }
    })
    .await;
    for _ in 0..100 {
        for host in &group.hosts[..2] {
            assert!(
                !host
                    .running
                    .as_ref()
                    .unwrap()
                    .starting
                    .as_ref()
                    .unwrap()
                    .is_finished()
            );
        }
        sleep(Duration::from_millis(10)).await;
    }
    group.launch(2).await;
    for index in 0..3 {
        group.started(index).await;
    }
    let ids: Vec<u64> = (0..3).map(|index| group.node(index)).collect();
    assert_eq!(
        ids,
        [1, 2, 3],
        "node ids are the positions in the sorted member list"
    );
    group.leader().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mismatched_member_lists_or_foreign_data_prevent_formation() {
    let mut group = Group::of(3).await;
    group.data_dirs.insert("c".to_owned(), DataDir::Ours);
    group.launch(0).await;
    group.launch(2).await;
    let mut other_list = group.list();
    other_list[0].address = "127.0.0.1:1".to_owned();
    group.launch_with(1, other_list).await;
    let status = group.hosts[0].running.as_ref().unwrap().inbox.status();
    let wait_for_status = async |text: &str| {
        wait_until(text, || {
            let now = status.borrow().clone();
            match &now {
                GroupStatus::Waiting(why) if why.contains(text) => Ok(()),
                _ => Err(now),
            }
        })
        .await;
    };
    wait_for_status("the member list of b differs").await;
    group.stop(1).await;
    group.launch(1).await;
    wait_for_status("the data directory of c has state \"ours\"").await;
    group.stop(2).await;
    group.data_dirs.insert(
        "c".to_owned(),
        DataDir::Adoptable {
            system_identifier: 7,
        },
    );
    group.data_dirs.insert(
        "b".to_owned(),
        DataDir::Adoptable {
            system_identifier: 7,
        },
    );
    group.stop(1).await;
    group.launch(1).await;
    group.launch(2).await;
    wait_for_status("b and c each have an existing database").await;
    group.stop(1).await;
    group.data_dirs.remove("b");
    group.launch(1).await;
    for index in 0..3 {
        group.started(index).await;
    }
    group.leader().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_members_without_witness_are_refused() {
    let mut group = Group::of(2).await;
    group.launch(0).await;
    let starting = group.hosts[0]
        .running
        .as_mut()
        .unwrap()
        .starting
        .take()
        .unwrap();
    let refused = starting.await.unwrap().err().expect("refused").to_string();
    assert!(refused.contains("--accept-no-failover"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn group_grows_from_one_member_and_is_never_formed_again() {
    let mut group = Group::of(3).await;
    let list = group.list();
    group.launch_with(0, list[..1].to_vec()).await;
    group.started(0).await;
    group.commit_among(&[0]).await;
    let store = group.store(0).clone();
    let vote = store.confirm_leadership().await.unwrap();
    group.join_only = true;
    for (index, node) in [(1, 101), (2, 102)] {
        group.launch_with(index, list[..=index].to_vec()).await;
        let ListedMember { name, address, .. } = &list[index];
        wait_until("the leader sees the join request", || {
            let joiners = store.joiners();
            let has_asked = joiners.iter().any(|joiner| joiner.name == *name);
            has_asked.then_some(()).ok_or("no request")
        })
        .await;
        // A node that receives no entries must not become a voter, however short the log is.
        group.cuts.cut_both(1, node);
        let briefly = Duration::from_millis(500);
        let admitted = store.admit_node(name, address, None, NodeId(node), briefly);
        assert!(admitted.await.is_err());
        assert_eq!(store.voters().len(), index);
        // On a slow disk, the entry that adds the learner may still block the next change.
        group.commit_among(&[0]).await;
        group.cuts.heal();
        let admitted = store.admit_node(name, address, None, NodeId(node), LIMIT);
        admitted.await.unwrap();
        group.started(index).await;
        assert_eq!(store.voters().len(), index + 1);
        assert_eq!(store.confirm_leadership().await.unwrap(), vote);
    }
    drop(store);

    group.stop(0).await;
    group.launch_with(0, list[..1].to_vec()).await;
    group.started(0).await;
    group.commit_among(&[0, 1, 2]).await;
    assert_eq!(group.store(0).voters().len(), 3);

    group.stop(0).await;
    std::fs::remove_dir_all(&group.hosts[0].folder).unwrap();
    group.launch_with(0, list[..1].to_vec()).await;
    let status = group.hosts[0].running.as_ref().unwrap().inbox.status();
    wait_until("the wiped founder waits", || {
        let now = status.borrow().clone();
        match &now {
            GroupStatus::Waiting(why) if why.contains("join_only") => Ok(()),
            _ => Err(now),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wiped_member_rejoins_and_votes_only_under_a_new_id() {
    let mut group = Group::formed(3).await;
    let leader = group.leader().await;
    grant_to_a(group.store(leader)).await;
    let wiped = group.others(leader)[0];
    let old = group.node(wiped);
    group.stop(wiped).await;
    std::fs::remove_dir_all(&group.hosts[wiped].folder).unwrap();
    group.launch(wiped).await;
    let status = group.hosts[wiped].running.as_ref().unwrap().inbox.status();
    wait_until("the status names the remedy", || {
        let now = status.borrow().clone();
        match &now {
            GroupStatus::Waiting(why) if why.contains("clusterctl members replace") => Ok(()),
            _ => Err(now),
        }
    })
    .await;
    let store = group.store(leader).clone();
    let member = group.hosts[wiped].name.clone();
    let joiners = wait_until("the leader sees the join request", || {
        let joiners = store.joiners();
        if joiners.is_empty() {
            Err("nobody")
        } else {
            Ok(joiners)
        }
    })
    .await;
    assert_eq!(joiners[0].name, member);
    let command = Command::ReplaceMember {
        member: member.clone(),
        peer: joiners[0].address.clone(),
        by: "test".to_owned(),
    };
    let new = NodeId(store.write(command).await.unwrap().index);
    for _again in 0..2 {
        store
            .admit_node(&member, &joiners[0].address, Some(NodeId(old)), new, LIMIT)
            .await
            .unwrap();
    }
    group.started(wiped).await;
    assert_eq!(group.node(wiped), new.0);
    let voters = store.voters();
    assert!(
        voters.contains(&new.0) && !voters.contains(&old) && voters.len() == 3,
        "{voters:?}"
    );
    let last = store
        .write(Command::Replaced { member })
        .await
        .unwrap()
        .index;
    group.all_applied(last).await;
    // The new voter counts: there is still a quorum without the third member.
    let third = group
        .others(leader)
        .into_iter()
        .find(|index| *index != wiped)
        .unwrap();
    group.stop(third).await;
    group.commit_among(&[leader, wiped]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_detect_a_store_with_both_files_rolled_back() {
    let mut group = Group::formed(3).await;
    let leader = group.leader().await;
    grant_to_a(group.store(leader)).await;
    let victim = group.others(leader)[0];
    let folder = group.hosts[victim].folder.clone();
    let saved = folder.with_extension("saved");
    group.stop(victim).await;
    copy(&folder, &saved);
    group.launch(victim).await;
    group.started(victim).await;
    let last = group
        .store(leader)
        .write(pause("later"))
        .await
        .unwrap()
        .index;
    group.all_applied(last).await;
    group.stop(victim).await;
    std::fs::remove_dir_all(&folder).unwrap();
    copy(&saved, &folder);
    let open = || {
        let failure = clusterd::raft::Failure::new(Arc::new(|_| {}));
        log_store::LogStore::open(&folder, "victim", failure)
    };
    // Restarts without a network do not hide the rollback.
    for _ in 0..10 {
        open().unwrap().close().await;
    }
    group.launch(victim).await;
    group.started(victim).await;
    let why = wait_until("the rollback is reported", || {
        let failures = group.failures.lock().unwrap().clone();
        failures.first().cloned().ok_or("no failure yet")
    })
    .await;
    assert!(
        why.contains("rolled back") && why.contains("clusterctl members replace"),
        "{why}"
    );
    assert!(group.store(victim).failure().is_some());
    group.stop(victim).await;
    let refusal = open()
        .err()
        .expect("the refusal outlasts a restart")
        .to_string();
    assert!(refusal.contains("rolled back"), "{refusal}");
}

impl Group {
    /// Waits until every member's Raft membership has the hosts' addresses, and commits an entry.
    async fn expect_current_addresses(&self) {
        let wanted: BTreeSet<_> = self
            .list()
            .into_iter()
            .map(|it| (it.name.to_string(), it.address))
            .collect();
        for (_, store) in self.stores() {
            wait_until("the membership has the new addresses", || {
                let nodes = store.nodes().into_values();
                let nodes: BTreeSet<_> = nodes.map(|it| (it.name, it.address)).collect();
                if nodes == wanted { Ok(()) } else { Err(nodes) }
            })
            .await;
        }
        self.commit_among(&[0, 1, 2]).await;
        assert_eq!(*self.failures.lock().unwrap(), Vec::<String>::new());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn members_find_each_other_after_moving_or_swapping_addresses() {
    let (mut group, spare) = (Group::formed(3).await, Group::of(3).await);
    group.expect_current_addresses().await;
    let old = group.list();
    for index in 0..3 {
        group.stop(index).await;
        group.hosts[index].address = spare.hosts[index].address;
    }
    // b knows only where a is, and c only where b is.
    for (index, known) in [&[0][..], &[0, 1], &[1, 2]].into_iter().enumerate() {
        let (mut list, new) = (old.clone(), group.list());
        known.iter().for_each(|at| list[*at] = new[*at].clone());
        group.launch_with(index, list).await;
        group.started(index).await;
    }
    group.expect_current_addresses().await;

    let before = group.list();
    group.stop(0).await;
    group.stop(1).await;
    group.hosts[0].address = spare.hosts[1].address;
    group.hosts[1].address = spare.hosts[0].address;
    group.launch(0).await;
    group.started(0).await;
    let expected = format!(
        "b is dialed at {}, which now belongs to a",
        before[1].address
    );
    wait_until("c reports the outdated address", || {
        let found = group.store(2).outdated_addresses();
        found.contains(&expected).then_some(()).ok_or(found)
    })
    .await;
    group.launch(1).await;
    group.started(1).await;
    group.expect_current_addresses().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_at_another_address_stops_and_leaves_the_original_running() {
    start_a_copy(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_that_is_behind_its_original_is_not_taken_for_a_rollback() {
    start_a_copy(3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_that_nobody_reaches_is_no_member_while_the_original_is_off() {
    let (mut group, mut other) = (Group::formed(3).await, Group::of(3).await);
    group.expect_current_addresses().await;
    // The first member and the copy would be a quorum.
    group.stop(1).await;
    group.stop(2).await;
    copy(&group.hosts[2].folder, &other.hosts[2].folder);
    let mut list = group.list();
    list[2].address = other.hosts[1].address.to_string();
    other.launch_with(2, list).await;
    other.started(2).await;
    let elected = timeout(Duration::from_secs(5), other.leader_among(&[2])).await;
    assert!(elected.is_err(), "the copy has become the leader");

    for index in [1, 2] {
        group.launch(index).await;
        group.started(index).await;
    }
    wait_until("the copy stops", || {
        other.store(2).failure().ok_or("running")
    })
    .await;
    group.expect_current_addresses().await;
}

/// Starts a copy of the third member, after the original has taken part in so many `commits`.
async fn start_a_copy(commits: usize) {
    let (mut group, mut other) = (Group::formed(3).await, Group::of(3).await);
    group.expect_current_addresses().await;
    group.stop(2).await;
    copy(&group.hosts[2].folder, &other.hosts[2].folder);
    // The copy has been opened more often, so its store mark is the later one.
    for _ in 0..2 {
        let failure = clusterd::raft::Failure::new(Arc::new(|_| {}));
        let store = log_store::LogStore::open(&other.hosts[2].folder, "c", failure);
        store.unwrap().close().await;
    }
    group.launch(2).await;
    group.started(2).await;
    for _ in 0..commits {
        group.commit_among(&[0, 1, 2]).await;
    }
    let mut list = group.list();
    list[2].address = other.hosts[2].address.to_string();
    other.launch_with(2, list).await;
    other.started(2).await;
    let why = wait_until("the copy stops", || {
        other.store(2).failure().ok_or("running")
    })
    .await;
    assert!(
        why.contains(&format!("running at {}", group.hosts[2].address)),
        "{why}"
    );
    group.expect_current_addresses().await;
}

fn copy(from: &std::path::Path, to: &std::path::Path) {
    std::fs::create_dir_all(to).unwrap();
    for item in std::fs::read_dir(from).unwrap() {
        let item = item.unwrap();
        let target = to.join(item.file_name());
        if item.file_type().unwrap().is_dir() {
            copy(&item.path(), &target);
        } else {
            std::fs::copy(item.path(), target).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_without_the_cluster_secret_is_rejected() {
    let group = Group::formed(3).await;
    let index = group.leader().await;
    let host = &group.hosts[index];
    let stranger = ClusterSecret::new(b"another secret altogether");
    let refused = probe(host, &stranger).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::Unauthenticated, "{refused}");
    probe(host, &ClusterSecret::new(SECRET)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn replayed_call_is_rejected() {
    let group = Group::formed(3).await;
    let host = &group.hosts[group.leader().await];
    let (mut metadata, message) = probe(host, &ClusterSecret::new(SECRET)).await.unwrap();
    let address = format!("http://{}", host.address);
    let mut client = RaftClient::connect(address).await.unwrap();
    for expected in ["replay", "not signed"] {
        let mut request = tonic::Request::new(message.clone());
        *request.metadata_mut() = metadata.clone();
        let refused = client.probe(request).await.unwrap_err();
        assert_eq!(refused.code(), tonic::Code::Unauthenticated, "{refused}");
        assert!(refused.message().contains(expected), "{refused}");
        metadata.remove(handshake::TICKET_KEY);
    }
}

/// Probes `host`, and returns the request that it accepted.
async fn probe(
    host: &Host,
    secret: &ClusterSecret,
) -> Result<(tonic::metadata::MetadataMap, ProbeRequest), tonic::Status> {
    let call = secret::Call {
        cluster_id: "",
        generation: 0,
        from: "b",
        to: host.name.as_str(),
        method: "Probe",
    };
    let message = ProbeRequest {
        from: "b".to_owned(),
        to: host.name.to_string(),
    };
    let address = format!("http://{}", host.address);
    let client = RaftClient::connect(address.clone()).await.unwrap();
    let send = |mut client: RaftClient<Channel>, request: tonic::Request<ProbeRequest>| async move {
        let sent = (request.metadata().clone(), request.get_ref().clone());
        let reply = client.probe(request).await;
        reply.map(|_| tonic::Response::new(sent))
    };
    let reply = handshake::call(secret, (client, address.as_str()), call, message, send);
    reply.await.map(tonic::Response::into_inner)
}

/// Sends a vote request for `term`.
async fn ask_for_vote(
    host: &Host,
    cluster: (&str, u64),
    (from, to): (u64, u64),
    term: u64,
) -> Result<(), tonic::Status> {
    let (cluster_id, generation) = cluster;
    let vote = openraft::raft::VoteRequest::new(openraft::Vote::new(term, from), None);
    let call = secret::Call {
        cluster_id,
        generation,
        from: &from.to_string(),
        to: &to.to_string(),
        method: "Vote",
    };
    let message = cluster_proto::v1::RaftRequest {
        cluster_id: cluster_id.to_owned(),
        generation,
        from,
        to,
        mark: None,
        seen: None,
        payload: codec::to_json(&vote).unwrap(),
    };
    let address = format!("http://{}", host.address);
    let client = cluster_proto::v1::raft_client::RaftClient::connect(address.clone()).await;
    let (secret, recipient) = (
        ClusterSecret::new(SECRET),
        (client.unwrap(), address.as_str()),
    );
    let send = |mut client: cluster_proto::v1::raft_client::RaftClient<_>, request| async move {
        client.vote(request).await
    };
    clusterd::peer::handshake::call(&secret, recipient, call, message, send)
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn member_rejects_wrong_node_id_cluster_or_generation() {
    let group = Group::formed(3).await;
    let leader = group.leader().await;
    let index = group.others(leader)[0];
    let store = group.store(index);
    let own = store.identity();
    let from = group.node(leader);
    let cluster = own.cluster_id.as_str();
    let wait = group.times.election_max * 3;
    // The leader may have been elected without this member's vote.
    let before = group.store(leader).role().borrow().vote;
    wait_until("the member follows the leader", || {
        let vote = store.role().borrow().vote;
        if vote == before { Ok(()) } else { Err(vote) }
    })
    .await;
    let cases = [
        ((cluster, 1), own.node_id + 1, "this is node"),
        ((cluster, 1), 0, "this is node"),
        (
            ("0123456789abcdef", 1),
            own.node_id,
            "this is generation 1 of cluster",
        ),
        ((cluster, 2), own.node_id, "not generation 2 of"),
    ];
    for (claimed, to, expected) in cases {
        let refused = ask_for_vote(&group.hosts[index], claimed, (from, to), 1000).await;
        let status = refused.expect_err("a misaddressed message was accepted");
        assert_eq!(status.code(), tonic::Code::FailedPrecondition, "{status}");
        assert!(status.message().contains(expected), "{status}");
    }
    // None of the requests reached openraft, so the term and the leader are unchanged.
    assert_eq!(store.role().borrow().vote, before);
    let again = group.leader().await;
    assert_eq!(again, leader);
    // The same request, correctly addressed, does reach openraft.
    let until = Instant::now() + wait + LIMIT;
    loop {
        let target = (from, own.node_id);
        match ask_for_vote(&group.hosts[index], (cluster, 1), target, 0).await {
            Ok(()) => break,
            // A member that has just started does not answer vote requests yet.
            Err(status) if status.code() == tonic::Code::Aborted => {
                assert!(Instant::now() < until, "{status}");
                sleep(Duration::from_millis(50)).await;
            }
            Err(status) => panic!("{status}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_formation_resumes_with_the_same_cluster() {
    // The state after a crash of the first member during formation: `a` and `b` have their identity
    // on disk, `c` does not.
    let mut group = Group::of(3).await;
    let identity = founders_identity(&group);
    for (index, founders) in [(0, identity.founders.clone()), (1, Vec::new())] {
        let node_id = index as u64 + 1;
        let mine = clusterd::raft::Identity {
            node_id,
            founders,
            ..identity.clone()
        };
        let host = &group.hosts[index];
        let failure = clusterd::raft::Failure::new(Arc::new(|_| {}));
        let store = log_store::LogStore::open(&host.folder, host.name.as_str(), failure).unwrap();
        store.adopt(mine).await.unwrap();
        store.close().await;
    }
    group.launch(2).await;
    group.launch(1).await;
    let status = group.hosts[2].running.as_ref().unwrap().inbox.status();
    wait_until("c waits instead of forming a second cluster", || {
        let now = status.borrow().clone();
        match &now {
            GroupStatus::Waiting(why) if why.contains("being formed") => Ok(()),
            _ => Err(now),
        }
    })
    .await;
    group.launch(0).await;
    for index in 0..3 {
        group.started(index).await;
        assert_eq!(
            group.store(index).identity().cluster_id,
            identity.cluster_id
        );
        assert_eq!(group.node(index), index as u64 + 1);
    }
    group.leader().await;
}

fn founders_identity(group: &Group) -> clusterd::raft::Identity {
    let founders = (1..)
        .zip(&group.hosts)
        .map(|(node_id, host)| types::Founder {
            node_id,
            node: clusterd::raft::PeerNode {
                name: host.name.to_string(),
                address: host.address.to_string(),
            },
        })
        .collect();
    clusterd::raft::Identity {
        cluster_id: "c0ffee".to_owned(),
        generation: 1,
        node_id: 1,
        founders,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn identity_offer_is_accepted_once_by_the_probed_process() {
    let mut group = Group::of(3).await;
    group.launch(1).await;
    let handler = {
        let inbox = group.hosts[1].running.as_ref().unwrap().inbox.clone();
        wait_until("the join handler is available", || {
            inbox.join_handler().ok_or("closed")
        })
        .await
    };
    let probe = handler.handle_probe("b").unwrap();
    let offer = membership::IdentityOffer {
        from: "a".to_owned(),
        nonce: probe.nonce,
        identity: clusterd::raft::Identity {
            node_id: 2,
            founders: Vec::new(),
            ..founders_identity(&group)
        },
        list_hash: Some(probe.list_hash),
    };
    let mut refused = vec![offer.clone(), offer.clone(), offer.clone(), offer.clone()];
    refused[0].nonce += 1;
    refused[1].identity.node_id = 3;
    refused[2].list_hash = Some("another".to_owned());
    refused[3].from = "c".to_owned();
    for offer in refused {
        assert!(
            handler.handle_adopt(offer.clone(), "b").await.is_err(),
            "{offer:?}"
        );
    }
    assert!(handler.handle_adopt(offer.clone(), "c").await.is_err());
    handler.handle_adopt(offer.clone(), "b").await.unwrap();
    handler.handle_adopt(offer.clone(), "b").await.unwrap();
    let mut other = offer;
    other.identity.cluster_id = "beef".to_owned();
    assert!(handler.handle_adopt(other, "b").await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_triggers_an_election_becomes_leader() {
    let group = Group::formed(3).await;
    let before = group.leader().await;
    let wanted = group.others(before)[0];
    // The member must know the leader and have all its entries before it can take over.
    wait_until("the member knows the leader", || {
        let role = group.store(wanted).role().borrow().clone();
        if role.leader.is_some() {
            Ok(())
        } else {
            Err(role)
        }
    })
    .await;
    group.all_applied(group.store(before).state().index).await;
    // A leader refuses votes for one election timeout after its own election.
    sleep(group.times.election_max + group.times.heartbeat).await;
    assert!(group.store(wanted).elect().await);
    wait_until("the member is leader", || {
        let role = group.store(wanted).role().borrow().clone();
        if role.is_ready { Ok(()) } else { Err(role) }
    })
    .await;
    assert!(
        !group.store(wanted).elect().await,
        "must not start another election so soon, or as leader"
    );
    group
        .store(wanted)
        .propose(Command::SettleLease)
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_leader_steps_down() {
    let group = Group::formed(3).await;
    let leader = group.leader().await;
    let (gone, store) = (NodeId(group.node(leader)), group.store(leader));
    let limit = Duration::from_secs(10);
    store.remove_voter(gone, limit).await.unwrap();
    wait_until("the removed member steps down", || {
        let role = store.role().borrow().clone();
        if role.is_leader { Err(role) } else { Ok(()) }
    })
    .await;
    group.commit_among(&group.others(leader)).await;
}
