//! Tests webhooks against a real HTTP endpoint: only the leader sends, no event is lost, and each
//! event has its own id.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::edges::*;
use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use cluster_core::cluster::command::COMMAND_VERSION;
use cluster_core::{Cause, Command, StampedCommand, apply};
use clusterd::config::{Service, WebhookConfig};
use clusterd::features::notifications::webhooks;
use clusterd::features::notifications::webhooks::payload::Severity;
use clusterd::features::status::job_store::JobStore;
use clusterd::reconcile::local_status::{Propose, WebhookStats};
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::sync::watch;

/// Records the requests received and holds the next response codes. The last code repeats.
#[derive(Clone, Default)]
struct Endpoint {
    arrived: Arc<Mutex<Vec<(String, Value)>>>,
    answers: Arc<Mutex<Vec<StatusCode>>>,
}

impl Endpoint {
    async fn open(answers: &[StatusCode]) -> (Endpoint, String) {
        let endpoint = Endpoint::default();
        *lock(&endpoint.answers) = answers.to_vec();
        let routes = Router::new()
            .fallback(handle_request)
            .with_state(endpoint.clone());
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("an address");
        tokio::spawn(async move { axum::serve(listener, routes).await });
        (endpoint, format!("http://{address}/told"))
    }

    /// Waits for at least `count` requests and returns all of them.
    async fn arrived(&self, count: usize) -> Vec<(String, Value)> {
        for _ in 0..1000 {
            let arrived = lock(&self.arrived).clone();
            if arrived.len() >= count {
                return arrived;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("received only {:?}", lock(&self.arrived));
    }
}

async fn handle_request(
    State(endpoint): State<Endpoint>,
    headers: HeaderMap,
    body: Bytes,
) -> impl IntoResponse {
    let token = headers.get("authorization");
    let token = token
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let body = serde_json::from_slice(&body).expect("JSON");
    lock(&endpoint.arrived).push((token.to_owned(), body));
    let mut answers = lock(&endpoint.answers);
    let status = match answers.len() {
        0 => StatusCode::OK,
        1 => answers[0],
        _ => answers.remove(0),
    };
    (status, [("location", "/moved")], "Invalid routing key")
}

fn hook(url: String, least: Severity) -> WebhookConfig {
    WebhookConfig {
        name: "told".to_owned(),
        format: Service::Json,
        url,
        key: Some(clusterd::config::Secret::new("known")),
        min_severity: least,
    }
}

fn start_in(
    world: &Arc<World>,
    state_dir: &Path,
    hooks: &[WebhookConfig],
) -> watch::Receiver<Vec<WebhookStats>> {
    let (stats, receiver) = watch::channel(Vec::new());
    let proposer = Arc::clone(world) as Arc<dyn Propose>;
    let status = world.board.subscribe();
    webhooks::start(
        hooks,
        &clusterd::config::shared::SharedSecrets::default(),
        state_dir,
        &status,
        proposer,
        &stats,
        &JobStore::default(),
    );
    receiver
}

fn start(world: &Arc<World>, hooks: &[WebhookConfig]) -> watch::Receiver<Vec<WebhookStats>> {
    start_in(world, world.snapshots.path(), hooks)
}

async fn eventually(what: &str, is_true: impl Fn() -> bool) {
    for _ in 0..3000 {
        if is_true() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("timed out waiting for {what}");
}

/// Another process with the same cluster state, whose events are all older than a minute.
fn much_later(world: &World) -> Arc<World> {
    let mut board = (*world.now()).clone();
    let mut state = (*board.state).clone();
    for entry in &mut state.history {
        entry.at_unix_ms = 0;
    }
    board.state = Arc::new(state);
    set_leader(world, false);
    World::new(board)
}

/// Sets whether this member is the Raft leader.
fn set_leader(world: &World, leads: bool) {
    let mut board = (*world.now()).clone();
    board.raft.is_ready_leader = leads;
    world.show(board);
}

fn apply_command(world: &World, command: Command) -> u64 {
    let mut board = (*world.now()).clone();
    let mut state = (*board.state).clone();
    board.applied_index += 1;
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .expect("after 1970");
    let stamp = StampedCommand {
        version: COMMAND_VERSION,
        at_unix_ms: u64::try_from(now.as_millis()).expect("it fits"),
        command,
    };
    apply(&mut state, board.applied_index, &stamp).expect("a valid command");
    board.state = Arc::new(state);
    let index = board.applied_index;
    world.show(board);
    index
}

fn pause() -> Command {
    Command::Pause {
        by: "ann@db1".to_owned(),
    }
}

fn resume() -> Command {
    Command::Resume {
        by: "ann@db1".to_owned(),
    }
}

fn indexes(arrived: &[(String, Value)]) -> Vec<u64> {
    let each = arrived.iter().map(|(_, body)| body["index"].as_u64());
    each.map(Option::unwrap_or_default).collect()
}

#[tokio::test]
async fn leader_sends_each_event_and_retries_until_accepted() {
    let busy = StatusCode::SERVICE_UNAVAILABLE;
    let (endpoint, url) = Endpoint::open(&[busy, StatusCode::OK]).await;
    let world = World::new(board("a", primary()));
    set_leader(&world, true);
    start(&world, &[hook(url, Severity::Info)]);
    let first = apply_command(&world, pause());
    let second = apply_command(&world, resume());
    let arrived = endpoint.arrived(3).await;
    assert_eq!(indexes(&arrived), [first, first, second]);
    let (token, body) = &arrived[0];
    assert_eq!(token, "Bearer known");
    assert_eq!(body["what"], "paused");
    assert_eq!(body["who"], "ann@db1");
    assert_eq!(
        arrived[0].1["id"], arrived[1].1["id"],
        "a retry must have the same id"
    );
    assert_ne!(arrived[1].1["id"], arrived[2].1["id"]);
}

#[tokio::test]
async fn only_the_leader_sends_and_it_continues_where_it_stopped() {
    let (endpoint, url) = Endpoint::open(&[]).await;
    let world = World::new(board("a", primary()));
    set_leader(&world, false);
    let stats = start(&world, &[hook(url, Severity::Info)]);
    let before = apply_command(&world, pause());
    set_leader(&world, true);
    eventually("the delivery", || stats.borrow()[0].delivered == 1).await;
    set_leader(&world, false);
    let meanwhile = apply_command(&world, resume());
    // The runtime has one thread, so yield to let the webhook task see the change.
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
    assert_eq!(stats.borrow()[0].pending, None);
    set_leader(&world, true);
    assert_eq!(indexes(&endpoint.arrived(2).await), [before, meanwhile]);
}

#[tokio::test]
async fn rejected_events_delay_no_others_and_low_severity_is_skipped() {
    let (endpoint, url) = Endpoint::open(&[StatusCode::BAD_REQUEST]).await;
    let (severe, severe_url) = Endpoint::open(&[]).await;
    let world = World::new(board("a", primary()));
    set_leader(&world, true);
    let hooks = [
        hook(url, Severity::Info),
        WebhookConfig {
            name: "severe".to_owned(),
            ..hook(severe_url, Severity::Warning)
        },
    ];
    let stats = start(&world, &hooks);
    let first = apply_command(&world, pause());
    let second = apply_command(&world, resume());
    assert_eq!(indexes(&endpoint.arrived(2).await), [first, second]);
    eventually("both rejections", || {
        stats
            .borrow()
            .iter()
            .any(|it| it.name == "told" && it.dropped == 2)
    })
    .await;
    let epoch = world.now().state.epoch();
    let reason = Cause::PrimarySilent;
    let lost = apply_command(&world, Command::Revoke { epoch, reason });
    assert_eq!(indexes(&severe.arrived(1).await), [lost]);
    assert_eq!(severe.arrived(1).await[0].1["severity"], "critical");
}

#[tokio::test]
async fn the_last_rejected_event_finds_out_that_the_endpoint_works_again() {
    let (endpoint, url) = Endpoint::open(&[StatusCode::BAD_REQUEST, StatusCode::OK]).await;
    let world = World::new(board("a", primary()));
    set_leader(&world, true);
    let stats = start(&world, &[hook(url, Severity::Info)]);
    let index = apply_command(&world, pause());
    eventually("the delivery", || {
        // A daemon publishes its status continually.
        set_leader(&world, true);
        stats.borrow()[0].delivered == 1
    })
    .await;
    assert_eq!(indexes(&endpoint.arrived(2).await), [index, index]);
}

#[tokio::test]
async fn a_redirect_or_a_wrong_key_does_not_lose_the_event() {
    for (format, first_answer) in [
        (Service::Json, StatusCode::MOVED_PERMANENTLY),
        (Service::Json, StatusCode::FOUND),
        (Service::Json, StatusCode::UNAUTHORIZED),
        (Service::Pagerduty, StatusCode::BAD_REQUEST),
    ] {
        let (endpoint, url) = Endpoint::open(&[first_answer, StatusCode::OK]).await;
        let world = World::new(board("a", primary()));
        set_leader(&world, true);
        let hook = WebhookConfig {
            format,
            ..hook(url, Severity::Info)
        };
        let stats = start(&world, &[hook]);
        apply_command(&world, pause());
        eventually("the delivery", || stats.borrow()[0].delivered == 1).await;
        let arrived = endpoint.arrived(2).await;
        assert_eq!(arrived[0], arrived[1], "{first_answer}");
        assert_eq!(stats.borrow()[0].dropped, 0, "{first_answer}");
    }
}

#[tokio::test]
async fn another_leader_continues_from_the_position_in_raft() {
    let (_, down) = Endpoint::open(&[StatusCode::SERVICE_UNAVAILABLE]).await;
    let world = World::new(board("a", primary()));
    set_leader(&world, true);
    start(&world, &[hook(down, Severity::Info)]);
    let waiting = apply_command(&world, pause());
    let is_recorded = || !world.now().state.security.webhooks.positions.is_empty();
    eventually("a position in Raft", is_recorded).await;

    let (endpoint, url) = Endpoint::open(&[]).await;
    let successor = much_later(&world);
    start(&successor, &[hook(url, Severity::Info)]);
    assert_eq!(indexes(&endpoint.arrived(1).await), [waiting]);
}

#[tokio::test]
async fn a_restart_continues_from_the_local_position_if_raft_has_none() {
    let (_, down) = Endpoint::open(&[StatusCode::SERVICE_UNAVAILABLE]).await;
    let world = World::new(board("a", primary()));
    *lock(&world.answer) = Script::NoLeader;
    set_leader(&world, true);
    start(&world, &[hook(down, Severity::Info)]);
    let waiting = apply_command(&world, pause());
    let state_dir = world.snapshots.path();
    let is_saved = || {
        let text = std::fs::read_to_string(state_dir.join("webhooks.json"));
        text.is_ok_and(|text| text.contains(&format!("\"position\":{}", waiting - 1)))
    };
    eventually("a saved position", is_saved).await;

    let (endpoint, url) = Endpoint::open(&[]).await;
    let restarted = much_later(&world);
    start_in(&restarted, state_dir, &[hook(url, Severity::Info)]);
    assert_eq!(indexes(&endpoint.arrived(1).await), [waiting]);
}
