//! Property tests for the lines that the guard and the daemon exchange.

use super::{GuardLine, RequestLine, id_of};
use crate::mutation::{bytes, check};

const REQUESTS: &[&str] = &[
    r#"{"id":1,"request":"status"}"#,
    r#"{"id":2,"request":{"arm":{"set_id":1,"epoch":2,"valid_until_ns":30,"kill_at_ns":20}}}"#,
    r#"{"id":3,"request":{"stop":{"set_id":1,"mode":"fast"}}}"#,
    r#"{"id":4,"request":{"hasten":{"set_id":1,"pid":77}}}"#,
    r#"{"id":5,"request":{"run_tool":{"program":"/a","args":["-D"],"env":[["A","b"]],"output":"/c"}}}"#,
];
const REPLIES: &[&str] = &[
    r#"{"answer":{"id":1,"outcome":{"done":{"signalled":{"pid":7}}}}}"#,
    r#"{"answer":{"id":null,"outcome":{"refused":{"code":"malformed","message":"no"}}}}"#,
    r#"{"event":{"postmaster_exited":{"set_id":1,"pid":7,"exit":{"signal":9},"at_ns":5}}}"#,
];

fn owned(lines: &[&str]) -> Vec<Vec<u8>> {
    lines.iter().map(|line| line.as_bytes().to_vec()).collect()
}

#[test]
fn an_accepted_request_round_trips_and_keeps_its_id() {
    check(3000, bytes(owned(REQUESTS)), |line| {
        let id = id_of(&line);
        if let Ok(request) = serde_json::from_slice::<RequestLine>(&line) {
            assert_eq!(id, Some(request.id));
            let again = serde_json::to_vec(&request).expect("serializable");
            assert!(!again.contains(&b'\n'));
            let read: RequestLine = serde_json::from_slice(&again).expect("valid");
            assert_eq!(read, request);
        }
    });
}

#[test]
fn an_accepted_reply_round_trips() {
    check(3000, bytes(owned(REPLIES)), |line| {
        if let Ok(reply) = serde_json::from_slice::<GuardLine>(&line) {
            let again = serde_json::to_vec(&reply).expect("serializable");
            let read: GuardLine = serde_json::from_slice(&again).expect("valid");
            assert_eq!(read, reply);
        }
    });
}

#[test]
fn only_a_complete_line_is_accepted() {
    for line in REQUESTS {
        for end in 0..=line.len() {
            let read = serde_json::from_str::<RequestLine>(&line[..end]);
            assert_eq!(read.is_ok(), end == line.len(), "{}", &line[..end]);
        }
    }
    for line in REPLIES {
        for end in 0..=line.len() {
            let read = serde_json::from_str::<GuardLine>(&line[..end]);
            assert_eq!(read.is_ok(), end == line.len(), "{}", &line[..end]);
        }
    }
}
