//! Members' connections to a real listener, as the mode of built-in TLS changes.

use std::net::SocketAddr;
use std::time::Duration;

use axum::body::Body;
use axum::{Extension, Router};
use cluster_proto::v1;
use cluster_proto::v1::peer_client::PeerClient;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use super::{Connection, Listener};
use crate::sys::secret::ClusterSecret;
use crate::sys::tls::{self, BuiltInMode, BuiltInTls, Port, Tls};

pub(super) const LIMIT: Duration = Duration::from_secs(20);

fn member(name: &str, wants_builtin: bool) -> Tls {
    let secret = ClusterSecret::new(b"the secret of this cluster");
    Tls::default()
        .for_member(name, &secret, wants_builtin)
        .expect("a certificate")
}

fn set_mode(tls: &Tls, mode: BuiltInMode) {
    let builtin = BuiltInTls {
        mode,
        ..BuiltInTls::default()
    };
    tls.set_builtin(builtin).expect("valid");
}

/// Refuses every call, with the name in the caller's certificate as the message.
async fn name_the_caller(Extension(connection): Extension<Connection>) -> axum::response::Response {
    let name = connection.certificate.map(|found| found.common_name);
    Status::permission_denied(name.unwrap_or_else(|| "plain".to_owned())).into_http::<Body>()
}

pub(super) async fn listen(tls: &Tls) -> (SocketAddr, watch::Sender<bool>) {
    let socket = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = socket.local_addr().expect("bound");
    let (stop, shutdown) = watch::channel(false);
    let router: Router = Router::new().fallback(name_the_caller);
    tokio::spawn(Listener::Tcp(socket, Port::Grpc).serve(router.into(), tls.clone(), shutdown));
    (address, stop)
}

fn channel(address: SocketAddr, tls: &Tls) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("an address");
    tls::channel(endpoint, LIMIT, Some(&tls.client()))
}

pub(super) async fn call(channel: &Channel) -> Status {
    let mut client = PeerClient::new(channel.clone());
    let answer = Box::pin(client.renew(v1::RenewRequest::default())).await;
    answer.expect_err("every call is refused")
}

async fn wait_until_known_as(channel: &Channel, name: &str) {
    let known = async {
        while call(channel).await.message() != name {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let waited = tokio::time::timeout(LIMIT, known).await;
    waited.expect("the connection moves to TLS");
}

#[tokio::test]
async fn an_open_member_connection_moves_to_tls() {
    let (server, client) = (member("m1", false), member("m2", false));
    let (address, _stop) = listen(&server).await;
    let channel = channel(address, &client);
    assert_eq!(call(&channel).await.message(), "plain");
    set_mode(&server, BuiltInMode::Prefer);
    set_mode(&client, BuiltInMode::Prefer);
    wait_until_known_as(&channel, "m2").await;
}

#[tokio::test]
async fn a_new_member_switches_to_tls_when_it_is_refused() {
    let (server, client) = (member("m1", false), member("m2", false));
    set_mode(&server, BuiltInMode::Require);
    let (address, _stop) = listen(&server).await;
    let channel = channel(address, &client);
    let refusal = call(&channel).await;
    assert_eq!(refusal.message(), "plain");
    client.client().note_refusal(&refusal);
    wait_until_known_as(&channel, "m2").await;
}

#[tokio::test]
async fn plain_text_is_a_fallback_only_until_tls_is_required() {
    let socket = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = socket.local_addr().expect("bound");
    let (_, health) = tonic_health::server::health_reporter();
    let released = tonic::transport::Server::builder().add_service(health);
    tokio::spawn(released.serve_with_incoming(TcpListenerStream::new(socket)));
    let client = member("m2", true);
    let answer = call(&channel(address, &client)).await;
    assert_eq!(answer.code(), Code::Unimplemented, "{answer}");
    set_mode(&client, BuiltInMode::Require);
    let answer = call(&channel(address, &client)).await;
    assert_eq!(answer.code(), Code::Unavailable, "{answer}");
}
