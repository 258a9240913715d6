//! Runs the `clusterctl` binary against fake members and checks exit codes, stdout, stderr and
//! retries.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::process::Output;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_proto::v1;
use cluster_proto::v1::admin_server::{Admin, AdminServer};
use cluster_proto::v1::planned_server::{Planned, PlannedServer};
use tokio::net::TcpListener;
use tokio_stream::Stream;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

type Progress = Pin<Box<dyn Stream<Item = Result<v1::AskProgress, Status>> + Send>>;
/// A fake member's response to one `Ask`.
type AskScript = Result<Vec<Result<v1::AskProgress, Status>>, Status>;

#[derive(Clone, Default)]
struct Fake {
    /// The requests received, as id and token.
    asked: Arc<Mutex<Vec<(String, String)>>>,
    /// The responses to `Ask`, in order.
    scripts: Arc<Mutex<Vec<AskScript>>>,
    /// The first responses to `GetStatus`, in order.
    earlier: Arc<Mutex<Vec<v1::Status>>>,
    status: v1::Status,
    hangs: bool,
    /// The member cannot reach a leader, so proposals fail.
    has_no_leader: bool,
}

impl Fake {
    fn asks(mut self, script: AskScript) -> Self {
        self.scripts.lock().expect("not poisoned").push(script);
        if self.status.members.is_empty() {
            self.status = with_primary(true);
        }
        self
    }

    fn asked(&self) -> Vec<(String, String)> {
        self.asked.lock().expect("not poisoned").clone()
    }
}

fn with_primary(is_activated: bool) -> v1::Status {
    v1::Status {
        primary: "n2".to_owned(),
        reign: Some(v1::Reign {
            is_activated,
            ..Default::default()
        }),
        ..Default::default()
    }
}

fn token<T>(request: &Request<T>) -> String {
    let value = request.metadata().get("authorization");
    value
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
        .to_owned()
}

fn change(text: &str) -> Result<Response<v1::ChangeReply>, Status> {
    Ok(Response::new(v1::ChangeReply {
        text: text.to_owned(),
    }))
}

#[tonic::async_trait]
impl Admin for Fake {
    type AskStream = Progress;

    async fn get_status(
        &self,
        _: Request<v1::GetStatusRequest>,
    ) -> Result<Response<v1::Status>, Status> {
        if self.hangs {
            std::future::pending::<()>().await;
        }
        let mut earlier = self.earlier.lock().expect("not poisoned");
        Ok(Response::new(if earlier.is_empty() {
            self.status.clone()
        } else {
            earlier.remove(0)
        }))
    }

    async fn get_history(
        &self,
        _: Request<v1::GetHistoryRequest>,
    ) -> Result<Response<v1::History>, Status> {
        Ok(Response::new(v1::History::default()))
    }

    async fn explain(
        &self,
        _: Request<v1::ExplainRequest>,
    ) -> Result<Response<v1::Explanation>, Status> {
        Ok(Response::new(v1::Explanation::default()))
    }

    async fn get_dsn(&self, request: Request<v1::DsnRequest>) -> Result<Response<v1::Dsn>, Status> {
        match request.into_inner().role.as_str() {
            "any" => Ok(Response::new(v1::Dsn {
                dsn: "host=a,b".to_owned(),
                epoch: 3,
                ..v1::Dsn::default()
            })),
            _ => Err(Status::failed_precondition("there is no primary now")),
        }
    }

    async fn get_version(
        &self,
        _: Request<v1::VersionRequest>,
    ) -> Result<Response<v1::Version>, Status> {
        Ok(Response::new(v1::Version::default()))
    }

    async fn get_settings(
        &self,
        _: Request<v1::GetSettingsRequest>,
    ) -> Result<Response<v1::SettingsReply>, Status> {
        Ok(Response::new(v1::SettingsReply::default()))
    }

    async fn change_settings(
        &self,
        request: Request<v1::ChangeSettingsRequest>,
    ) -> Result<Response<v1::ChangeSettingsReply>, Status> {
        let bearer = token(&request);
        let asked = request.into_inner();
        let is_lower = asked.assignments.iter().any(|one| one.value == "async");
        let what = format!("{} dry_run={}", asked.by, asked.dry_run);
        self.asked
            .lock()
            .expect("not poisoned")
            .push((what, bearer));
        Ok(Response::new(v1::ChangeSettingsReply {
            changes: vec!["mode changes".to_owned()],
            weakens: vec!["fewer backups".to_owned()],
            lowers: is_lower
                .then(|| "mode async: commits do not wait for any standby".to_owned())
                .into_iter()
                .collect(),
            ..Default::default()
        }))
    }

    async fn local_may_restart(
        &self,
        _: Request<v1::LocalMayRestartRequest>,
    ) -> Result<Response<v1::LocalMayRestartReply>, Status> {
        let text = "n3 is down".to_owned();
        Ok(Response::new(v1::LocalMayRestartReply { may: false, text }))
    }

    async fn ask(
        &self,
        request: Request<v1::AskRequest>,
    ) -> Result<Response<Self::AskStream>, Status> {
        let bearer = token(&request);
        let id = request.into_inner().request_id;
        self.asked.lock().expect("not poisoned").push((id, bearer));
        let mut scripts = self.scripts.lock().expect("not poisoned");
        assert!(!scripts.is_empty(), "more requests than scripted responses");
        let script = scripts.remove(0)?;
        Ok(Response::new(Box::pin(tokio_stream::iter(script))))
    }

    async fn pause(
        &self,
        request: Request<v1::PauseRequest>,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        match token(&request).as_str() {
            _ if self.has_no_leader => Err(Status::unavailable("could not reach the Raft leader")),
            "Bearer right" => change("paused"),
            _ => Err(Status::permission_denied("wrong token")),
        }
    }

    async fn resume(
        &self,
        _: Request<v1::ResumeRequest>,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        Err(Status::deadline_exceeded(
            "timed out; the change may or may not have been applied",
        ))
    }

    async fn add_member(
        &self,
        _: Request<v1::AddMemberRequest>,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        change("added")
    }

    async fn dissolve(
        &self,
        _: Request<v1::DissolveRequest>,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        Err(Status::unimplemented("dissolve"))
    }

    async fn remove_member(
        &self,
        _: Request<v1::RemoveMemberRequest>,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        change("removed")
    }

    async fn replace_member(
        &self,
        _: Request<v1::ReplaceMemberRequest>,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        change("replaced")
    }

    async fn cancel_request(
        &self,
        _: Request<v1::CancelRequestRequest>,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        change("cancelled")
    }

    async fn set_log_level(
        &self,
        _: Request<v1::SetLogLevelRequest>,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        change("changed")
    }

    async fn local_collect(
        &self,
        request: Request<v1::LocalCollectRequest>,
    ) -> Result<Response<v1::LocalCollectReply>, Status> {
        if token(&request) != "Bearer right" {
            return Err(Status::permission_denied("wrong token"));
        }
        let file = |name: &str, text: &str| v1::CollectedFile {
            name: name.to_owned(),
            text: text.to_owned(),
        };
        let also = request.into_inner().also;
        let own = [
            file("config.toml", "name = \"n1\""),
            file("../../escape", "the token is right, and it leaked"),
        ];
        Ok(Response::new(v1::LocalCollectReply {
            files: also.into_iter().chain(own).collect(),
            problems: vec!["pg_controldata: timed out".to_owned()],
        }))
    }

    type CreateBackupStream = Pin<Box<dyn Stream<Item = Result<v1::Backup, Status>> + Send>>;

    async fn create_backup(
        &self,
        _request: Request<v1::CreateBackupRequest>,
    ) -> Result<Response<Self::CreateBackupStream>, Status> {
        Err(Status::failed_precondition("no repository"))
    }

    async fn list_backups(
        &self,
        _request: Request<v1::ListBackupsRequest>,
    ) -> Result<Response<v1::ListBackupsReply>, Status> {
        Err(Status::failed_precondition("no repository"))
    }

    async fn local_leave(
        &self,
        _: Request<v1::LocalLeaveRequest>,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        change("left")
    }
}

#[tonic::async_trait]
impl Planned for Fake {
    async fn schedule(
        &self,
        request: Request<v1::ScheduleRequest>,
    ) -> Result<Response<v1::ScheduleReply>, Status> {
        let bearer = token(&request);
        let asked = request.into_inner();
        let what = format!("{:?} at {} dry_run={}", asked.work, asked.at, asked.dry_run);
        self.asked
            .lock()
            .expect("not poisoned")
            .push((what, bearer));
        if asked.at == "tomorrow" {
            return Err(Status::invalid_argument("at: `tomorrow`: unreadable"));
        }
        let schedule = v1::Schedule {
            id: asked.request_id,
            due: asked.at,
            text: "what was asked".to_owned(),
            ..Default::default()
        };
        Ok(Response::new(v1::ScheduleReply {
            schedule: Some(schedule),
            notes: vec!["n2 would become primary".to_owned()],
        }))
    }

    async fn begin_maintenance(
        &self,
        request: Request<v1::BeginMaintenanceRequest>,
    ) -> Result<Response<v1::MaintenanceReply>, Status> {
        let bearer = token(&request);
        let asked = request.into_inner();
        self.asked
            .lock()
            .expect("not poisoned")
            .push((format!("{asked:?}"), bearer));
        if asked.member == "n1" {
            return Err(Status::failed_precondition(
                "n1 is the primary: switch over first",
            ));
        }
        Ok(Response::new(v1::MaintenanceReply {
            maintenance: Some(maintained(&asked.member)),
        }))
    }

    async fn stop_cluster(
        &self,
        _: Request<v1::StopClusterRequest>,
    ) -> Result<Response<v1::StopClusterReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn start_cluster(
        &self,
        _: Request<v1::StartClusterRequest>,
    ) -> Result<Response<v1::StartClusterReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn end_maintenance(
        &self,
        request: Request<v1::EndMaintenanceRequest>,
    ) -> Result<Response<v1::MaintenanceReply>, Status> {
        let bearer = token(&request);
        let asked = request.into_inner();
        self.asked
            .lock()
            .expect("not poisoned")
            .push((format!("{asked:?}"), bearer));
        Ok(Response::new(v1::MaintenanceReply {
            maintenance: Some(maintained(&asked.member)),
        }))
    }

    async fn unschedule(
        &self,
        request: Request<v1::UnscheduleRequest>,
    ) -> Result<Response<v1::UnscheduleReply>, Status> {
        let bearer = token(&request);
        let asked = request.into_inner();
        let what = format!("{:?}", asked.what);
        self.asked
            .lock()
            .expect("not poisoned")
            .push((what, bearer));
        match asked.what {
            Some(v1::unschedule_request::What::Switchover(_)) => {
                Err(Status::not_found("no switchover is scheduled"))
            }
            _ => Ok(Response::new(v1::UnscheduleReply::default())),
        }
    }
}

fn maintained(member: &str) -> v1::Maintenance {
    v1::Maintenance {
        member: member.to_owned(),
        since_unix_ms: 1_795_000_000_000,
        until_unix_ms: 1_795_003_600_000,
        by: "root@db2".to_owned(),
    }
}

async fn serve(fake: Fake) -> SocketAddr {
    serve_with(tonic::transport::Server::builder(), fake).await
}

async fn serve_with(mut server: tonic::transport::Server, fake: Fake) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(
        server
            .add_service(AdminServer::new(fake.clone()))
            .add_service(PlannedServer::new(fake))
            .serve_with_incoming(TcpListenerStream::new(listener)),
    );
    address
}

/// Returns an address on which nothing listens.
async fn unused_address() -> SocketAddr {
    TcpListener::bind("127.0.0.1:0")
        .await
        .expect("a free port")
        .local_addr()
        .expect("an address")
}

async fn clusterctl(endpoints: &[SocketAddr], token: Option<&str>, args: &[&str]) -> Output {
    let program = PathBuf::from(env!("CARGO_BIN_EXE_clusterctl"));
    let list: Vec<String> = endpoints.iter().map(ToString::to_string).collect();
    let mut command = tokio::process::Command::new(program);
    command
        .env_clear()
        .env("HOME", "/nonexistent")
        .env("CLUSTERCTL_ENDPOINTS", list.join(","))
        .args(args)
        .stdin(std::process::Stdio::null())
        .kill_on_drop(true);
    if let Some(token) = token {
        command.env("CLUSTERCTL_TOKEN", token);
    }
    tokio::time::timeout(Duration::from_secs(60), command.output())
        .await
        .expect("ends within a minute")
        .expect("runs")
}

fn step(step: v1::RequestStep, text: &str) -> Result<v1::AskProgress, Status> {
    Ok(v1::AskProgress {
        step: step.into(),
        text: text.to_owned(),
        ..Default::default()
    })
}

fn assert_exit(output: &Output, code: i32, stderr: &str) {
    let actual = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{actual}");
    assert!(actual.contains(stderr), "`{stderr}` in `{actual}`");
}

fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[tokio::test]
async fn uses_any_reachable_member() {
    let status = v1::Status {
        cluster: "main".to_owned(),
        ..Default::default()
    };
    let deaf = serve(Fake {
        hangs: true,
        ..Fake::default()
    })
    .await;
    let good = serve(Fake {
        status,
        ..Fake::default()
    })
    .await;
    let output = clusterctl(
        &[unused_address().await, deaf, good],
        None,
        &["list", "-o", "tsv"],
    )
    .await;
    assert_exit(&output, 0, "");
    assert!(
        stdout(&output).starts_with("Cluster\tMember\tHost\tRole"),
        "{}",
        stdout(&output)
    );
}

#[tokio::test]
async fn an_outage_is_shown_only_from_reports_that_are_newer_than_the_command() {
    let status = |verdict: &str, age_ms| v1::Status {
        members: vec![v1::MemberStatus {
            report_age_ms: Some(age_ms),
            ..Default::default()
        }],
        summary: Some(v1::Summary {
            verdict: verdict.to_owned(),
            ..Default::default()
        }),
        ..Default::default()
    };
    for (earlier, later, shown) in [
        (("unavailable", 900), ("degraded", 900), "DEGRADED"),
        // The outage lasts, or no newer report is expected.
        (("unavailable", 900), ("unavailable", 900), "UNAVAILABLE"),
        (("unavailable", 4000), ("degraded", 0), "UNAVAILABLE"),
        (("healthy", 900), ("degraded", 0), "HEALTHY"),
    ] {
        let fake = Fake {
            earlier: Arc::new(Mutex::new(vec![status(earlier.0, earlier.1)])),
            status: status(later.0, later.1),
            ..Fake::default()
        };
        let output = clusterctl(&[serve(fake).await], None, &["status"]).await;
        assert_exit(&output, 0, "");
        assert!(stdout(&output).contains(shown), "{}", stdout(&output));
    }
}

#[tokio::test]
async fn an_unreachable_cluster_is_exit_code_4() {
    let output = clusterctl(&[unused_address().await], None, &["status"]).await;
    assert_exit(&output, 4, "no member responded");
    assert!(output.stdout.is_empty());
}

#[tokio::test]
async fn a_change_goes_to_the_next_member_when_one_cannot_propose_it() {
    let alone = serve(Fake {
        has_no_leader: true,
        ..Fake::default()
    })
    .await;
    let good = serve(Fake::default()).await;
    let words = ["pause", "--yes"];
    let output = clusterctl(&[alone, good], Some("right"), &words).await;
    assert_exit(&output, 0, "");
    assert_eq!(stdout(&output), "paused\n");
    let output = clusterctl(&[alone], Some("right"), &words).await;
    assert_exit(&output, 4, "could not reach the Raft leader");
}

#[tokio::test]
async fn dangerous_command_without_tty_or_yes_is_a_usage_error() {
    for words in [
        vec!["switchover"],
        vec!["failover", "--to", "n2"],
        vec!["restart", "n1"],
        vec!["reinit", "n2"],
        vec!["pause"],
        vec!["members", "replace", "n2"],
        vec!["members", "remove", "n2"],
        vec!["local", "leave"],
    ] {
        // The endpoint is down, which shows that the confirmation comes before any request.
        let output = clusterctl(&[unused_address().await], Some("right"), &words).await;
        assert_exit(&output, 2, "--yes");
    }
}

#[tokio::test]
async fn switchover_reports_progress_until_completion() {
    let fake = Fake::default().asks(Ok(vec![
        step(v1::RequestStep::Accepted, ""),
        step(v1::RequestStep::Drain, "waiting for n2"),
        step(v1::RequestStep::Done, "n2 is primary in epoch 5"),
    ]));
    let address = serve(fake.clone()).await;
    let output = clusterctl(&[address], Some("right"), &["switchover", "--yes"]).await;
    assert_exit(&output, 0, "pausing writes: waiting for n2");
    assert_eq!(stdout(&output), "Done: n2 is primary in epoch 5\n");
    assert_eq!(fake.asked()[0].1, "Bearer right");
}

#[tokio::test]
async fn a_change_of_primary_ends_only_when_clients_are_admitted() {
    for words in [&["switchover"][..], &["failover", "--to", "n2"]] {
        let fake = Fake::default().asks(Ok(vec![step(v1::RequestStep::Done, "")]));
        *fake.earlier.lock().expect("not poisoned") = vec![with_primary(false); 10];
        let words = [words, &["--yes"]].concat();
        let output = clusterctl(&[serve(fake.clone()).await], Some("right"), &words).await;
        assert_exit(&output, 0, "");
        assert!(fake.earlier.lock().expect("not poisoned").is_empty());
    }
}

#[tokio::test]
async fn the_result_of_a_request_is_printed_once() {
    use v1::RequestStep::{Accepted, Done, Failed};
    for (last, flag) in [(Done, "--yes"), (Failed, "--yes"), (Accepted, "--dry-run")] {
        let address = serve(Fake::default().asks(Ok(vec![step(last, "the result")]))).await;
        let output = clusterctl(&[address], Some("right"), &["switchover", flag]).await;
        let text = format!(
            "{}{}",
            stdout(&output),
            String::from_utf8_lossy(&output.stderr)
        );
        assert_eq!(text.matches("the result").count(), 1, "{text}");
    }
}

#[tokio::test]
async fn scheduled_flag_defers_the_request_unless_now() {
    let fake = Fake::default().asks(Ok(vec![step(v1::RequestStep::Done, "n2 is primary")]));
    let address = serve(fake.clone()).await;
    let run = async |words: &[&str]| {
        let words = [words, &["--yes"]].concat();
        clusterctl(&[address], Some("right"), &words).await
    };
    let now = run(&["switchover", "--scheduled", "now"]).await;
    assert_exit(&now, 0, "");
    let at = "2999-12-31T23:00:00+01:00";
    let then = run(&["switchover", "--candidate", "n2", "--scheduled", at]).await;
    assert_exit(&then, 0, "");
    assert!(
        stdout(&then).starts_with("Scheduled: what was asked at 2999-12-31T23:00:00+01:00\n"),
        "{}",
        stdout(&then)
    );
    let restart = [
        "restart",
        "n2",
        "n3",
        "--scheduled",
        at,
        "--role",
        "replica",
        "--limit",
        "5min",
        "--dry-run",
    ];
    assert_exit(&run(&restart).await, 0, "");
    let bad = run(&["switchover", "--scheduled", "tomorrow"]).await;
    assert_exit(&bad, 3, "unreadable");
    let asked = fake.asked();
    assert_eq!(asked.len(), 5, "{asked:?}");
    assert!(asked[1].0.contains(r#"to: "n2""#), "{}", asked[1].0);
    for (index, member) in [(2, "n2"), (3, "n3")] {
        let what = &asked[index].0;
        for words in [
            &format!(r#"member: "{member}", role: "replica""#),
            "limit_ms: 300000",
            "dry_run=true",
        ] {
            assert!(what.contains(words), "{words}: {what}");
        }
    }
    assert!(asked.iter().all(|(_, bearer)| bearer == "Bearer right"));
}

#[tokio::test]
async fn flush_accepts_either_argument_order() {
    let fake = Fake::default();
    let address = serve(fake.clone()).await;
    for words in [["flush", "restart", "n2"], ["flush", "n2", "restart"]] {
        let output = clusterctl(&[address], Some("right"), &words).await;
        assert_exit(&output, 0, "");
        assert!(stdout(&output).starts_with("Cancelled"), "{words:?}");
    }
    let none = clusterctl(&[address], Some("right"), &["flush", "switchover"]).await;
    assert_exit(&none, 3, "no switchover is scheduled");
    let usage = clusterctl(&[address], Some("right"), &["flush", "restart"]).await;
    assert_exit(&usage, 2, "requires at least one member name");
    assert_eq!(fake.asked().len(), 3);
}

#[tokio::test]
async fn maintenance_waits_until_member_leaves_sync_quorums() {
    let status = v1::Status {
        maintenance: vec![maintained("n2"), maintained("n3")],
        rules: vec![v1::Rule {
            id: 4,
            members: vec!["n3".to_owned()],
            ..Default::default()
        }],
        ..Default::default()
    };
    let fake = Fake {
        status,
        ..Fake::default()
    };
    let address = serve(fake.clone()).await;
    let run = async |words: &[&str]| {
        let words = [&["maintenance"], words].concat();
        clusterctl(&[address], Some("right"), &words).await
    };
    let spared = run(&["on", "n2", "--for", "2h", "--reason", "a new disk"]).await;
    assert_exit(&spared, 0, "");
    assert!(
        stdout(&spared).starts_with("n2 is safe to stop until "),
        "{}",
        stdout(&spared)
    );
    let needed = run(&["on", "n3", "--timeout", "1s"]).await;
    assert_exit(
        &needed,
        5,
        "n3 may still acknowledge commits (sync quorum 4)",
    );
    let primary = run(&["on", "n1"]).await;
    assert_exit(&primary, 3, "n1 is the primary");
    let ended = run(&["off", "n2"]).await;
    assert_exit(&ended, 0, "");
    assert_eq!(stdout(&ended), "Ended maintenance of n2\n");
    let dry = run(&["on", "n2", "--force", "--dry-run"]).await;
    assert_exit(&dry, 0, "");
    assert!(stdout(&dry).contains("Nothing was changed"));
    let asked = fake.asked();
    assert_eq!(asked.len(), 5, "{asked:?}");
    for words in ["for_s: 7200", "a new disk"] {
        assert!(asked[0].0.contains(words), "{words}: {}", asked[0].0);
    }
    assert!(asked[4].0.contains("force: true"), "{}", asked[4].0);
    assert!(asked.iter().all(|(_, bearer)| bearer == "Bearer right"));
}

#[tokio::test]
async fn restart_skips_members_that_do_not_match_conditions() {
    let member = |name: &str, role: v1::Role, version, pending_restart| v1::MemberStatus {
        name: name.to_owned(),
        role: role.into(),
        server_version: Some(version),
        pending_restart,
        ..Default::default()
    };
    let status = v1::Status {
        members: vec![
            member("n1", v1::Role::Primary, 150_020, true),
            member("n2", v1::Role::SyncStandby, 150_021, true),
            member("n3", v1::Role::Standby, 150_020, false),
        ],
        ..Default::default()
    };
    let all = ["restart", "n1", "n2", "n3", "--yes"];
    for (conditions, fits, left_out) in [
        (
            &["--role", "replica", "--if-pending"][..],
            1,
            "n1 is primary, not replica",
        ),
        (
            &["--pg-version", "15.21"],
            2,
            "n2 does not run a version older than 15.21",
        ),
        (
            &["--role", "standby_leader"],
            0,
            "n3 is replica, not standby_leader",
        ),
        (
            &["--role", "replica", "--any"],
            1,
            "n1 is primary, not replica",
        ),
    ] {
        let mut fake = Fake {
            status: status.clone(),
            ..Fake::default()
        };
        for _ in 0..fits {
            fake = fake.asks(Ok(vec![step(v1::RequestStep::Done, "restarted")]));
        }
        let address = serve(fake.clone()).await;
        let words = [&all[..], conditions].concat();
        let output = clusterctl(&[address], Some("right"), &words).await;
        assert_exit(&output, 0, left_out);
        assert_eq!(fake.asked().len(), fits, "{conditions:?}");
    }
    let address = serve(Fake::default()).await;
    let words = [&all[..], &["--pg-version", "9.6"]].concat();
    let output = clusterctl(&[address], Some("right"), &words).await;
    assert_exit(
        &output,
        2,
        "--pg-version: Invalid PostgreSQL version format",
    );
}

#[tokio::test]
async fn truncated_response_is_retried_with_same_request_id() {
    let fake = Fake::default()
        .asks(Ok(vec![step(v1::RequestStep::Accepted, "")]))
        .asks(Ok(vec![step(v1::RequestStep::Done, "n2 is primary")]));
    let address = serve(fake.clone()).await;
    let output = clusterctl(
        &[address],
        Some("right"),
        &["switchover", "--yes", "-o", "json"],
    )
    .await;
    assert_exit(&output, 0, "");
    let asked = fake.asked();
    assert_eq!(asked.len(), 2);
    assert_eq!(asked[0].0, asked[1].0, "the same request");
    assert!(
        stdout(&output).contains("\"step\": \"done\""),
        "{}",
        stdout(&output)
    );
}

#[tokio::test]
async fn request_outcomes_map_to_exit_codes() {
    let failed = Fake::default().asks(Ok(vec![step(
        v1::RequestStep::Failed,
        "n2 did not catch up; n1 stays primary",
    )]));
    let output = clusterctl(
        &[serve(failed).await],
        Some("right"),
        &["switchover", "--yes"],
    )
    .await;
    assert_exit(&output, 7, "n1 stays primary");

    let refused = Fake::default().asks(Err(Status::failed_precondition("there is no standby")));
    let output = clusterctl(
        &[serve(refused).await],
        Some("right"),
        &["switchover", "--yes"],
    )
    .await;
    assert_exit(&output, 3, "there is no standby");

    let open = || {
        Ok(vec![
            step(v1::RequestStep::Drain, "waiting"),
            Err(Status::deadline_exceeded("late")),
        ])
    };
    let unknown = Fake::default().asks(open());
    let output = clusterctl(
        &[serve(unknown).await],
        Some("right"),
        &["switchover", "--yes"],
    )
    .await;
    assert_exit(&output, 5, "clusterctl cancel");

    let address = serve(Fake::default()).await;
    let output = clusterctl(&[address], Some("wrong"), &["pause", "--yes"]).await;
    assert_exit(&output, 6, "wrong token");
    let output = clusterctl(&[address], None, &["pause", "--yes"]).await;
    assert_exit(&output, 6, "--token-file");
    let output = clusterctl(&[address], Some("right"), &["pause", "--yes"]).await;
    assert_exit(&output, 0, "");
    assert_eq!(stdout(&output), "paused\n");
    let output = clusterctl(&[address], Some("right"), &["resume"]).await;
    assert_exit(&output, 5, "may or may not have been applied");
    let output = clusterctl(&[address], None, &["local", "may-restart"]).await;
    assert_exit(&output, 3, "n3 is down");
    let output = clusterctl(&[address], None, &["dsn", "--role", "primary"]).await;
    assert_exit(&output, 3, "there is no primary now");
    let output = clusterctl(&[address], None, &["wait", "--healthy", "--timeout", "1s"]).await;
    assert_exit(&output, 5, "a primary that accepts writes");
    let output = clusterctl(&[address], None, &["wait"]).await;
    assert_exit(&output, 2, "--healthy");
}

#[tokio::test]
async fn dry_run_shows_notes_without_prompting() {
    let progress = v1::AskProgress {
        text: "n1 would switch over to n2".to_owned(),
        notes: vec!["1 prepared transaction on n1".to_owned()],
        ..Default::default()
    };
    let fake = Fake::default().asks(Ok(vec![Ok(progress)]));
    let words = ["switchover", "--dry-run"];
    let output = clusterctl(&[serve(fake).await], Some("right"), &words).await;
    assert_exit(&output, 0, "");
    let text = stdout(&output);
    assert!(
        text.contains("1 prepared transaction") && text.contains("Nothing was changed"),
        "{text}"
    );
}

#[tokio::test]
async fn settings_that_lower_durability_need_a_yes_and_others_do_not() {
    let fake = Fake::default();
    let address = serve(fake.clone()).await;
    let set = async |words: &[&str]| {
        let all = [&["settings", "set"], words].concat();
        clusterctl(&[address], Some("right"), &all).await
    };
    let lower = set(&["mode=async"]).await;
    assert_eq!(lower.status.code(), Some(2));
    let why = String::from_utf8_lossy(&lower.stderr).into_owned();
    assert!(why.contains("--yes"), "{why}");
    let asked = fake.asked();
    assert_eq!(asked.len(), 1, "only a dry run was sent: {asked:?}");
    assert!(asked[0].0.ends_with("dry_run=true"), "{asked:?}");

    let sure = set(&["mode=async", "--yes", "--reason", "cheap disks"]).await;
    assert_eq!(sure.status.code(), Some(0));
    let asked = fake.asked();
    let (what, token) = asked.last().expect("asked");
    assert!(what.ends_with(": cheap disks dry_run=false"), "{what}");
    assert_eq!(token, "Bearer right");

    let higher = set(&["mode=sync"]).await;
    assert_exit(&higher, 0, "warning: fewer backups");
    let out = String::from_utf8_lossy(&higher.stdout).into_owned();
    assert!(out.starts_with("Changed:\n  mode changes\n"), "{out}");
    let wrong = set(&["mode"]).await;
    assert_eq!(wrong.status.code(), Some(2));
    assert_eq!(fake.asked().len(), 4, "nothing was sent for that");
}

#[tokio::test]
async fn data_is_on_stdout_alone() {
    let output = clusterctl(&[serve(Fake::default()).await], None, &["dsn"]).await;
    assert_exit(&output, 0, "");
    assert_eq!(stdout(&output), "host=a,b\n");
    assert!(output.stderr.is_empty());
}

#[tokio::test]
async fn local_leave_skips_switchover_if_daemon_has_exited() {
    let words = ["local", "leave", "--unit", "clusterd.service"];
    let output = clusterctl(&[unused_address().await], None, &words).await;
    assert_exit(&output, 0, "already exited; skipping the switchover");
}

#[tokio::test]
async fn tls_requires_a_verified_server_certificate() {
    let made =
        rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).expect("a certificate");
    let other =
        rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).expect("a certificate");
    let identity =
        tonic::transport::Identity::from_pem(made.cert.pem(), made.signing_key.serialize_pem());
    let tls = tonic::transport::ServerTlsConfig::new().identity(identity);
    let server = tonic::transport::Server::builder()
        .tls_config(tls)
        .expect("TLS");
    let address = serve_with(server, Fake::default()).await;
    let dir = tempfile::tempdir().expect("temporary directory");
    let path = |name: &str, pem: String| {
        let path = dir.path().join(name);
        std::fs::write(&path, pem).expect("written");
        path.display().to_string()
    };
    let (right, wrong) = (
        path("right.pem", made.cert.pem()),
        path("wrong.pem", other.cert.pem()),
    );
    let output = clusterctl(&[address], None, &["--tls-ca", &right, "dsn"]).await;
    assert_exit(&output, 0, "");
    let output = clusterctl(&[address], None, &["--tls-ca", &wrong, "dsn"]).await;
    assert_exit(&output, 4, "no member responded");
    let output = clusterctl(&[address], None, &["dsn"]).await;
    assert_exit(&output, 4, "no member responded");
}

/// Returns the path and contents of every file in a bundle.
fn unpacked(file: &std::path::Path) -> Vec<(String, String)> {
    use std::io::Read as _;
    let file = std::fs::File::open(file).expect("written");
    let mut archive = tar::Archive::new(zstd::Decoder::new(file).expect("zstd"));
    let entries = archive.entries().expect("tar").map(|entry| {
        let mut entry = entry.expect("whole");
        let path = entry.path().expect("a path").display().to_string();
        let mut text = String::new();
        entry.read_to_string(&mut text).expect("text");
        (path, text)
    });
    entries.collect()
}

#[tokio::test]
async fn bundle_lists_unreachable_members_and_works_without_token() {
    use std::os::unix::fs::PermissionsExt as _;
    let gone = unused_address().await;
    let member = |name: &str, peer: &str| v1::MemberStatus {
        name: name.to_owned(),
        addresses: Some(v1::Addresses {
            peer: peer.to_owned(),
            ..Default::default()
        }),
        ..Default::default()
    };
    let status = v1::Status {
        cluster: "main".to_owned(),
        answered_by: "n1".to_owned(),
        members: vec![member("n1", ""), member("n2", &gone.to_string())],
        ..Default::default()
    };
    let address = serve(Fake {
        status,
        ..Fake::default()
    })
    .await;
    let dir = tempfile::tempdir().expect("temporary directory");
    let path = |name: &str| dir.path().join(name);
    let made = async |token, name: &str| {
        let path = path(name).display().to_string();
        clusterctl(&[address], token, &["bundle", &path, "-o", "json"]).await
    };

    let output = made(Some("right"), "one.tar.zst").await;
    assert_exit(&output, 0, "n2 did not respond");
    let mode = std::fs::metadata(path("one.tar.zst"))
        .expect("there")
        .permissions();
    assert_eq!(mode.mode() & 0o777, 0o600);
    let found = unpacked(&path("one.tar.zst"));
    let names: Vec<&str> = found.iter().map(|(name, _)| name.as_str()).collect();
    let files = [
        "one/README.txt",
        "one/members/n1/status.json",
        "one/members/n1/history.json",
        "one/members/n1/settings.json",
        "one/members/n1/explain.txt",
        "one/members/n1/config.toml",
        "one/members/n1/.._.._escape",
    ];
    assert_eq!(names, files);
    assert!(
        found[0].1.contains("n1: pg_controldata: timed out"),
        "{}",
        found[0].1
    );
    assert_eq!(found[6].1, "the token is ***, and it leaked");

    let output = made(None, "two.tar.zst").await;
    assert_exit(
        &output,
        0,
        "could not collect configuration, log and control data",
    );
    assert_eq!(unpacked(&path("two.tar.zst")).len(), 5);

    let again = made(Some("right"), "one.tar.zst").await;
    assert_exit(&again, 2, "already exists");
    assert_exit(&made(None, "one.zip").await, 2, "must end in .tar.zst");
    let output = clusterctl(&[gone], None, &["bundle"]).await;
    assert_exit(&output, 4, "no member responded");
}

#[tokio::test]
async fn version_shows_client_and_all_members() {
    let own = env!("CARGO_PKG_VERSION");
    let output = clusterctl(&[], None, &["--version"]).await;
    assert_eq!(stdout(&output).trim(), format!("clusterctl {own}"));
    let member = v1::MemberStatus {
        name: "n1".to_owned(),
        version: "0.0.9".to_owned(),
        server_version: Some(150_019),
        ..Default::default()
    };
    let status = v1::Status {
        members: vec![member],
        ..Default::default()
    };
    let good = serve(Fake {
        status,
        ..Fake::default()
    })
    .await;
    let output = clusterctl(&[good], None, &["version", "-o", "tsv"]).await;
    let text = stdout(&output);
    assert!(text.contains(&format!("clusterctl\t{own}")), "{text}");
    assert!(text.contains("n1\t0.0.9\t15.19"), "{text}");
}

#[tokio::test]
async fn watch_refreshes_until_interrupted() {
    use tokio::io::{AsyncBufReadExt, BufReader};

    let good = serve(Fake::default()).await;
    let mut watching = tokio::process::Command::new(env!("CARGO_BIN_EXE_clusterctl"))
        .env_clear()
        .env("HOME", "/nonexistent")
        .env("CLUSTERCTL_ENDPOINTS", good.to_string())
        .args(["list", "-o", "tsv", "-w", "1"])
        .stdout(std::process::Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("runs");
    let mut lines = BufReader::new(watching.stdout.take().expect("piped")).lines();
    let twice = async {
        for _ in 0..2 {
            while let Ok(Some(line)) = lines.next_line().await {
                if line.contains("Cluster\tMember") {
                    break;
                }
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(60), twice)
        .await
        .expect("shown twice");
    assert!(
        watching.try_wait().expect("a child").is_none(),
        "the watch must keep running"
    );
}

#[tokio::test]
async fn doctor_does_not_pass_a_daemon_that_runs_no_checks() {
    let output = clusterctl(&[serve(Fake::default()).await], None, &["doctor"]).await;
    assert_exit(&output, 8, "1 of 1 checks did not pass");
    assert!(stdout(&output).contains("unknown"));
}

#[tokio::test]
async fn restart_selects_members_by_role_when_none_is_named() {
    let member = |name: &str, role: v1::Role| v1::MemberStatus {
        name: name.to_owned(),
        role: role.into(),
        ..Default::default()
    };
    let members = vec![
        member("n1", v1::Role::StandbyLeader),
        member("n2", v1::Role::Standby),
    ];
    let status = v1::Status {
        members,
        ..Default::default()
    };
    let fake = Fake {
        status,
        ..Fake::default()
    }
    .asks(Ok(vec![step(v1::RequestStep::Done, "restarted")]));
    let address = serve(fake.clone()).await;
    let words = ["restart", "--role", "standby_leader", "--yes"];
    let output = clusterctl(&[address], Some("right"), &words).await;
    assert_exit(&output, 0, "n2 is replica, not standby_leader");
    assert_eq!(fake.asked().len(), 1);

    // The role is checked when the restart is due, so every member gets a schedule.
    let words = [
        "restart",
        "--role",
        "replica",
        "--scheduled",
        "2999-12-31T23:00:00Z",
        "--yes",
    ];
    assert_exit(&clusterctl(&[address], Some("right"), &words).await, 0, "");
    let asked = fake.asked();
    assert_eq!(asked.len(), 3, "{asked:?}");
    assert!(
        asked[1].0.contains(r#"member: "n1", role: "replica""#),
        "{asked:?}"
    );
    assert!(
        asked[2].0.contains(r#"member: "n2", role: "replica""#),
        "{asked:?}"
    );
}
