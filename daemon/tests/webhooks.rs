//! Tests webhooks against a real HTTP endpoint: only the leader sends, no event is lost, and each
//! event has its own id.

mod edges;

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use cluster_core::change::command::COMMAND_VERSION;
use cluster_core::change::{Command, StampedCommand, apply};
use clusterd::config::{WebhookConfig, WebhookFormat};
use clusterd::notify::webhooks;
use clusterd::notify::webhooks::payload::Severity;
use edges::*;
use serde_json::Value;
use tokio::net::TcpListener;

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
) -> StatusCode {
    let token = headers.get("authorization");
    let token = token
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let body = serde_json::from_slice(&body).expect("JSON");
    lock(&endpoint.arrived).push((token.to_owned(), body));
    let mut answers = lock(&endpoint.answers);
    match answers.len() {
        0 => StatusCode::OK,
        1 => answers[0],
        _ => answers.remove(0),
    }
}

fn hook(url: String, least: Severity) -> WebhookConfig {
    WebhookConfig {
        name: "told".to_owned(),
        format: WebhookFormat::Json,
        url,
        key: Some(clusterd::config::Secret::new("known")),
        min_severity: least,
    }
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
    webhooks::start(&[hook(url, Severity::Info)], &world.board.subscribe()).expect("a client");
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
async fn only_the_leader_sends_and_a_new_one_resends_recent_events() {
    let (endpoint, url) = Endpoint::open(&[]).await;
    let world = World::new(board("a", primary()));
    set_leader(&world, false);
    webhooks::start(&[hook(url, Severity::Info)], &world.board.subscribe()).expect("a client");
    let before = apply_command(&world, pause());
    set_leader(&world, true);
    assert_eq!(indexes(&endpoint.arrived(1).await), [before]);
    set_leader(&world, false);
    let meanwhile = apply_command(&world, resume());
    // The runtime has one thread, so yield to let the webhook task see the change.
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
    set_leader(&world, true);
    // The events of the last minute are sent again, with the same ids.
    let arrived = endpoint.arrived(3).await;
    assert_eq!(indexes(&arrived), [before, before, meanwhile]);
}

#[tokio::test]
async fn rejected_events_are_not_retried_and_low_severity_is_skipped() {
    let (endpoint, url) = Endpoint::open(&[StatusCode::BAD_REQUEST]).await;
    let (severe, severe_url) = Endpoint::open(&[]).await;
    let world = World::new(board("a", primary()));
    set_leader(&world, true);
    let hooks = [
        hook(url, Severity::Info),
        hook(severe_url, Severity::Warning),
    ];
    webhooks::start(&hooks, &world.board.subscribe()).expect("a client");
    let first = apply_command(&world, pause());
    let second = apply_command(&world, resume());
    assert_eq!(indexes(&endpoint.arrived(2).await), [first, second]);
    let epoch = world.now().state.epoch();
    let reason = "primary-silent".to_owned();
    let lost = apply_command(&world, Command::Revoke { epoch, reason });
    assert_eq!(indexes(&severe.arrived(1).await), [lost]);
    assert_eq!(severe.arrived(1).await[0].1["severity"], "critical");
}
