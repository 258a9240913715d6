//! A call is accepted once, unchanged, and from a member that has an accepted secret.

use std::future::ready;

use cluster_core::NodeId;
use cluster_proto::v1;
use tonic::service::Interceptor as _;
use tonic::{Code, Request, Response, Status};

use super::{OLD_PROOF_KEY, Precheck, TICKET_KEY, call, sign, verify};
use crate::sys::secret::{Call, ClusterSecret};

const ADDRESS: &str = "b.example:8009";
const PROPOSE: Call<'static> = Call {
    cluster_id: "c1",
    generation: 1,
    from: "a",
    to: "b",
    method: "Peer/Propose",
};

fn member() -> ClusterSecret {
    ClusterSecret::new(b"the secret")
}

fn message() -> v1::ProposeRequest {
    v1::ProposeRequest {
        command: b"pause".to_vec(),
        ..v1::ProposeRequest::default()
    }
}

fn signed(sender: &ClusterSecret) -> Request<v1::ProposeRequest> {
    sign(sender, ADDRESS, &PROPOSE, message()).expect("valid metadata")
}

/// Returns the number of attempts that the call took.
async fn deliver(sender: &ClusterSecret, recipient: &ClusterSecret) -> Result<u32, Status> {
    let mut attempts = 0;
    let send = |(): (), request: Request<v1::ProposeRequest>| {
        attempts += 1;
        ready(verify(recipient, &request, &PROPOSE).map(Response::new))
    };
    call(sender, ((), ADDRESS), PROPOSE, message(), send).await?;
    Ok(attempts)
}

fn refusal(recipient: &ClusterSecret, request: &Request<v1::ProposeRequest>) -> Status {
    verify(recipient, request, &PROPOSE).expect_err("refused")
}

fn precheck(recipient: &ClusterSecret, request: &Request<v1::ProposeRequest>) -> bool {
    let mut headers = Request::new(());
    *headers.metadata_mut() = request.metadata().clone();
    Precheck(recipient.clone()).call(headers).is_ok()
}

#[tokio::test]
async fn a_restart_costs_one_more_attempt() {
    let (sender, recipient) = (member(), member());
    assert_eq!(deliver(&sender, &recipient).await.ok(), Some(2));
    assert_eq!(deliver(&sender, &recipient).await.ok(), Some(1));
    assert_eq!(deliver(&member(), &recipient).await.ok(), Some(2));
    assert_eq!(deliver(&sender, &member()).await.ok(), Some(2));
}

#[tokio::test]
async fn a_captured_call_is_useless() {
    let (sender, recipient) = (member(), member());
    sender.replay().set_node(7);
    deliver(&sender, &recipient).await.expect("accepted");
    let mut request = signed(&sender);
    assert!(precheck(&recipient, &request));
    let node = verify(&recipient, &request, &PROPOSE).expect("accepted");
    assert_eq!(node, Some(NodeId(7)));

    assert!(!precheck(&recipient, &request));
    assert!(refusal(&recipient, &request).message().contains("replay"));
    let restarted = member();
    assert_eq!(refusal(&restarted, &request).code(), Code::Aborted);
    request.metadata_mut().remove(TICKET_KEY);
    assert_eq!(refusal(&recipient, &request).code(), Code::Unauthenticated);

    let mut changed = signed(&sender);
    changed.get_mut().command = b"resume".to_vec();
    assert!(refusal(&recipient, &changed).message().contains("differs"));
    let other_method = Call {
        method: "Peer/Renew",
        ..PROPOSE
    };
    assert!(verify(&recipient, &signed(&sender), &other_method).is_err());
}

#[test]
fn the_static_proof_of_the_first_release_is_refused_with_the_remedy() {
    let (recipient, mut released) = (member(), Request::new(message()));
    let proof = recipient
        .sign(&PROPOSE.to_string())
        .parse()
        .expect("valid metadata");
    released.metadata_mut().insert(OLD_PROOF_KEY, proof);
    assert!(!precheck(&recipient, &released));
    assert!(
        refusal(&recipient, &released)
            .message()
            .contains("upgrade to 0.4.0")
    );
}

#[tokio::test]
async fn members_one_rotation_step_apart_accept_each_other() {
    let with = |current: &str, alternate: Option<&str>| {
        ClusterSecret::new(current.as_bytes()).with_alternate(alternate.map(str::as_bytes))
    };
    let steps = [
        with("old", None),
        with("old", Some("new")),
        with("new", Some("old")),
        with("new", None),
    ];
    for pair in steps.windows(2) {
        deliver(&pair[0], &pair[1]).await.expect("accepted");
        deliver(&pair[1], &pair[0]).await.expect("accepted");
    }
    let refused = deliver(&steps[0], &steps[3]).await.expect_err("refused");
    assert!(refused.message().contains("does not match"), "{refused}");
}

#[test]
fn a_malformed_ticket_is_refused() {
    let recipient = member();
    let unparsable = format!("{}:x", recipient.sign("ticket 1:x"));
    for ticket in ["", ":", "zz:1:2:3", "00:::::::", unparsable.as_str()] {
        let mut request = Request::new(message());
        let value = ticket.parse().expect("valid metadata");
        request.metadata_mut().insert(TICKET_KEY, value);
        assert_eq!(refusal(&recipient, &request).code(), Code::Unauthenticated);
    }
}
