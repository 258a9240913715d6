//! Sends every RPC and HTTP route through the real listeners, with every role and with none.
//!
//! The expectations are written from the security guide, independently of the permission table.

mod enrollment;

use std::sync::Arc;
use std::time::Duration;

use cluster_core::Command;
use cluster_proto::v1;
use cluster_proto::v1::access_client::AccessClient;
use cluster_proto::v1::admin_client::AdminClient;
use clusterd::sys::secret::AdminToken;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use tower::ServiceExt as _;

use crate::edges::{Running, Script, TOKEN, World, board, lock, options, primary, serve_with};

const LIMIT: Duration = Duration::from_secs(30);
const ALTERNATE: &str = "the next admin token";
const ROLES: [&str; 5] = [
    "viewer",
    "operator",
    "backup-operator",
    "dr-operator",
    "admin",
];

/// Who may do what, besides admin. `all` needs no role, and `reader` none without `require_viewer`.
/// A name that ends in `/` stands for a whole service.
const EXPECTED: &[(&str, &str)] = &[
    (
        "all",
        "Raft/ Peer/ Survivors/ Sites/GetSiteReport Health/Check Health/Watch PROBE \
         GET:/liveness GET:/readiness GET:/endpoint",
    ),
    (
        "reader",
        "Access/WhoAmI Admin/GetStatus Admin/GetDsn Admin/GetVersion Certificates/GetTlsStatus \
         Discovery/Get Discovery/Watch ServerReflection/ServerReflectionInfo \
         GET:/patroni GET:/cluster GET:/dsn GET:/metrics GET:/failsafe GET:/ui GET:/ui/state",
    ),
    (
        "viewer operator backup-operator dr-operator",
        "Admin/GetHistory Admin/Explain Admin/GetSettings Admin/LocalMayRestart Admin/ListBackups \
         Drills/ListDrills Events/Follow Handoffs/GetHandoff Poolers/GetEndpoint Poolers/PollPrimary \
         Restores/Get Restores/ListSandboxes Scrubs/ListScrubs SiteRoles/GetDemotion SiteRoles/ListDiverged Snapshots/Get \
         Snapshots/List Upgrades/GetUpgrade GET:/config GET:/history GET:/site GET:/events \
         GET:/snapshot GET:/snapshot/{uuid} GET:/handoff GET:/drills",
    ),
    (
        "operator",
        "Admin/Ask Admin/Pause Admin/Resume Admin/SetLogLevel Admin/LocalLeave Admin/LocalCollect \
         Planned/Schedule Planned/Unschedule Planned/BeginMaintenance Planned/EndMaintenance \
         Planned/StopCluster Planned/StartCluster \
         Scrubs/StartScrub POST:/switchover DELETE:/switchover POST:/failover POST:/restart \
         DELETE:/restart POST:/reload POST:/reinitialize",
    ),
    ("operator dr-operator", "Admin/CancelRequest"),
    ("operator", "Diagnostics/ListSessions"),
    ("", "Diagnostics/GetServerLog Diagnostics/ListStatements"),
    (
        "backup-operator dr-operator",
        "Admin/CreateBackup Snapshots/Create Snapshots/Cancel Snapshots/Download Restores/Plan \
         Restores/StartSandbox Restores/StopSandbox Repository/VerifyBackup Repository/CancelBackup Repository/SwitchWal \
         POST:/snapshot GET:/snapshot/{uuid}.tar",
    ),
    (
        "dr-operator",
        "Restores/Begin Restores/Confirm Restores/Undo Restores/RestoreTables Drills/StartDrill Drills/CancelDrill \
         Handoffs/ReportTimestamp Handoffs/ResetState Handoffs/BeginHandoffStep \
         Handoffs/HandOffDatabase Handoffs/CancelHandoff QuorumRecovery/RecoverQuorum \
         SiteRoles/SwitchSite SiteRoles/AbortDemotion SiteRoles/ConfirmActive \
         SiteRoles/DiscardDiverged Audit/ListAudit Audit/ExportAudit Audit/VerifyAudit \
         POST:/handoff/ POST:/site/switchover DELETE:/site/switchover POST:/drills DELETE:/drills",
    ),
    (
        "",
        "Admin/ChangeSettings Admin/AddMember Admin/RemoveMember Admin/ReplaceMember \
         Admin/Dissolve Upgrades/CheckUpgrade Upgrades/StartUpgrade Upgrades/UndoUpgrade \
         Upgrades/RedoUpgrade Upgrades/ConfirmUpgrade \
         Access/CreateToken Access/RevokeToken Access/BindCertificate Access/UnbindCertificate \
         Access/ListCredentials Certificates/SetTlsMode Certificates/IssueCertificate \
         Certificates/RotateAuthority SiteRoles/DemoteSite Sites/DescribeSite Sites/PairSite \
         Sites/UnpairSite Enrollment/Enroll Repository/PruneBackups \
         Secrets/RotateSecret Secrets/StoreWebhook Secrets/TestWebhook \
         Repository/PrepareRepository Repository/ConfirmArchiving PATCH:/config PUT:/config",
    ),
];

fn is_allowed(operation: &str, role: Option<&str>, require_viewer: bool) -> bool {
    let is_named =
        |name: &str| name == operation || (name.ends_with('/') && operation.starts_with(name));
    let mut rows = EXPECTED.iter();
    let row = rows.find(|(_, names)| names.split_whitespace().any(is_named));
    let (who, _) = row.unwrap_or_else(|| panic!("decide who may call {operation}"));
    match (*who, role) {
        ("all", _) | (_, Some("admin")) | ("reader", Some(_)) => true,
        ("reader", None) => !require_viewer,
        (_, None) => false,
        (roles, Some(role)) => roles.split(' ').any(|allowed| allowed == role),
    }
}

fn with_token<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    let value = format!("Bearer {token}").parse().expect("a header value");
    request.metadata_mut().insert("authorization", value);
    request
}

struct Member {
    world: Arc<World>,
    running: Running,
    channel: Channel,
}

impl Member {
    async fn start(require_viewer: bool) -> Member {
        let world = World::new(board("a", primary()));
        let mut options = options(Some(AdminToken::new(TOKEN)), None);
        options.access.require_viewer = require_viewer;
        options.access.alternate_token = Some(AdminToken::new(ALTERNATE));
        let running = serve_with(&world, options).await;
        let endpoint = Endpoint::from_shared(format!("http://{}", running.grpc)).expect("a URI");
        let channel = endpoint.connect().await.expect("listening");
        Member {
            world,
            running,
            channel,
        }
    }

    async fn create(&self, name: &str, role: &str, lifetime_ms: Option<u64>) -> String {
        let message = v1::CreateTokenRequest {
            name: name.to_owned(),
            role: role.to_owned(),
            lifetime_ms,
            ..v1::CreateTokenRequest::default()
        };
        let mut client = AccessClient::new(self.channel.clone());
        let reply = client.create_token(with_token(TOKEN, message)).await;
        reply.expect("created").into_inner().token
    }

    /// Returns each kind of caller as its role and token. Later proposals fail at once.
    async fn callers(&self) -> Vec<(Option<&'static str>, Option<String>)> {
        let mut all = vec![
            (None, None),
            (None, Some("wrong".to_owned())),
            (Some("viewer"), Some(crate::edges::viewer_token())),
            (Some("admin"), Some(TOKEN.to_owned())),
            (Some("admin"), Some(ALTERNATE.to_owned())),
        ];
        for role in ROLES {
            all.push((Some(role), Some(self.create(role, role, None).await)));
        }
        *lock(&self.world.answer) = Script::NoLeader;
        all
    }

    /// Sends an empty message, and returns the error if there is one before the first reply.
    async fn call(&self, path: &str, token: Option<&str>) -> Option<Status> {
        let mut request = axum::http::Request::post(path)
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        if let Some(token) = token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        let body = tonic::body::Body::new(axum::body::Body::from(vec![0_u8; 5]));
        let call = self
            .channel
            .clone()
            .oneshot(request.body(body).expect("a request"));
        let response = tokio::time::timeout(LIMIT, call).await.expect(path);
        Status::from_header_map(response.expect(path).headers())
    }

    async fn send(&self, line: &str, token: Option<&str>, more: &str) -> tokio::net::TcpStream {
        let token = token.map(|token| format!("Authorization: Bearer {token}\r\n"));
        let token = token.unwrap_or_default();
        let text = format!("{line} HTTP/1.0\r\nContent-Length: 0\r\n{token}{more}\r\n");
        let stream = tokio::net::TcpStream::connect(self.running.http).await;
        let mut stream = stream.expect("listening");
        stream.write_all(text.as_bytes()).await.expect("sent");
        stream
    }

    /// Returns the status code without waiting for the body, which can be a stream.
    async fn code(&self, line: &str, token: Option<&str>, more: &str) -> u16 {
        let mut stream = self.send(line, token, more).await;
        let mut start = [0_u8; 12];
        let read = tokio::time::timeout(LIMIT, stream.read_exact(&mut start)).await;
        read.expect(line).expect(line);
        String::from_utf8_lossy(&start[9..]).parse().expect(line)
    }
}

/// Returns the path of every RPC.
fn rpcs() -> Vec<String> {
    let mut all = vec![
        "/grpc.health.v1.Health/Check".to_owned(),
        "/grpc.health.v1.Health/Watch".to_owned(),
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo".to_owned(),
    ];
    let pool = prost_reflect::DescriptorPool::decode(cluster_proto::FILE_DESCRIPTOR_SET);
    let pool = pool.expect("valid descriptors");
    for service in pool.services() {
        for method in service.methods() {
            all.push(format!("/{}/{}", service.full_name(), method.name()));
        }
    }
    all
}

/// Returns the name, method and path of every route in `openapi.yaml`, which another test compares
/// with the router.
fn routes() -> Vec<(String, String, String)> {
    let source = include_str!("../../../docs/reference/openapi.yaml");
    let lines = source.lines().skip_while(|line| *line != "paths:");
    let (mut all, mut path) = (Vec::new(), "");
    for line in lines.take_while(|line| *line != "components:") {
        let text = line.trim_start();
        let key = text.split(':').next().unwrap_or_default().trim_matches('"');
        let (name, method) = match (line.len() - text.len(), key) {
            (2, _) => {
                path = key;
                continue;
            }
            (4, "$ref") => ("PROBE".to_owned(), "GET".to_owned()),
            (4, "get" | "post" | "put" | "patch" | "delete") => {
                let method = key.to_uppercase();
                (format!("{method}:{path}"), method)
            }
            _ => continue,
        };
        all.push((name, method, path.replace(['{', '}'], "")));
    }
    all
}

#[tokio::test]
async fn every_rpc_admits_exactly_its_roles() {
    // A member's handler also refuses with these codes, but for other reasons.
    let reasons = ["admin token", "has the role"];
    for require_viewer in [false, true] {
        let member = Member::start(require_viewer).await;
        for (role, token) in member.callers().await {
            for path in rpcs() {
                let name = path.rsplit('.').next().expect("a name");
                let status = member.call(&path, token.as_deref()).await;
                let status = status.unwrap_or_else(|| Status::ok(""));
                assert_ne!(status.message(), "Unsupported method", "{name} has no rule");
                let is_refused = matches!(
                    status.code(),
                    Code::PermissionDenied | Code::Unauthenticated
                ) && reasons.iter().any(|text| status.message().contains(text));
                assert_eq!(
                    !is_refused,
                    is_allowed(name, role, require_viewer),
                    "{name} as {role:?}, require_viewer {require_viewer}: {status}"
                );
            }
        }
        for path in ["/clusterd.v1.Admin/Pause/", "/clusterd.v1.Admin/Future"] {
            let status = member.call(path, Some(TOKEN)).await.expect("an error");
            assert_eq!(status.code(), Code::Unimplemented, "{path}");
        }
    }
}

#[tokio::test]
async fn every_route_admits_exactly_its_roles_in_every_spelling() {
    assert!(routes().len() > 30);
    for require_viewer in [false, true] {
        let member = Member::start(require_viewer).await;
        for (role, token) in member.callers().await {
            for (name, method, path) in routes() {
                let line = format!("{method} {path}");
                let code = member.code(&line, token.as_deref(), "").await;
                let is_refused = matches!(code, 401 | 403);
                assert_eq!(
                    !is_refused,
                    is_allowed(&name, role, require_viewer),
                    "{line} as {role:?}, require_viewer {require_viewer}: {code}"
                );
                if !is_refused {
                    continue;
                }
                let doubled = path.replace('/', "//");
                let endings = ["/", "//", "/x", "?x=/primary"].map(|end| format!("{path}{end}"));
                for spelling in endings.into_iter().chain([doubled]) {
                    let line = format!("{method} {spelling}");
                    let code = member.code(&line, token.as_deref(), "").await;
                    assert!(matches!(code, 401 | 403 | 404 | 501), "{line}: {code}");
                }
            }
        }
    }
}

#[tokio::test]
async fn anonymous_health_check_has_no_body_under_require_viewer() {
    let member = Member::start(true).await;
    for (token, has_body) in [(None, false), (Some(TOKEN), true)] {
        let mut text = String::new();
        let mut stream = member.send("GET /primary", token, "").await;
        stream.read_to_string(&mut text).await.expect("read");
        assert!(text.starts_with("HTTP/1.0 200"), "{text}");
        assert_eq!(!text.ends_with("\r\n\r\n"), has_body, "{text}");
    }
}

#[tokio::test]
async fn named_token_is_recorded_as_the_actor_until_it_expires_or_is_revoked() {
    let member = Member::start(false).await;
    let token = member.create("ci", "operator", None).await;
    assert!(!format!("{:?}", lock(&member.world.proposed)).contains(&token));
    let message = v1::PauseRequest {
        by: "root@db1".to_owned(),
        dry_run: false,
    };
    let mut admin = AdminClient::new(member.channel.clone());
    let paused = admin.pause(with_token(&token, message)).await;
    paused.expect("allowed");
    let by = "token:ci via root@db1".to_owned();
    assert!(lock(&member.world.proposed).contains(&Command::Pause { by }));

    let mut access = AccessClient::new(member.channel.clone());
    let removal = |name: &str| v1::RemoveCredentialRequest {
        name: name.to_owned(),
        ..v1::RemoveCredentialRequest::default()
    };
    let pasted = access
        .revoke_token(with_token(TOKEN, removal(&token)))
        .await;
    assert!(!pasted.expect_err("not a name").message().contains(&token));
    let revoked = access.revoke_token(with_token(TOKEN, removal("ci"))).await;
    revoked.expect("revoked");
    assert_eq!(member.code("POST /reload", Some(&token), "").await, 401);

    let brief = member.create("brief", "operator", Some(1)).await;
    let expiry = async { while member.code("POST /switchover", Some(&brief), "").await != 401 {} };
    tokio::time::timeout(LIMIT, expiry).await.expect("expires");
}

#[tokio::test]
async fn browser_cannot_use_stored_credentials_for_another_site() {
    use base64::Engine as _;
    let member = Member::start(false).await;
    let token = member.create("web", "operator", None).await;
    let basic = base64::prelude::BASE64_STANDARD.encode(format!("web:{token}"));
    for (header, code) in [
        ("", 202),
        ("Origin: https://other.example\r\n", 403),
        ("Sec-Fetch-Site: cross-site\r\n", 403),
    ] {
        let headers = format!("Authorization: Basic {basic}\r\n{header}");
        assert_eq!(member.code("POST /reload", None, &headers).await, code);
    }
}

#[tokio::test]
async fn member_without_an_admin_token_is_read_only_for_every_role() {
    let mut member = Member::start(false).await;
    let token = member.create("root", "admin", None).await;
    let mut read_only = options(None, None);
    read_only.access.require_viewer = true;
    member.running = serve_with(&member.world, read_only).await;
    assert_eq!(member.code("GET /cluster", Some(&token), "").await, 200);
    assert_eq!(member.code("POST /reload", Some(&token), "").await, 403);
}

#[tokio::test]
async fn the_status_has_reasons_only_for_a_caller_with_a_role() {
    let member = Member::start(false).await;
    let mut admin = AdminClient::new(member.channel.clone());
    let pause = v1::PauseRequest {
        by: "ticket-4711".to_owned(),
        dry_run: false,
    };
    admin.pause(with_token(TOKEN, pause)).await.expect("paused");
    for (token, has_role) in [("wrong", false), (TOKEN, true)] {
        let status = admin.get_status(with_token(token, v1::GetStatusRequest {}));
        let status = status.await.expect("answered").into_inner();
        assert_eq!(
            (status.primary(), status.pause.is_some()),
            (Some("a"), true)
        );
        assert_eq!(status.restriction.is_none(), has_role);
        let mut page = String::new();
        let mut stream = member.send("GET /ui/state", Some(token), "").await;
        stream.read_to_string(&mut page).await.expect("read");
        for text in [format!("{status:?}"), page] {
            assert_eq!(text.contains("ticket-4711"), has_role, "{text}");
        }
    }
}
