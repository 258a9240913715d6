//! A report is accepted only from the paired site, unchanged, and for the request that asked for it.

use cluster_core::features::sites::state::{Pairing, Side, SiteReport};
use cluster_proto::v1;

use super::signing::{new_key, open_reply};
use super::{PollError, SiteKey};
use crate::sys::secret::ClusterSecret;

/// The key and the pairing of each of two sites with these cluster secrets.
pub(crate) fn pair(first: &[u8], second: &[u8]) -> [(SiteKey, Pairing); 2] {
    let key = |secret: &[u8]| SiteKey::new(&ClusterSecret::new(secret));
    let pairing = |side, other: &[u8]| Pairing {
        id: "the-pair".to_owned(),
        side,
        slot: "paired_site".to_owned(),
        other_name: "other".parse().expect("a valid name"),
        other_key: key(other).public(),
        other_peers: vec!["db1.example:8009".to_owned()],
        other_postgres: "db1.example:5432".parse().expect("a valid address"),
        other_networks: Vec::new(),
        other_cas: Vec::new(),
        tracking: None,
    };
    [
        (key(first), pairing(Side::First, second)),
        (key(second), pairing(Side::Second, first)),
    ]
}

fn report() -> SiteReport {
    SiteReport {
        refused_offers: 7,
        ..SiteReport::default()
    }
}

fn reply(
    (key, pairing): &(SiteKey, Pairing),
    request: &v1::SiteReportRequest,
) -> Result<v1::SiteReportReply, PollError> {
    let json = || serde_json::to_vec(&report()).expect("serializes");
    key.reply(pairing, request, json, true)
}

#[test]
fn a_tampered_or_replayed_reply_is_rejected() {
    let [(key, pairing), second] = pair(b"one", b"two");
    let request = key.request(&pairing);
    let genuine = reply(&second, &request).expect("answered");
    assert_eq!(open_reply(&pairing, &request.nonce, &genuine), Ok(report()));

    let tampered = [
        v1::SiteReportReply {
            report: b"{}".to_vec(),
            ..genuine.clone()
        },
        v1::SiteReportReply {
            is_raft_leader: false,
            ..genuine.clone()
        },
        v1::SiteReportReply {
            signature: Vec::new(),
            ..genuine.clone()
        },
    ];
    for reply in &tampered {
        let opened = open_reply(&pairing, &request.nonce, reply);
        assert_eq!(opened, Err(PollError::KeyMismatch));
    }
    let replayed = open_reply(&pairing, &key.request(&pairing).nonce, &genuine);
    assert_eq!(replayed, Err(PollError::KeyMismatch));
    let next_pairing = Pairing {
        id: "the-next-pair".to_owned(),
        ..pairing
    };
    let opened = open_reply(&next_pairing, &request.nonce, &genuine);
    assert_eq!(opened, Err(PollError::KeyMismatch));
    let answered = reply(&second, &key.request(&next_pairing));
    assert_eq!(answered, Err(PollError::NotPaired));
}

#[test]
fn a_reflected_message_is_rejected_even_if_the_sites_share_a_secret() {
    let [first, second] = pair(b"same", b"same");
    let request = first.0.request(&first.1);
    assert_eq!(reply(&first, &request), Err(PollError::KeyMismatch));
    let genuine = reply(&second, &request).expect("answered");
    let reflected = open_reply(&second.1, &request.nonce, &genuine);
    assert_eq!(reflected, Err(PollError::KeyMismatch));
}

#[test]
fn a_changed_secret_is_detected_in_both_directions() {
    let [first, second] = pair(b"one", b"two");
    let changed = (SiteKey::new(&ClusterSecret::new(b"three")), second.1);
    let request = changed.0.request(&changed.1);
    assert_eq!(reply(&first, &request), Err(PollError::KeyMismatch));

    let request = first.0.request(&first.1);
    let answer = reply(&changed, &request).expect("the first site's key is unchanged");
    let opened = open_reply(&first.1, &request.nonce, &answer);
    assert_eq!(opened, Err(PollError::KeyMismatch));
}

#[test]
fn a_rotated_secret_keeps_the_link_and_announces_its_key() {
    let [first, second] = pair(b"one", b"two");
    let rotating = |current: &str, alternate: &str| {
        let secret = ClusterSecret::new(current.as_bytes());
        let secret = secret.with_alternate(Some(alternate.as_bytes()));
        (SiteKey::new(&secret), second.1.clone())
    };
    let (added, swapped) = (rotating("two", "three"), rotating("three", "two"));
    for (site, announced) in [(&added, None), (&swapped, Some(swapped.0.public()))] {
        reply(&first, &site.0.request(&site.1)).expect("answered");
        let request = first.0.request(&first.1);
        let mut answer = reply(site, &request).expect("answered");
        assert_eq!(open_reply(&first.1, &request.nonce, &answer), Ok(report()));
        assert_eq!(new_key(&first.1, &request.nonce, &answer), announced);
        answer.public_key = first.0.public();
        assert_eq!(new_key(&first.1, &request.nonce, &answer), None);
    }
}
