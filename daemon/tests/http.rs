//! Tests the HTTP API against a synthetic `LocalStatus`, over raw sockets: Patroni's matrix of role
//! × path × method × HTTP version, response bodies, metrics and the admin token.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::edges::*;
use cluster_core::features::backups::state::archive_report::ArchiveReport;
use cluster_core::features::planned_work::state::schedule::ScheduledAction;
use cluster_core::features::settings::pending::{PendingRestart, PendingRestartReport};
use cluster_core::features::snapshots::state::{MemberPart, SnapshotFile};
use cluster_core::{
    Addresses, Command, Lsn, MemberKind, NodeId, PostgresStatus, RequestKind, TimelineId,
};
use clusterd::reconcile::local_status::{LocalStatus, Propose};
use clusterd::sys::secret::AdminToken;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

struct HttpResponse {
    line: String,
    code: u16,
    head: String,
    body: String,
}

impl HttpResponse {
    fn header(&self, wanted: &str) -> Option<&str> {
        let mut lines = self.head.lines().filter_map(|line| line.split_once(": "));
        lines
            .find(|(key, _)| key.eq_ignore_ascii_case(wanted))
            .map(|(_, value)| value)
    }

    fn json(&self) -> Value {
        serde_json::from_str(&self.body).expect("a JSON body")
    }
}

async fn send(to: SocketAddr, text: &str) -> HttpResponse {
    let mut stream = TcpStream::connect(to).await.expect("listening");
    stream.write_all(text.as_bytes()).await.expect("sent");
    let mut bytes = Vec::new();
    let reading = stream.read_to_end(&mut bytes);
    tokio::time::timeout(Duration::from_secs(10), reading)
        .await
        .expect("the connection is closed after the answer")
        .expect("read");
    let text = String::from_utf8(bytes).expect("text");
    let (head, body) = text.split_once("\r\n\r\n").expect("a complete response");
    let line = head.lines().next().expect("a status line").to_owned();
    let code = line
        .split(' ')
        .nth(1)
        .and_then(|code| code.parse().ok())
        .expect("a code");
    HttpResponse {
        code,
        line,
        head: head.to_owned(),
        body: body.to_owned(),
    }
}

async fn ask(to: SocketAddr, method: &str, version: &str, path: &str) -> HttpResponse {
    let host = if version == "1.0" {
        ""
    } else {
        "Host: x\r\nConnection: close\r\n"
    };
    let token = match method {
        "GET" | "HEAD" | "OPTIONS" if !path.ends_with(".tar") => {
            format!("Authorization: Bearer {}\r\n", viewer_token())
        }
        _ => String::new(),
    };
    send(
        to,
        &format!("{method} {path} HTTP/{version}\r\n{host}{token}\r\n"),
    )
    .await
}

async fn get(to: SocketAddr, path: &str) -> HttpResponse {
    ask(to, "GET", "1.1", path).await
}

async fn post(to: SocketAddr, path: &str, token: Option<&str>, body: &str) -> HttpResponse {
    send_body(to, "POST", path, token, body).await
}

async fn send_body(
    to: SocketAddr,
    method: &str,
    path: &str,
    token: Option<&str>,
    body: &str,
) -> HttpResponse {
    let token = match token {
        Some(token) if token.starts_with("Basic ") => format!("Authorization: {token}\r\n"),
        Some(token) => format!("Authorization: Bearer {token}\r\n"),
        None => String::new(),
    };
    let length = body.len();
    let text = format!(
        "{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{token}Content-Length: {length}\r\n\r\n{body}"
    );
    send(to, &text).await
}

/// Returns the states of member a, each with its letter in the tables below and its remaining
/// lease.
fn conditions() -> Vec<(char, LocalStatus, Duration)> {
    let held = Duration::from_secs(2);
    let replayed = 0x3ff_0000;
    let mut closed = board("a", primary());
    let mut state = (*closed.state).clone();
    state.latest_epoch.as_mut().expect("an epoch").is_activated = false;
    closed.state = Arc::new(state);
    let mut silent = board("a", primary());
    silent.postgres_answered_at = Some(NOW.before(Duration::from_millis(2500)));
    let mut unbalanced = board("b", standby(true, replayed));
    unbalanced.own.tags.noloadbalance = true;
    let mut stale = board("b", standby(true, replayed));
    stale.postgres_answered_at = Some(NOW.before(Duration::from_secs(10)));
    let disconnected = |age_ms| {
        let mut status = standby(false, replayed);
        if let cluster_core::PostgresStatus::Standby(own) = &mut status {
            own.replayed_at_unix_ms =
                Some(cluster_host::clock::millis(cluster_host::clock::wall_clock()) - age_ms);
        }
        board("b", status)
    };
    let ruled = |k, also: &[&str]| {
        let mut board = board("b", standby(true, replayed));
        let mut state = (*board.state).clone();
        with_rule(&mut state, k, also);
        board.state = Arc::new(state);
        board
    };
    vec![
        ('P', board("a", primary()), held),
        // Less than the soft fencing margin (`K_soft`) is left, so the daemon no longer answers as
        // primary.
        ('L', board("a", primary()), Duration::from_millis(300)),
        ('N', closed, held),
        ('S', silent, held),
        ('R', board("b", standby(true, replayed)), Duration::ZERO),
        ('A', disconnected(0), Duration::ZERO),
        // It has lacked the primary's commits for an hour.
        ('D', disconnected(3_600_000), Duration::ZERO),
        ('O', unbalanced, Duration::ZERO),
        ('T', stale, Duration::ZERO),
        ('X', board("b", stopped()), Duration::ZERO),
        ('Y', ruled(1, &[]), Duration::ZERO),
        ('Q', ruled(1, &["b"]), Duration::ZERO),
    ]
}

/// Each path, with the letters of the states in which it returns 200.
const HEALTH: &[(&str, &str)] = &[
    ("/", "P"),
    ("/primary", "P"),
    ("/master", "P"),
    ("/leader", "P"),
    ("/read-write", "P"),
    ("/?tag_nothing=x", "P"),
    ("/primary/anything", "P"),
    ("/xx-primary-yy", "P"),
    ("/standby-leader", ""),
    ("/standby_leader", ""),
    ("/replica", "RAYQ"),
    ("/my-replica-check", "RAYQ"),
    ("/read-only", "PRAYQ"),
    ("/read-only/x", "PRAYQ"),
    ("/health", "PLNSRADOYQ"),
    ("/healthz", "PLNSRADOYQ"),
    ("/sync", "Y"),
    ("/synchronous", "Y"),
    ("/sync/x", ""),
    ("/quorum", "Q"),
    ("/async", "RA"),
    ("/asynchronous", "RA"),
    ("/read-only-sync", "PY"),
    ("/read-only-synchronous", "PY"),
    ("/read-only-quorum", "PQ"),
    ("/nonsense", ""),
    ("/replica?replication_state=streaming", "RYQ"),
    ("/replica?lag=64kB", "RAYQ"),
    ("/replica?lag=65535", ""),
    ("/replica?lag=nonsense", "RAYQ"),
    ("/replica?tag_zone=x", ""),
];

const OTHERS: &[(&str, &str)] = &[
    ("/patroni", "PLNSRADOTXYQ"),
    ("/patroni/x", "PLNSRADOTXYQ"),
    ("/cluster", "PLNSRADOTXYQ"),
    ("/history", "PLNSRADOTXYQ"),
    ("/config", "PLNSRADOTXYQ"),
    ("/metrics", "PLNSRADOTXYQ"),
    ("/liveness", "PLNSRADOTXYQ"),
    ("/readiness", "PROYQ"),
    ("/readiness?lag=1", "P"),
    ("/dsn", "PLNSRADOTXYQ"),
];

#[tokio::test]
async fn every_path_answers_as_patroni_does_in_every_condition_method_and_version() {
    let world = World::new(board("a", primary()));
    let running = serve(&world, None, None).await;
    for (letter, board, left) in conditions() {
        world.show(board);
        *lock(&world.holder) = lease_left(left);
        for (is_health, (path, ok)) in HEALTH
            .iter()
            .map(|row| (true, row))
            .chain(OTHERS.iter().map(|row| (false, row)))
        {
            let expected = if ok.contains(letter) { 200 } else { 503 };
            for method in ["GET", "HEAD", "OPTIONS"] {
                for version in ["1.0", "1.1"] {
                    let answer = ask(running.http, method, version, path).await;
                    let what = format!("{letter}: {method} {path} HTTP/{version}");
                    assert_eq!(answer.code, expected, "{what}");
                    assert!(
                        answer.line.starts_with(&format!("HTTP/{version} ")),
                        "{what}"
                    );
                    assert_eq!(answer.header("x-clusterd-epoch"), Some("1"), "{what}");
                    if is_health && method == "GET" {
                        let body = answer.json();
                        assert_eq!(body["epoch"], 1, "{what}");
                        assert_eq!(body["patroni"]["scope"], "batman", "{what}");
                    }
                    if method == "HEAD" || (is_health && method == "OPTIONS") {
                        assert_eq!(answer.body, "", "{what}");
                    }
                }
            }
        }
    }
}

#[tokio::test]
async fn a_primary_path_never_answers_200_on_a_lease_of_another_epoch() {
    let world = World::new(board("a", primary()));
    let running = serve(&world, None, None).await;
    assert_eq!(get(running.http, "/primary").await.code, 200);
    lock(&world.holder).epoch.0 = 2;
    assert_eq!(get(running.http, "/primary").await.code, 503);
}

#[tokio::test]
async fn tags_filter_where_patroni_filters() {
    let mut tagged = board("b", standby(true, 0x3ff_0000));
    tagged.own.tags.nofailover = true;
    tagged
        .own
        .tags
        .custom
        .insert("zone".to_owned(), "east side".to_owned());
    let world = World::new(tagged);
    let running = serve(&world, None, None).await;
    for (path, code) in [
        ("/replica?tag_zone=east%20side", 200),
        ("/replica?tag_zone=east+side&tag_nofailover=true", 200),
        ("/replica?tag_zone=west", 503),
        ("/replica?tag_nosync=true", 503),
        ("/replica?tag_zone=", 200),
        ("/health?tag_zone=west", 503),
        ("/primary?tag_zone=east%20side", 503),
    ] {
        assert_eq!(get(running.http, path).await.code, code, "{path}");
    }
}

#[tokio::test]
async fn tags_are_strings_unless_a_client_would_take_false_for_true() {
    let mut tagged = board("b", standby(true, 0x3ff_0000));
    tagged.own.tags.nofailover = true;
    tagged.own.tags.sync_priority = Some(2);
    for name in ["nostream", "spare"] {
        let custom = &mut tagged.own.tags.custom;
        custom.insert(name.to_owned(), "false".to_owned());
    }
    let world = World::new(tagged);
    let running = serve(&world, None, None).await;
    let expected = serde_json::json!({
        "nofailover": "true", "sync_priority": "2", "nostream": false, "spare": "false",
    });
    assert_eq!(get(running.http, "/patroni").await.json()["tags"], expected);
    let cluster = get(running.http, "/cluster").await.json();
    assert_eq!(cluster["members"][0]["tags"], expected);
}

#[tokio::test]
async fn the_status_of_a_primary_has_patronis_fields() {
    let world = World::new(board("a", primary()));
    let running = serve(&world, None, None).await;
    let answer = get(running.http, "/patroni").await;
    assert_eq!(answer.header("content-type"), Some("application/json"));
    let body = answer.json();
    assert_eq!(body["state"], "running");
    assert_eq!(body["role"], "primary");
    assert_eq!(body["server_version"], 150_020);
    assert_eq!(body["timeline"], 2);
    assert_eq!(body["xlog"]["location"], 0x400_0000);
    assert_eq!(
        body["postmaster_start_time"],
        "2026-11-21 23:35:10.123000+00:00"
    );
    assert_eq!(body["database_system_identifier"], "77");
    assert_eq!(body["patroni"]["name"], "a");
    assert_eq!(body["patroni"]["version"], "4.1.0");
    assert_eq!(body["clusterd"]["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(body["replication"][0]["application_name"], "b~00000062~1");
    assert_eq!(body.get("pause"), None);
    assert_eq!(body.get("cluster_unlocked"), None);

    world.show(board("b", standby(true, 0x3ff_0000)));
    let body = get(running.http, "/patroni").await.json();
    assert_eq!(body["role"], "replica");
    assert_eq!(body["replication_state"], "streaming");
    assert_eq!(body["xlog"]["received_location"], 0x3ff_0000);
    assert_eq!(
        body["xlog"]["replayed_timestamp"],
        "2026-11-21 23:35:10.500000+00:00"
    );
    assert_eq!(body["xlog"]["paused"], false);
}

#[tokio::test]
async fn the_cluster_document_lists_members_as_patroni_does() {
    let mut lagging = board("a", primary());
    let mut reports = (*lagging.reports).clone();
    let b = reports.get_mut(&name("b")).expect("b");
    b.report_mut().postgres = standby(true, 0x3fe_0000);
    lagging.reports = Arc::new(reports);
    let world = World::new(lagging);
    let running = serve(&world, None, None).await;
    let body = get(running.http, "/cluster/foo").await.json();
    assert_eq!(body["scope"], "batman");
    let members = body["members"].as_array().expect("members");
    assert_eq!(
        members.len(),
        2,
        "Patroni clients must not see the witness as a member"
    );
    assert_eq!(body["witnesses"][0]["name"], "w");
    let (a, b) = (&members[0], &members[1]);
    assert_eq!(
        (&a["role"], &a["state"]),
        (&"leader".into(), &"running".into())
    );
    assert_eq!(a["api_url"], "http://10.0.0.1:8008/patroni");
    assert_eq!(a["proxy_url"], "postgres://10.0.0.1:6432/postgres");
    assert_eq!(b.get("proxy_url"), None);
    assert_eq!((&a["host"], &a["port"]), (&"10.0.0.1".into(), &5432.into()));
    assert_eq!(a.get("lag"), None);
    assert_eq!(
        (&b["role"], &b["state"]),
        (&"replica".into(), &"streaming".into())
    );
    assert_eq!(b["timeline"], 2);
    assert_eq!(b["receive_lsn"], Lsn(0x3ff_0000).to_string());
    assert_eq!(
        (&b["receive_lag"], &b["replay_lag"]),
        (&0x1_0000.into(), &0x2_0000.into())
    );

    let mut gone = (*world.now()).clone();
    gone.merged_at = NOW.before(Duration::from_secs(60));
    world.show(gone);
    let body = get(running.http, "/cluster").await.json();
    assert_eq!(
        body["members"][1]["state"], "unknown",
        "unreachable for a minute"
    );
}

#[tokio::test]
async fn cluster_document_reports_synchronous_standbys() {
    let mut sync = in_sync(board("a", primary()));
    sync.own.health.replication.cancelled_waits = 3;
    sync.own.health.replication.strangers_ended = 4;
    sync.own.health.backups.archive = Some(ArchiveReport {
        stream_failure: None,
        newest: None,
        recoverable_unix_ms: Some(1_790_000_000_500),
        waiting: 3,
        failure: None,
    });
    sync.own.health.replication.commit_overrides =
        vec!["role app: synchronous_commit = off".to_owned()];
    let world = World::new(sync);
    let running = serve(&world, None, None).await;
    let body = get(running.http, "/cluster").await.json();
    assert_eq!(body["members"][1]["role"], "sync_standby");
    let durability = &body["durability"];
    assert_eq!(durability["mode"], "sync");
    assert_eq!(durability["k"], 1);
    assert_eq!(durability["rule"], 2);
    assert_eq!(durability["confirming"][0], "b");
    assert_eq!(durability["survivable_with_primary"], 0);
    let text = get(running.http, "/metrics").await.body;
    let labels = r#"{name="a",scope="batman"}"#;
    for line in [
        format!("clusterd_sync_k_wanted{labels} 1"),
        format!("clusterd_sync_k{labels} 1"),
        format!("clusterd_sync_rule{labels} 2"),
        format!("clusterd_sync_confirming_standbys{labels} 1"),
        format!("clusterd_sync_writes_wait{labels} 0"),
        format!("clusterd_sync_survivable_standbys{labels} 0"),
        format!("clusterd_sync_survivable_with_primary{labels} 0"),
        format!("clusterd_live_rules{labels} 1"),
        format!("clusterd_sync_rule_changes_total{labels} 2"),
        format!("clusterd_sync_cancelled_waits_total{labels} 3"),
        format!("clusterd_sync_commit_overrides{labels} 1"),
        format!("clusterd_sync_strangers_ended_total{labels} 4"),
        format!("clusterd_archive_waiting_files{labels} 3"),
        format!("clusterd_archive_failing{labels} 0"),
        format!("clusterd_archive_last_recoverable_time{labels} 1790000000.5"),
        r#"clusterd_sync_mode{mode="sync",name="a",scope="batman"} 1"#.to_owned(),
        r#"clusterd_sync_confirms{member="b",name="a",scope="batman"} 1"#.to_owned(),
    ] {
        assert!(text.lines().any(|found| found == line), "{line}\n{text}");
    }
}

/// Roles and health checks follow the activated sync quorum, not a proposed one.
#[tokio::test]
async fn a_proposed_removal_ends_the_synchronous_role_at_once() {
    let mut proposed = board("b", standby(true, 0x3ff_0000));
    let mut state = (*proposed.state).clone();
    with_rule(&mut state, 1, &[]);
    let mut next = state.live_quorums[0].clone();
    next.id.0 = 3;
    next.k = 0;
    next.set.clear();
    state.live_quorums.push(next);
    proposed.state = Arc::new(state);
    let world = World::new(proposed.clone());
    let running = serve(&world, None, None).await;
    assert_eq!(get(running.http, "/sync").await.code, 503);
    let mut state = (*proposed.state).clone();
    state.live_quorums.remove(0);
    proposed.state = Arc::new(state);
    world.show(proposed);
    assert_eq!(get(running.http, "/sync").await.code, 503);
    assert_eq!(get(running.http, "/async").await.code, 200);
    let text = get(running.http, "/metrics").await.body;
    let line = r#"patroni_sync_standby{name="a",scope="batman"} 0"#;
    assert!(text.lines().any(|found| found == line), "{line}");
}

#[tokio::test]
async fn settings_document_supports_partial_updates() {
    let world = World::new(board("a", primary()));
    let running = serve(&world, Some(TOKEN), None).await;
    let before = get(running.http, "/config").await;
    assert_eq!(before.header("content-type"), Some("application/json"));
    let before = before.json();
    assert_eq!(
        (&before["mode"], &before["k"]),
        (&"async".into(), &1.into())
    );
    assert_eq!(before["zones"], serde_json::json!({}));
    let wanted = r#"{"mode":"sync","k":2,"zones":{"a":"east"},"members":{"b":{"nosync":true}}}"#;
    let answer = send_body(running.http, "PATCH", "/config", None, wanted).await;
    assert_eq!(answer.code, 401);
    let answer = send_body(running.http, "PATCH", "/config", Some(TOKEN), wanted).await;
    assert_eq!(answer.code, 200, "{}", answer.body);
    assert_eq!(answer.json(), get(running.http, "/config").await.json());
    assert_eq!(answer.json()["members"]["b"]["nosync"], true);
    assert_eq!(
        answer.json()["preset"],
        before["preset"],
        "an omitted key must stay unchanged"
    );
    let wanted = r#"{"zones":{"a":null},"members":{"b":{"nosync":null}}}"#;
    let answer = send_body(running.http, "PATCH", "/config", Some(TOKEN), wanted).await;
    assert_eq!(answer.json()["zones"], serde_json::json!({}));
    assert_eq!(answer.json()["members"], serde_json::json!({}));

    let count = lock(&world.proposed).len();
    let bad = r#"{"mode":"quorum","colour":"red","k":9,"zones":{"zz":"x"}}"#;
    let answer = send_body(running.http, "PATCH", "/config", Some(TOKEN), bad).await;
    assert_eq!(answer.code, 400);
    for part in [
        "sync, strict or async",
        "colour: no such key",
        "at most 8",
        "no member zz",
    ] {
        assert!(answer.body.contains(part), "{part}: {}", answer.body);
    }
    for bad in ["[]", "{", r#"{"zones":3}"#, r#"{"k":[1]}"#, "{}"] {
        let answer = send_body(running.http, "PATCH", "/config", Some(TOKEN), bad).await;
        assert_eq!(answer.code, 400, "{bad}: {}", answer.body);
    }
    assert_eq!(lock(&world.proposed).len(), count);
    *lock(&world.answer) = Script::NoLeader;
    let answer = send_body(running.http, "PATCH", "/config", Some(TOKEN), r#"{"k":3}"#).await;
    assert_eq!(answer.code, 503);
}

#[tokio::test]
async fn patch_pauses_idempotently_and_only_with_valid_settings() {
    let world = World::new(board("a", primary()));
    let running = serve(&world, Some(TOKEN), None).await;
    for (method, body, code, is_paused, warning) in [
        ("PATCH", r#"{"pause":true,"k":9}"#, 400, false, ""),
        ("PATCH", r#"{"ttl":20}"#, 200, false, "ttl: ignored"),
        ("PATCH", r#"{"pause":true,"mode":"sync"}"#, 200, true, ""),
        ("PATCH", r#"{"pause":"on"}"#, 200, true, ""),
        ("PUT", r#"{"mode":"sync"}"#, 200, true, "stays paused"),
        ("PATCH", r#"{"pause":false,"k":9}"#, 400, true, ""),
        ("PATCH", r#"{"pause":null}"#, 200, false, ""),
        ("PATCH", r#"{"pause":false}"#, 200, false, ""),
        ("PATCH", r#"{"synchronous_mode":0}"#, 200, false, "may lose"),
    ] {
        let answer = send_body(running.http, method, "/config", Some(TOKEN), body).await;
        assert_eq!(answer.code, code, "{body}: {}", answer.body);
        assert!(answer.body.contains(warning), "{body}: {}", answer.body);
        let shown = get(running.http, "/config").await.json();
        assert_eq!(shown["pause"] == true, is_paused, "{body}");
    }
    // A member without a leader cannot know that the cluster is not paused.
    *lock(&world.answer) = Script::NoLeader;
    let resume = r#"{"pause":false}"#;
    let answer = send_body(running.http, "PATCH", "/config", Some(TOKEN), resume).await;
    assert_eq!(answer.code, 503);
}

/// Sends `PUT /config` with `If-Match: revision`.
async fn put_if(to: SocketAddr, revision: &str, body: &str) -> HttpResponse {
    let length = body.len();
    let text = format!(
        "PUT /config HTTP/1.1\r\nHost: x\r\nConnection: close\r\nAuthorization: Bearer {TOKEN}\r\n\
         If-Match: {revision}\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    send(to, &text).await
}

#[tokio::test]
async fn parameters_are_validated_by_every_server_before_proposal() {
    let world = World::new(board("a", primary()));
    let running = serve(&world, Some(TOKEN), None).await;
    let wanted =
        r#"{"postgresql":{"parameters":{"work_mem":"8MB"}},"standby":{"parameters":{"my.own":1}}}"#;
    let answer = send_body(running.http, "PATCH", "/config", Some(TOKEN), wanted).await;
    assert_eq!(answer.code, 200, "{}", answer.body);
    let shown = get(running.http, "/config").await;
    assert_eq!(shown.json()["postgresql"]["parameters"]["work_mem"], "8MB");
    assert_eq!(shown.json()["standby"]["parameters"]["my.own"], "1");
    let count = lock(&world.proposed).len();
    for (bad, expected) in [
        (
            r#"{"parameters":{"fsync":"off"}}"#,
            "parameters.fsync: is managed by clusterd",
        ),
        (
            r#"{"parameters":{"shared_preload_libraries":"/x"}}"#,
            "config file",
        ),
        (
            r#"{"parameters":{"work_men":"8MB"}}"#,
            "a: unrecognized configuration parameter",
        ),
        (
            r#"{"members":{"b":{"parameters":{"port":"1"}}}}"#,
            "is managed by clusterd",
        ),
        (
            r#"{"members":{"w":{"nofailover":true}}}"#,
            "a witness has no PostgreSQL",
        ),
    ] {
        let answer = send_body(running.http, "PATCH", "/config", Some(TOKEN), bad).await;
        assert_eq!(answer.code, 400, "{bad}");
        assert!(
            answer.body.contains(expected),
            "{expected}: {}",
            answer.body
        );
    }
    assert_eq!(lock(&world.proposed).len(), count, "nothing was proposed");
}

#[tokio::test]
async fn put_replaces_document_only_if_unchanged_since_read() {
    let world = World::new(board("a", primary()));
    let running = serve(&world, Some(TOKEN), None).await;
    let first = get(running.http, "/config").await;
    assert_eq!(first.header("etag"), Some("\"0\""));
    let mut wanted = first.json();
    wanted["k"] = 2.into();
    let answer = put_if(running.http, "\"0\"", &wanted.to_string()).await;
    assert_eq!(answer.code, 200, "{}", answer.body);
    let second = get(running.http, "/config").await;
    assert_eq!(
        second.json(),
        wanted,
        "the GET document must round-trip through PUT"
    );
    let etag = second.header("etag").expect("a revision").to_owned();
    assert_ne!(etag, "\"0\"");
    wanted["k"] = 3.into();
    let answer = put_if(running.http, "\"0\"", &wanted.to_string()).await;
    assert_eq!(answer.code, 412, "{}", answer.body);
    assert!(
        answer.body.contains("changed concurrently"),
        "{}",
        answer.body
    );
    assert_eq!(get(running.http, "/config").await.json()["k"], 2);
    assert_eq!(put_if(running.http, "new", "{}").await.code, 400);
    // Omitted keys are reset to their defaults.
    let answer = put_if(running.http, &etag, r#"{"mode":"async"}"#).await;
    assert_eq!(answer.code, 200, "{}", answer.body);
    assert_eq!(get(running.http, "/config").await.json()["k"], 1);
}

#[tokio::test]
async fn pending_restart_is_reported_with_old_and_new_value() {
    let mut board = board("a", primary());
    let PostgresStatus::Primary(primary) = &board.own.postgres else {
        panic!("a primary")
    };
    let pending = |of_unix_ms| PendingRestartReport {
        of_unix_ms,
        what: vec![PendingRestart {
            name: "shared_buffers".to_owned(),
            from: "128MB".to_owned(),
            to: "1GB".to_owned(),
            is_held: false,
        }],
        ..PendingRestartReport::default()
    };
    let started = primary.started_unix_ms;
    board.own.health.settings.pending_restart = Some(pending(started));
    let world = World::new(board.clone());
    let running = serve(&world, None, None).await;
    let body = get(running.http, "/patroni").await.json();
    assert_eq!(body["pending_restart"], true);
    // Only a pending restart satisfies the `restart_pending` condition of `POST /restart`.
    let running_with_token = serve(&world, Some(TOKEN), None).await;
    let when_pending = r#"{"restart_pending":true}"#;
    let answer = post(
        running_with_token.http,
        "/restart",
        Some(TOKEN),
        when_pending,
    )
    .await;
    assert_eq!(answer.code, 200, "{}", answer.body);
    let reason = &body["pending_restart_reason"]["shared_buffers"];
    assert_eq!(
        (&reason["old_value"], &reason["new_value"]),
        (&"128MB".into(), &"1GB".into())
    );
    let text = get(running.http, "/metrics").await.body;
    let line = r#"patroni_pending_restart{name="a",scope="batman"} 1"#;
    assert!(text.lines().any(|found| found == line), "{line}");
    // A pending restart reported for another postmaster does not apply to this one.
    board.own.health.settings.pending_restart = Some(pending(started + 1));
    world.show(board);
    let body = get(running.http, "/patroni").await.json();
    assert_eq!(body.get("pending_restart"), None);
    let answer = post(
        running_with_token.http,
        "/restart",
        Some(TOKEN),
        when_pending,
    )
    .await;
    assert_eq!(answer.code, 503, "{}", answer.body);
}

#[tokio::test]
async fn history_reports_timeline_switch_points_and_reasons() {
    let world = World::new(board("a", primary()));
    let running = serve(&world, None, None).await;
    let body = get(running.http, "/history").await.json();
    let line = &body[0];
    assert_eq!(line[0], 1);
    assert_eq!(line[1], 0x300_0060);
    assert_eq!(line[2], "first-primary");
    assert!(
        line[3]
            .as_str()
            .expect("a time")
            .starts_with("2026-11-21T23:35:10")
    );
    assert_eq!(line[4], "a");
    assert_eq!(body.as_array().map(Vec::len), Some(1));
}

#[tokio::test]
async fn the_dsn_finds_the_primary_by_itself() {
    let world = World::new(board("b", standby(true, 0x3ff_0000)));
    let running = serve(&world, None, None).await;
    let dsn = get(running.http, "/dsn").await.body;
    let timeouts =
        "connect_timeout=3 keepalives_idle=2 keepalives_interval=1 tcp_user_timeout=35000";
    assert_eq!(
        dsn,
        format!(
            "host=10.0.0.2,10.0.0.1 port=5432,5432 dbname=postgres target_session_attrs=read-write {timeouts}\n"
        )
    );
    let dsn = get(running.http, "/dsn?role=primary").await.body;
    assert_eq!(
        dsn,
        "host=10.0.0.2 port=5432 dbname=postgres connect_timeout=10 keepalives_idle=2 keepalives_interval=1\n"
    );
    assert_eq!(get(running.http, "/dsn?role=endpoint").await.code, 503);
    assert_eq!(get(running.http, "/endpoint").await.code, 503);
    assert_eq!(get(running.http, "/dsn?role=king").await.code, 400);
}

#[tokio::test]
async fn metrics_have_patronis_names_and_our_own() {
    let world = World::new(board("a", primary()));
    let running = serve(&world, None, None).await;
    let answer = get(running.http, "/metrics").await;
    assert!(
        answer
            .header("content-type")
            .expect("type")
            .starts_with("text/plain")
    );
    let labels = r#"{name="a",scope="batman"}"#;
    for line in [
        format!("patroni_postgres_running{labels} 1"),
        format!("patroni_primary{labels} 1"),
        format!("patroni_replica{labels} 0"),
        format!("patroni_xlog_location{labels} 67108864"),
        format!("patroni_postgres_timeline{labels} 2"),
        format!("patroni_postgres_server_version{labels} 150020"),
        format!("patroni_postgres_state{labels} 5"),
        format!("patroni_postmaster_start_time{labels} 1795304110.123"),
        format!("clusterd_epoch{labels} 1"),
        format!("clusterd_raft_term{labels} 4"),
        format!("clusterd_renewals_refused_total{labels} 5"),
        format!("clusterd_lease_remaining_seconds{labels} 2"),
        format!("clusterd_first_renewal_seconds{labels} 0.12"),
        format!("clusterd_last_failover_seconds{labels} 0.002"),
        format!("clusterd_raft_voters_up{labels} 3"),
        r#"clusterd_failovers_total{name="a",reason="primary-silent",scope="batman"} 1"#.to_owned(),
        r#"clusterd_replay_lag_bytes{member="b",name="a",scope="batman"} 65536"#.to_owned(),
        "# TYPE patroni_xlog_location counter".to_owned(),
        "# Values: 0=initializing new cluster, 1=initdb failed, 2=running custom bootstrap script, \
         3=custom bootstrap failed, 4=creating replica, 5=running, 6=starting, 7=starting after \
         custom bootstrap, 8=start failed, 9=restarting, 10=restart failed, 11=stopping, \
         12=stopped, 13=stop failed, 14=crashed"
            .to_owned(),
    ] {
        assert!(answer.body.lines().any(|found| found == line), "{line}\n{}", answer.body);
    }
    for series in [
        "patroni_version",
        "patroni_standby_leader",
        "patroni_sync_standby",
        "patroni_quorum_standby",
        "patroni_xlog_received_location",
        "patroni_xlog_replayed_location",
        "patroni_xlog_replayed_timestamp",
        "patroni_xlog_paused",
        "patroni_postgres_streaming",
        "patroni_postgres_in_archive_recovery",
        "patroni_cluster_unlocked",
        "patroni_failsafe_mode_is_active",
        "patroni_dcs_last_seen",
        "patroni_pending_restart",
        "patroni_is_paused",
        "patroni_failover_priority",
    ] {
        assert!(
            answer.body.contains(&format!("\n{series}{labels} ")),
            "{series}"
        );
        assert!(
            answer.body.contains(&format!("# HELP {series} ")),
            "{series}"
        );
    }
}

#[tokio::test]
async fn nothing_is_changed_without_the_token() {
    let world = World::new(board("a", primary()));
    let body = r#"{"leader":"a","candidate":"b"}"#;
    let closed = serve(&world, None, None).await;
    let answer = post(closed.http, "/switchover", Some(TOKEN), body).await;
    assert_eq!(answer.code, 403);
    assert!(
        answer.body.contains("no admin token is configured"),
        "{}",
        answer.body
    );

    let running = serve(&world, Some(TOKEN), None).await;
    for path in [
        "/switchover",
        "/failover",
        "/restart",
        "/reload",
        "/reinitialize",
    ] {
        let answer = post(running.http, path, None, body).await;
        assert_eq!(
            (answer.code, answer.body.as_str()),
            (401, "no auth header received")
        );
        assert!(answer.header("www-authenticate").is_some());
        let answer = post(running.http, path, Some("open"), body).await;
        assert_eq!(
            (answer.code, answer.body.as_str()),
            (401, "not authenticated")
        );
    }
    assert!(lock(&world.proposed).is_empty());
    for (method, path) in [
        ("PUT", "/switchover"),
        ("PATCH", "/switchover"),
        ("DELETE", "/failover"),
        ("DELETE", "/config"),
    ] {
        assert_eq!(
            ask(running.http, method, "1.1", path).await.code,
            501,
            "{method} {path}"
        );
    }
    for path in ["/switchover", "/restart"] {
        let answer = ask(running.http, "DELETE", "1.1", path).await;
        assert_eq!(answer.code, 401, "{path}");
    }
    assert_eq!(
        post(running.http, "/nonsense", Some(TOKEN), "").await.code,
        501
    );
}

#[tokio::test]
async fn token_is_accepted_only_from_allowlisted_addresses() {
    let world = World::new(board("a", primary()));
    let cases = [
        ("10.0.0.0/8", 403, "Access is denied"),
        ("127.0.0.0/8", 202, "reload scheduled"),
    ];
    for (network, code, text) in cases {
        let mut options = options(Some(AdminToken::new(TOKEN)), None);
        options.access.write_allowlist = vec![network.parse().expect("a network")];
        let running = serve_with(&world, options).await;
        let answer = post(running.http, "/reload", Some(TOKEN), "").await;
        assert_eq!((answer.code, answer.body.as_str()), (code, text));
        assert_eq!(
            get(running.http, "/primary").await.code,
            200,
            "reads need no token"
        );
    }
    assert_eq!(lock(&world.proposed).len(), 1);
}

#[tokio::test]
async fn every_response_has_the_configured_headers() {
    let world = World::new(board("a", primary()));
    let mut options = options(None, None);
    let security = "max-age=31536000";
    for (name, value) in [("strict-transport-security", security), ("server", "mine")] {
        let value = value.parse().expect("a value");
        options.headers.insert(name, value);
    }
    let running = serve_with(&world, options).await;
    for path in ["/primary", "/replica", "/nonsense", "/ui"] {
        let answer = get(running.http, path).await;
        assert_eq!(answer.header("strict-transport-security"), Some(security));
        assert_eq!(answer.header("server"), Some("mine"), "{path}");
    }
}

#[tokio::test]
async fn only_the_first_path_segment_selects_the_route() {
    let world = World::new(board("a", primary()));
    let running = serve(&world, Some(TOKEN), None).await;
    for (method, path, code) in [
        ("GET", "/cluster/", 200),
        ("GET", "/cluster/any/thing", 200),
        ("GET", "///cluster?a=b", 200),
        ("OPTIONS", "/cluster", 200),
        ("POST", "//restart/now", 401),
        ("GET", "/clusters", 503),
        ("GET", "//", 503),
        ("GET", "/switchover", 503),
        ("OPTIONS", "/events", 503),
        ("OPTIONS", "/snapshot", 501),
        ("POST", "/cluster", 501),
        ("TRACE", "/primary", 501),
    ] {
        let response = ask(running.http, method, "1.1", path).await;
        assert_eq!(response.code, code, "{method} {path}");
        assert_eq!(response.header("allow"), None, "{method} {path}");
        assert!(
            response.header("x-clusterd-epoch").is_some(),
            "{method} {path}"
        );
    }
}

/// Basic authentication (`curl -u patroni:TOKEN`), as scripts written for Patroni use it.
#[tokio::test]
async fn the_token_is_also_taken_as_a_password() {
    let world = World::new(board("a", primary()));
    let running = serve(&world, Some(TOKEN), None).await;
    // In order: any user with the token, a wrong password, no colon, not base64.
    for (shown, code) in [
        ("cGF0cm9uaTpvcGVuIHNlc2FtZQ==", 202),
        ("cGF0cm9uaTpjbG9zZWQ=", 401),
        ("b3BlbiBzZXNhbWU=", 401),
        ("open sesame", 401),
    ] {
        let answer = post(running.http, "/reload", Some(&format!("Basic {shown}")), "").await;
        assert_eq!(answer.code, code, "{shown}: {}", answer.body);
    }
    assert_eq!(lock(&world.proposed).len(), 1);
}

#[tokio::test]
async fn switchover_responds_with_patroni_messages() {
    let world = World::new(board("a", primary()));
    let running = serve(&world, Some(TOKEN), None).await;
    for (body, code, text) in [
        ("", 400, "invalid JSON"),
        ("[]", 400, "invalid JSON"),
        (
            "{}",
            400,
            "Switchover could be performed only from a specific leader",
        ),
        (
            r#"{"leader":"a","candidate":"a"}"#,
            400,
            "Switchover target and source are the same",
        ),
        (r#"{"leader":"b"}"#, 412, "leader name does not match"),
        (
            r#"{"leader":"a","candidate":"zz"}"#,
            412,
            "candidate does not exists",
        ),
        (
            r#"{"leader":"a","candidate":"w"}"#,
            412,
            "no good candidates have been found",
        ),
        (
            r#"{"leader":"a","candidate":"b"}"#,
            200,
            "Successfully switched over to \"b\"",
        ),
    ] {
        let answer = post(running.http, "/switchover", Some(TOKEN), body).await;
        assert_eq!(answer.code, code, "{body}: {}", answer.body);
        assert!(answer.body.contains(text), "{body}: {}", answer.body);
    }
    assert_eq!(
        lock(&world.proposed).len(),
        1,
        "only the valid request must be proposed"
    );
}

#[tokio::test]
async fn failover_needs_a_candidate_and_reports_outcome() {
    let world = World::new(board("a", primary()));
    let running = serve(&world, Some(TOKEN), None).await;
    let answer = post(running.http, "/failover", Some(TOKEN), "{}").await;
    assert_eq!(answer.code, 400);
    assert_eq!(
        answer.body,
        "Failover could be performed only to a specific candidate"
    );
    *lock(&world.answer) = Script::Fails;
    let body = r#"{"candidate":"b"}"#;
    let answer = post(running.http, "/failover", Some(TOKEN), body).await;
    assert_eq!(answer.code, 503);
    assert!(
        answer.body.starts_with("Failover failed"),
        "{}",
        answer.body
    );
    *lock(&world.answer) = Script::Succeeds;
    let answer = post(running.http, "/failover", Some(TOKEN), body).await;
    assert_eq!(
        (answer.code, answer.body.as_str()),
        (200, "Successfully failed over to \"b\"")
    );
    let another = World::new(board("a", primary()));
    let from_a = serve(&another, Some(TOKEN), None).await;
    let with_leader = r#"{"leader":"a","candidate":"b"}"#;
    let answer = post(from_a.http, "/failover", Some(TOKEN), with_leader).await;
    assert_eq!(
        (answer.code, answer.body.as_str()),
        (200, "Successfully switched over to \"b\""),
        "as in Patroni, /failover with a leader is a switchover"
    );
    *lock(&world.answer) = Script::NoLeader;
    let answer = post(running.http, "/restart", Some(TOKEN), "").await;
    assert_eq!(answer.code, 503);
    assert!(
        answer.body.contains("could not reach the Raft leader"),
        "{}",
        answer.body
    );
}

#[tokio::test]
async fn restart_reload_and_reinitialize_act_on_the_receiving_member() {
    let world = World::new(board("b", standby(true, 0x3ff_0000)));
    let running = serve(&world, Some(TOKEN), None).await;
    for (path, body, code, text) in [
        ("/restart", "", 200, "restarted successfully"),
        (
            "/restart",
            r#"{"role":"king"}"#,
            400,
            "PostgreSQL role should be either",
        ),
        (
            "/restart",
            r#"{"role":"primary"}"#,
            503,
            "restart conditions are not satisfied",
        ),
        (
            "/restart",
            r#"{"postgres_version":"15.20"}"#,
            503,
            "restart conditions are not satisfied",
        ),
        (
            "/restart",
            r#"{"colour":"red"}"#,
            400,
            "Unknown filter for the scheduled restart: colour",
        ),
        (
            "/restart",
            r#"{"timeout":0}"#,
            400,
            "Timeout should be a positive number of seconds",
        ),
        ("/reload", "", 202, "reload scheduled"),
        ("/reinitialize", "{}", 200, "reinitialize started"),
    ] {
        let answer = post(running.http, path, Some(TOKEN), body).await;
        assert_eq!(answer.code, code, "{path} {body}: {}", answer.body);
        assert!(answer.body.contains(text), "{path} {body}: {}", answer.body);
    }
    let asked: Vec<RequestKind> = lock(&world.proposed)
        .iter()
        .filter_map(|command| match command {
            Command::Ask { kind, .. } => Some(kind.clone()),
            _ => None,
        })
        .collect();
    let member = name("a");
    assert_eq!(
        asked,
        [
            RequestKind::Restart {
                member: member.clone()
            },
            RequestKind::Reload {
                member: member.clone()
            },
            RequestKind::Reinit {
                member,
                from_backup: false,
                from_primary: false,
                force: false,
            },
        ]
    );
    world.show(board("a", primary()));
    let answer = post(running.http, "/reinitialize", Some(TOKEN), "").await;
    assert_eq!(answer.code, 503);
    assert_eq!(answer.body, "I am the leader, can not reinitialize");
}

const FUTURE: &str = "2999-12-31T23:00:00+01:00";

/// Runs each case against a fresh server of member a, the primary.
async fn assert_responses(path: &str, cases: &[(&str, u16, &str)]) {
    for (body, code, text) in cases {
        let world = World::new(board("a", primary()));
        let running = serve(&world, Some(TOKEN), None).await;
        let answer = post(running.http, path, Some(TOKEN), body).await;
        assert_eq!(
            (answer.code, answer.body.as_str()),
            (*code, *text),
            "{path} {body}"
        );
        let is_good = *code == 202;
        assert_eq!(lock(&world.proposed).len(), usize::from(is_good), "{body}");
        assert_eq!(world.now().state.schedules.len(), usize::from(is_good));
    }
}

#[tokio::test]
async fn scheduled_switchover_uses_patroni_codes_and_messages() {
    let unreadable = "Unable to parse scheduled timestamp. It should be in an unambiguous format, e.g. ISO \
                      8601";
    assert_responses(
        "/switchover",
        &[
            (
                r#"{"leader":"a","candidate":"b","scheduled_at":"2999-12-31T23:00:00+01:00"}"#,
                202,
                "Switchover scheduled",
            ),
            (
                r#"{"leader":"b","scheduled_at":"2999-12-31 23:00Z"}"#,
                202,
                "Switchover scheduled",
            ),
            (
                r#"{"scheduled_at":"2999-12-31T23:00:00+01:00"}"#,
                400,
                "Switchover could be performed only from a specific leader",
            ),
            (
                r#"{"leader":"a","scheduled_at":"2999-12-31T23:00:00"}"#,
                400,
                "Timezone information is mandatory for the scheduled switchover",
            ),
            (
                r#"{"leader":"a","scheduled_at":"2016-08-27T12:45:00+00:00"}"#,
                422,
                "Cannot schedule switchover in the past",
            ),
            (r#"{"leader":"a","scheduled_at":"soon"}"#, 422, unreadable),
            (r#"{"leader":"a","scheduled_at":17}"#, 422, unreadable),
            (
                r#"{"leader":"a","candidate":"a","scheduled_at":"2999-12-31T23:00:00+01:00"}"#,
                400,
                "Switchover target and source are the same",
            ),
            (
                r#"{"leader":"a","candidate":"zz","scheduled_at":"2999-12-31T23:00:00+01:00"}"#,
                412,
                "candidate does not exists",
            ),
            (
                r#"{"leader":"yy","candidate":"w","scheduled_at":"2999-12-31T23:00:00"}"#,
                400,
                "Timezone information is mandatory for the scheduled switchover\nleader name does not \
                 match\ncandidate does not exists",
            ),
        ],
    )
    .await;
    assert_responses(
        "/failover",
        &[(
            r#"{"leader":"a","candidate":"b","scheduled_at":"2999-12-31T23:00:00+01:00"}"#,
            400,
            "Failover can't be scheduled",
        )],
    )
    .await;
}

#[tokio::test]
async fn a_scheduled_switchover_is_shown_replaced_and_deleted() {
    let world = World::new(board("a", primary()));
    let running = serve(&world, Some(TOKEN), None).await;
    let delete = || send_body(running.http, "DELETE", "/switchover", Some(TOKEN), "");
    let none = delete().await;
    assert_eq!(
        (none.code, none.body.as_str()),
        (404, "no switchover is scheduled")
    );
    for to in ["", r#","candidate":"b""#] {
        let body = format!(r#"{{"leader":"a","scheduled_at":"{FUTURE}"{to}}}"#);
        let answer = post(running.http, "/switchover", Some(TOKEN), &body).await;
        assert_eq!(answer.code, 202, "as in Patroni, the newest schedule wins");
    }
    let shown = get(running.http, "/cluster").await.json();
    assert_eq!(
        shown["scheduled_switchover"],
        serde_json::json!({ "at": FUTURE, "from": "a", "to": "b" })
    );
    let deleted = delete().await;
    assert_eq!(
        (deleted.code, deleted.body.as_str()),
        (200, "scheduled switchover deleted")
    );
    let shown = get(running.http, "/cluster").await.json();
    assert_eq!(shown.get("scheduled_switchover"), None);
    assert_eq!(delete().await.code, 404);
}

#[tokio::test]
async fn scheduled_restart_uses_patroni_codes_and_messages() {
    let role = "PostgreSQL role should be either primary, standby_leader, or replica";
    assert_responses(
        "/restart",
        &[
            (
                r#"{"schedule":"2999-12-31T23:00:00+01:00"}"#,
                202,
                "Restart scheduled",
            ),
            (
                r#"{"schedule":"2999-12-31T23:00:00"}"#,
                400,
                "Timezone information is mandatory for the scheduled restart",
            ),
            (
                r#"{"schedule":"2016-08-27T12:45:00+00:00"}"#,
                422,
                "Cannot schedule restart in the past",
            ),
            (
                r#"{"schedule":null}"#,
                422,
                "Unable to parse scheduled timestamp. It should be in an unambiguous format, e.g. ISO 8601",
            ),
            (
                r#"{"schedule":"2999-12-31T23:00:00Z","role":"king"}"#,
                400,
                role,
            ),
            (
                r#"{"schedule":"2999-12-31T23:00:00Z","postgres_version":"9.6"}"#,
                400,
                "Invalid PostgreSQL version format: X.Y or X.Y.Z is accepted: 9.6",
            ),
            (
                r#"{"schedule":"2999-12-31T23:00:00Z","timeout":"0"}"#,
                400,
                "Timeout should be a positive number of seconds",
            ),
            (
                r#"{"schedule":"2999-12-31T23:00:00Z","colour":"red"}"#,
                400,
                "Unknown filter for the scheduled restart: colour",
            ),
        ],
    )
    .await;
    let bad = r#"{"colour":"red","role":"king","schedule":"soon"}"#;
    let world = World::new(board("a", primary()));
    let running = serve(&world, Some(TOKEN), None).await;
    let answer = post(running.http, "/restart", Some(TOKEN), bad).await;
    assert_eq!(answer.code, 400);
    assert_eq!(answer.body.lines().count(), 3, "{}", answer.body);
}

#[tokio::test]
async fn scheduled_restart_is_per_member_and_is_shown_and_deleted() {
    let world = World::new(board("a", primary()));
    let running = serve(&world, Some(TOKEN), None).await;
    let body = r#"{"schedule":"2999-12-31T23:00:00+01:00","role":"primary","postgres_version":"15.21",
                   "timeout":"60","restart_pending":true}"#;
    let answer = post(running.http, "/restart", Some(TOKEN), body).await;
    assert_eq!(
        (answer.code, answer.body.as_str()),
        (202, "Restart scheduled")
    );
    let wanted = serde_json::json!({
        "schedule": FUTURE, "role": "primary", "postgres_version": "15.21", "timeout": 60,
        "restart_pending": true,
    });
    let own = get(running.http, "/patroni").await.json();
    assert_eq!(own["scheduled_restart"], wanted);
    let cluster = get(running.http, "/cluster").await.json();
    let members = cluster["members"].as_array().expect("members");
    let of = |name: &str| {
        members
            .iter()
            .find(|member| member["name"] == name)
            .expect("it")
    };
    assert_eq!(of("a")["scheduled_restart"], wanted);
    assert_eq!(of("b").get("scheduled_restart"), None);
    let second = post(running.http, "/restart", Some(TOKEN), body).await;
    assert_eq!(
        (second.code, second.body.as_str()),
        (409, "Another restart is already scheduled")
    );
    let work = &world.now().state.schedules[0].work;
    let ScheduledAction::Restart { conditions, .. } = work else {
        panic!("{work:?}");
    };
    assert_eq!(
        conditions.of_unix_ms,
        Some(1_795_304_110_123),
        "the restart must be bound to the running postmaster"
    );
    let delete = || send_body(running.http, "DELETE", "/restart", Some(TOKEN), "");
    let (first, second) = (delete().await, delete().await);
    assert_eq!(
        (first.code, first.body.as_str()),
        (200, "scheduled restart deleted")
    );
    assert_eq!(
        (second.code, second.body.as_str()),
        (404, "no restarts are scheduled")
    );
}

#[tokio::test]
async fn nothing_is_scheduled_while_paused_or_without_a_leader() {
    let world = World::new(board("a", primary()));
    let running = serve(&world, Some(TOKEN), None).await;
    let switchover = format!(r#"{{"leader":"a","candidate":"b","scheduled_at":"{FUTURE}"}}"#);
    let restart = format!(r#"{{"schedule":"{FUTURE}"}}"#);
    *lock(&world.answer) = Script::NoLeader;
    for (path, body) in [("/switchover", &switchover), ("/restart", &restart)] {
        let answer = post(running.http, path, Some(TOKEN), body).await;
        assert_eq!(answer.code, 503, "{}", answer.body);
        let delete = send_body(running.http, "DELETE", path, Some(TOKEN), "").await;
        assert_eq!(delete.code, 503, "{}", delete.body);
    }
    *lock(&world.answer) = Script::Succeeds;
    let by = "me".to_owned();
    world.propose(Command::Pause { by }).await.expect("paused");
    let answer = post(running.http, "/switchover", Some(TOKEN), &switchover).await;
    assert_eq!(
        (answer.code, answer.body.as_str()),
        (400, "Can't schedule switchover in the paused state")
    );
    let answer = post(running.http, "/restart", Some(TOKEN), &restart).await;
    assert_eq!(
        (answer.code, answer.body.as_str()),
        (500, "Can't schedule restart in the paused state")
    );
    assert!(world.now().state.schedules.is_empty());
}

#[tokio::test]
async fn liveness_fails_when_the_loop_hangs_and_not_while_paused() {
    let mut hung = board("b", standby(true, 0x3ff_0000));
    hung.refreshed_at = NOW.before(Duration::from_secs(60));
    let world = World::new(hung.clone());
    let running = serve(&world, None, None).await;
    assert_eq!(get(running.http, "/liveness").await.code, 503);
    let mut state = (*hung.state).clone();
    state.pause = Some(cluster_core::features::planned_work::state::Pause {
        by: "me".to_owned(),
        at_unix_ms: 1,
    });
    hung.state = Arc::new(state);
    world.show(hung);
    assert_eq!(get(running.http, "/liveness").await.code, 200);
    assert_eq!(get(running.http, "/patroni").await.json()["pause"], true);
}

#[tokio::test]
async fn member_without_data_reports_it() {
    let mut empty = board("b", PostgresStatus::Empty);
    empty.own.busy = Some(cluster_core::cluster::report::LongOperation {
        detail: String::new(),
        with: "clone".to_owned(),
        for_ms: 1000,
        bytes: None,
    });
    let world = World::new(empty);
    let running = serve(&world, None, None).await;
    let body = get(running.http, "/patroni").await.json();
    assert_eq!(
        (&body["state"], &body["role"]),
        (&"creating replica".into(), &"uninitialized".into())
    );
    assert_eq!(body.get("xlog"), None);
}

#[tokio::test]
async fn member_being_rewound_is_stopped_and_has_not_failed() {
    let unusable = PostgresStatus::Unusable {
        why: "a rewind has not finished".to_owned(),
        clone_would_cure: true,
    };
    let mut rewinding = board("b", unusable);
    rewinding.own.busy = Some(cluster_core::cluster::report::LongOperation {
        detail: String::new(),
        with: "rewind".to_owned(),
        for_ms: 1000,
        bytes: None,
    });
    let world = World::new(rewinding);
    let running = serve(&world, None, None).await;
    let body = get(running.http, "/patroni").await.json();
    assert_eq!(body["state"], "stopped");
}

/// `/readiness` measures lag by replayed WAL, or by received WAL with `mode=write`.
#[tokio::test]
async fn readiness_uses_replayed_or_received_lag() {
    // The standby has received nearly all WAL and replayed little of it.
    let running = serve(
        &World::new(board("b", standby(true, 0x100_0000))),
        None,
        None,
    )
    .await;
    for (query, code) in [
        ("", 503),
        ("?mode=apply", 503),
        ("?mode=write", 200),
        ("?mode=write&lag=1", 503),
        ("?mode=apply&lag=1GB", 200),
    ] {
        let path = format!("/readiness{query}");
        assert_eq!(get(running.http, &path).await.code, code, "{path}");
    }
}

#[tokio::test]
async fn there_is_no_failsafe_mode_and_no_config_before_the_group_has_formed() {
    let mut unformed = board("a", primary());
    let mut state = (*unformed.state).clone();
    state.identity = None;
    unformed.state = Arc::new(state);
    let running = serve(&World::new(unformed), Some(TOKEN), None).await;
    for (path, code, text) in [
        ("/config", 502, "the cluster has not formed yet"),
        ("/failsafe", 502, "failsafe mode is not supported"),
    ] {
        let answer = get(running.http, path).await;
        assert_eq!((answer.code, answer.body.as_str()), (code, text));
    }
    let answer = post(running.http, "/failsafe", Some(TOKEN), "{}").await;
    assert_eq!(answer.code, 501);
    let metrics = get(running.http, "/metrics").await.body;
    assert!(
        metrics.contains("patroni_failsafe_mode_enabled{"),
        "{metrics}"
    );
}

#[tokio::test]
async fn a_snapshot_is_404_until_it_is_complete_and_its_file_needs_the_token() {
    let world = World::new(board("a", primary()));
    let running = serve(&world, Some(TOKEN), None).await;
    let http = running.http;
    let plain = r#"{"plain": true}"#;
    assert_eq!(post(http, "/snapshot", None, plain).await.code, 401);
    for (body, expected) in [
        ("", "contains the whole database"),
        ("[]", "expected an object"),
        (r#"{"plain": 1, "colour": "red"}"#, "colour: unknown"),
        (
            r#"{"recipients": ["age1short"]}"#,
            "is not an age public key",
        ),
        (r#"{"plain": true, "member": "w"}"#, "w is neither"),
    ] {
        let answer = post(http, "/snapshot", Some(TOKEN), body).await;
        assert!(matches!(answer.code, 400 | 412), "{body}: {}", answer.code);
        assert!(answer.body.contains(expected), "{body}: {}", answer.body);
    }
    assert_eq!(
        get(http, "/snapshot").await.json(),
        Value::Array(Vec::new())
    );
    let begun = post(
        http,
        "/snapshot",
        Some(TOKEN),
        r#"{"plain": true, "member": "a"}"#,
    )
    .await;
    assert_eq!(
        (begun.code, &begun.json()["status"]),
        (200, &"processing".into())
    );
    let uuid = begun.json()["uuid"].as_str().expect("a uuid").to_owned();
    let tar = format!("/snapshot/{uuid}.tar");
    assert_eq!(
        get(http, &tar).await.code,
        401,
        "must not reveal whether the file exists"
    );
    let early = send_body(http, "GET", &tar, Some(TOKEN), "").await;
    assert_eq!(early.code, 404);
    assert!(early.body.contains("processing"), "{}", early.body);

    let (id, member) = (uuid.parse().expect("a uuid"), name("a"));
    let part = MemberPart {
        node: NodeId(1),
        kind: MemberKind::Database,
        incarnation: None,
        postgres: "primary".to_owned(),
        timeline: None,
        lsn: None,
        version: String::new(),
        server_version: None,
        addresses: Addresses::default(),
        repository: None,
    };
    let file = SnapshotFile {
        bytes: 12,
        sha256: "00".repeat(32),
        timeline: TimelineId(2),
        start: Lsn(1),
        end: Lsn(2),
        major: 15,
    };
    let describe = Command::DescribeSnapshot {
        id,
        member: member.clone(),
        part: Box::new(part),
    };
    world.propose(describe).await.expect("applied");
    let id = uuid.parse().expect("a uuid");
    let complete = Command::CompleteSnapshot { id, member, file };
    world.propose(complete).await.expect("applied");
    let known = get(http, &format!("/snapshot/{uuid}")).await.json();
    assert_eq!(known["members"]["a"]["status"], "completed");
    assert_eq!(known["members"]["b"]["status"], "missing");
    // A file that is missing or has the wrong size is not served.
    let path = world.snapshots.path().join(format!("{uuid}.tar"));
    for wrong in [None, Some("too short")] {
        if let Some(text) = wrong {
            std::fs::write(&path, text).expect("written");
        }
        let answer = send_body(http, "GET", &tar, Some(TOKEN), "").await;
        assert_eq!(answer.code, 404, "{}", answer.body);
    }
    std::fs::write(&path, "twelve bytes").expect("written");
    let whole = send_body(http, "GET", &tar, Some(TOKEN), "").await;
    assert_eq!((whole.code, whole.body.as_str()), (200, "twelve bytes"));
    assert_eq!(whole.header("content-length"), Some("12"));
    assert_eq!(get(http, &tar).await.code, 401);
    assert_eq!(ask(http, "DELETE", "1.1", &tar).await.code, 501);
    for path in [
        "/snapshot/../../etc/passwd",
        "/snapshot/x.tar",
        "/snapshot/x",
    ] {
        let answer = send_body(http, "GET", path, Some(TOKEN), "").await;
        assert_eq!(answer.code, 404, "{path}");
    }
}
