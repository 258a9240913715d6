//! Which failures long work waits out, against a server that follows a script.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::time::Duration;

use cluster_backup::{Options, Put, Repository};

use crate::{open, with_credentials};

const OBJECT: &str = "etag: \"1\"\r\nlast-modified: Mon, 01 Jan 2001 00:00:00 GMT\r\n";

fn reply(status: u16, headers: &str, body: &str) -> String {
    let length = body.len();
    format!(
        "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {length}\r\n{headers}\r\n{body}"
    )
}

/// Connections are refused after the last reply.
fn scripted(replies: Vec<String>, retry_for: Duration) -> Repository {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    std::thread::spawn(move || {
        for (reply, mut client) in replies.iter().zip(listener.incoming().flatten()) {
            let mut request = BufReader::new(&client);
            let (mut line, mut length) = (String::new(), 0);
            while request.read_line(&mut line).expect("read") > 2 {
                if let Some(value) = line.strip_prefix("content-length: ") {
                    length = value.trim().parse().expect("a number");
                }
                line.clear();
            }
            request.read_exact(&mut vec![0; length]).expect("read");
            client.write_all(reply.as_bytes()).expect("written");
        }
    });
    let file = tempfile::NamedTempFile::new().expect("a file");
    let text = format!(
        "aws_endpoint = 'http://{address}'\naws_allow_http = 'true'\naws_region = 'x'\n\
         aws_access_key_id = 'a'\naws_secret_access_key = 'b'\n"
    );
    std::fs::write(&file, text).expect("written");
    open(Options {
        retry_for,
        ..with_credentials(file.path())
    })
}

#[tokio::test]
async fn transient_failures_are_retried_and_permanent_ones_are_not() {
    let patient = |replies| scripted(replies, Duration::from_secs(60));
    let listing = reply(200, "", "<ListBucketResult></ListBucketResult>");
    let mut replies = [500, 502, 503, 429, 408]
        .map(|status| reply(status, "", ""))
        .to_vec();
    replies.extend([
        String::new(),
        listing[..listing.len() - 9].to_owned(),
        listing,
    ]);
    assert!(patient(replies).list("7").await.unwrap().is_empty());

    let cut = reply(200, OBJECT, "abcd").replace("abcd", "ab");
    let rest = reply(
        206,
        &format!("{OBJECT}content-range: bytes 2-3/4\r\n"),
        "cd",
    );
    let found = patient(vec![cut, reply(503, "", ""), rest]).get("x").await;
    assert_eq!(found.unwrap(), Some("abcd".into()));

    let stored = reply(200, OBJECT, "");
    let repository = patient(vec![String::new(), stored.clone(), stored.clone()]);
    assert_eq!(
        repository.put_new("x", "".into()).await.unwrap(),
        Put::Stored
    );
    for status in [400, 403, 501, 507] {
        let repository = patient(vec![reply(status, "", ""), stored.clone()]);
        assert!(
            repository.put_new("x", "".into()).await.is_err(),
            "{status}"
        );
    }
}

#[tokio::test]
async fn a_lasting_outage_is_an_error_and_not_a_missing_object() {
    for replies in [Vec::new(), vec![reply(503, "", ""); 100]] {
        let repository = scripted(replies, Duration::from_millis(300));
        assert!(repository.get("x").await.unwrap_err().is_outage());
        assert!(repository.list("7").await.unwrap_err().is_outage());
        assert!(
            repository
                .get_range("x", 0..1)
                .await
                .unwrap_err()
                .is_outage()
        );
    }
}

fn error(code: &str) -> String {
    format!("<Error><Key>some/prefix/x</Key><Code>{code}</Code><Message>m</Message></Error>")
}

#[tokio::test]
async fn error_codes_count_even_if_the_status_hides_them() {
    let stored = reply(200, OBJECT, "");
    let timed_out = reply(400, "", &error("RequestTimeout"));
    let repository = scripted(vec![timed_out, stored.clone(), stored], Duration::ZERO);
    let put = repository.put_new("x", "".into()).await;
    assert_eq!(put.unwrap(), Put::Stored);

    let result = |inner: &str| reply(200, "", &format!("<DeleteResult>{inner}</DeleteResult>"));
    let deleted = result("<Deleted><Key>some/prefix/x</Key></Deleted>");
    let replies = vec![
        result(&error("InternalError")),
        deleted,
        result(&error("AccessDenied")),
    ];
    let repository = scripted(replies, Duration::ZERO);
    repository.delete("x").await.unwrap();
    assert!(repository.delete("x").await.unwrap_err().is_denied());
}
