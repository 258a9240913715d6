//! The RPC that gives a joining host the cluster's secrets: who receives them, and who does not.

use std::sync::Arc;

use cluster_core::features::security::state::tls::TlsMode;
use cluster_host::clock::now_unix_ms;
use cluster_proto::v1;
use cluster_proto::v1::enrollment_client::EnrollmentClient;
use clusterd::config::Secret;
use clusterd::features::membership::ops::enrollment::Enrollment;
use clusterd::features::security::certificates::create_authority;
use clusterd::sys::secret::{AdminToken, ClusterSecret};
use clusterd::sys::tls::{BuiltInMode, BuiltInTls, Tls};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint};
use tonic::{Code, Status};

use super::{Member, with_token};
use crate::edges::{TOKEN, World, board, options, primary, serve_with};

const CLUSTER_SECRET: &str = "the secret that members share";

fn enrollment() -> Enrollment {
    Enrollment {
        cluster_secret: Secret::new(CLUSTER_SECRET),
        admin_token: Secret::new(TOKEN),
        is_rotating: false,
        allow_join: true,
        require_viewer: false,
        write_allowlist: Vec::new(),
        postgres: None,
        backup: None,
        shared: Default::default(),
    }
}

/// Starts a member that accepts plain text and built-in TLS. Also returns a TLS channel to it.
async fn start(enrollment: Option<Enrollment>) -> (Member, Channel) {
    let mut status = board("a", primary());
    let authority = create_authority(&ClusterSecret::new(b"a secret"), now_unix_ms());
    let state = Arc::make_mut(&mut status.state);
    state.security.tls.mode = TlsMode::Prefer;
    state.security.tls.signing = Some(authority.expect("a CA"));
    let world = World::new(status);

    let own = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).expect("signed");
    let tls = Tls::default();
    let builtin = BuiltInTls {
        mode: BuiltInMode::Prefer,
        server: Some((own.cert.pem(), own.signing_key.serialize_pem())),
        trusted_pem: own.cert.pem(),
    };
    tls.set_builtin(builtin).expect("valid");
    let mut options = options(Some(AdminToken::new(TOKEN)), Some(tls));
    options.access.enrollment = enrollment;
    let running = serve_with(&world, options).await;

    let endpoint = |scheme: &str| {
        Endpoint::from_shared(format!("{scheme}://{}", running.grpc)).expect("a URI")
    };
    let trust = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(own.cert.pem()));
    let secure = endpoint("https").tls_config(trust).expect("valid");
    let secure = secure.connect_lazy();
    let channel = endpoint("http").connect_lazy();
    let member = Member {
        world,
        running,
        channel,
    };
    (member, secure)
}

fn witness() -> v1::EnrollRequest {
    v1::EnrollRequest {
        member: "new".to_owned(),
        is_witness: true,
        ..v1::EnrollRequest::default()
    }
}

async fn enroll(
    channel: &Channel,
    token: &str,
    message: v1::EnrollRequest,
) -> Result<v1::EnrollReply, Status> {
    let mut client = EnrollmentClient::new(channel.clone());
    let reply = client.enroll(with_token(token, message)).await;
    reply.map(tonic::Response::into_inner)
}

async fn assert_refused(channel: &Channel, token: &str, code: Code, cause: &str) {
    let status = enroll(channel, token, witness()).await.expect_err(cause);
    assert_eq!(status.code(), code, "{status}");
    assert!(status.message().contains(cause), "{status}");
}

#[tokio::test]
async fn secrets_go_only_to_an_admin_over_tls() {
    let (member, secure) = start(Some(enrollment())).await;
    let token = member.create("join-00000001", "admin", Some(600_000)).await;
    let reply = enroll(&secure, &token, witness()).await.expect("allowed");
    assert_eq!(reply.cluster_secret, CLUSTER_SECRET);
    assert_eq!(reply.admin_token, TOKEN);
    assert!(reply.authority.contains("BEGIN CERTIFICATE"));

    let dry_run = v1::EnrollRequest {
        dry_run: true,
        ..witness()
    };
    let other_site = v1::EnrollRequest {
        is_other_site: true,
        ..witness()
    };
    for request in [dry_run, other_site] {
        let reply = enroll(&secure, &token, request).await.expect("allowed");
        assert!(reply.cluster_secret.is_empty() && reply.admin_token.is_empty());
    }

    let plain = &member.channel;
    assert_refused(plain, &token, Code::FailedPrecondition, "only over TLS").await;
    let operator = member.create("dr", "dr-operator", None).await;
    assert_refused(&secure, &operator, Code::PermissionDenied, "requires admin").await;
    let unknown = format!("{token}0");
    assert_refused(&secure, &unknown, Code::PermissionDenied, "revoked").await;

    // This member has no PostgreSQL, so the client must ask another.
    let database = enroll(&secure, &token, v1::EnrollRequest::default()).await;
    assert_eq!(database.expect_err("a witness").code(), Code::Unavailable);
}

#[tokio::test]
async fn secrets_need_allow_join_and_a_finished_rotation() {
    let rotating = Enrollment {
        is_rotating: true,
        ..enrollment()
    };
    let closed = Enrollment {
        allow_join: false,
        ..enrollment()
    };
    for (enrollment, cause) in [
        (Some(closed), "security.allow_join"),
        (Some(rotating), "rotation"),
    ] {
        let (_member, secure) = start(enrollment).await;
        assert_refused(&secure, TOKEN, Code::FailedPrecondition, cause).await;
    }
}

#[tokio::test]
async fn member_reports_whether_it_reaches_the_new_host() {
    let (_member, secure) = start(Some(enrollment())).await;
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    let any_port = "127.0.0.1:0".parse().expect("an address");
    socket.bind(any_port).expect("bound");
    let message = v1::EnrollRequest {
        peer: socket.local_addr().expect("bound").to_string(),
        ..witness()
    };
    let closed = enroll(&secure, TOKEN, message.clone()).await;
    assert_ne!(closed.expect("allowed").peer_problem, "");
    let _listener = socket.listen(1).expect("listening");
    let open = enroll(&secure, TOKEN, message).await;
    assert_eq!(open.expect("allowed").peer_problem, "");
}
