//! A pairing follows the addresses and CAs of the other site.

use cluster_core::base::durability::Mode;
use cluster_core::features::sites::leader::stale_pairing;
use cluster_core::features::sites::origin::SITE_CONTINUITY;
use cluster_core::features::sites::state::{AddressList, Location, Pairing};

use crate::sites::Site;

const CA: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";

type Edit = fn(&mut Location);

fn location(hosts: &[&str]) -> Location {
    let with = |suffix| hosts.iter().map(|host| format!("{host}{suffix}")).collect();
    Location {
        peers: with(":8009"),
        postgres: with(":5432"),
        networks: with(""),
        cas: Vec::new(),
        has_own_ssl: false,
    }
}

/// A passive site that an earlier release has paired with these addresses.
fn paired_with(stored: &Location) -> Site {
    let mut site = Site::passive(Mode::Sync).paired();
    let state = site.state();
    let pairing = state.site.pairing.as_mut().expect("paired");
    for list in AddressList::ALL {
        let stored = pairing.set_addresses(list, stored.list(list));
        stored.expect("valid addresses");
    }
    state.settings.standby_cluster = Some(pairing.other_postgres.clone());
    state.site.feature_version = Some(SITE_CONTINUITY);
    site
}

/// Returns the pairing after a report, and what is stale.
fn receive(site: &mut Site, index: u64, location: Location) -> (Pairing, String) {
    (site.other().version.index, site.other().location) = (index, Some(location));
    site.waits();
    let pairing = site.state().site.pairing.clone().expect("paired");
    (pairing, site.ask(stale_pairing).join("; "))
}

#[test]
fn a_pairing_follows_members_and_cas_but_no_older_report() {
    let mut site = paired_with(&location(&["10.0.0.1"]));
    receive(&mut site, 5, location(&["10.0.0.1"]));
    let mut moved = location(&["10.0.0.2", "db3"]);
    moved.cas.push(CA.to_owned());
    let (pairing, stale) = receive(&mut site, 9, moved);
    assert_eq!(pairing.other_peers, ["10.0.0.2:8009", "db3:8009"]);
    assert_eq!(pairing.other_networks, ["10.0.0.2/32", "db3"]);
    assert_eq!(
        (&pairing.other_cas[..], &*stale),
        (&[CA.to_owned()][..], "")
    );
    let source = site.state().settings.standby_cluster.clone();
    let source = source.expect("passive").to_string();
    assert_eq!(source, "10.0.0.2,db3:5432 slot=site");

    assert_eq!(receive(&mut site, 8, location(&["10.0.0.1"])).0, pairing);
    // A quorum recovery may continue from a lower index.
    site.other().version.generation = 1;
    let (recovered, _) = receive(&mut site, 7, location(&["db3"]));
    assert_eq!(recovered.other_peers, ["db3:8009"]);
}

#[test]
fn invalid_locations_are_reported_and_not_stored() {
    let good = location(&["10.0.0.1"]);
    let mut site = paired_with(&good);
    let (before, _) = receive(&mut site, 1, good.clone());
    let edits: [(&str, Edit); 6] = [
        ("peers", |it| it.peers.clear()),
        ("peers", |it| it.peers = vec!["db:1".to_owned(); 65]),
        ("one port", |it| it.postgres.push("db2:5433".to_owned())),
        ("networks", |it| it.networks.push("0.0.0.0/0".to_owned())),
        ("networks", |it| it.networks.push("all trust #".to_owned())),
        ("cas", |it| it.cas.push(format!("{CA}{CA}"))),
    ];
    for (expected, edit) in edits {
        let mut bad = good.clone();
        edit(&mut bad);
        let (pairing, stale) = receive(&mut site, 2, bad);
        assert!(pairing == before && stale.contains(expected), "{stale}");
    }
}

#[test]
fn addresses_that_may_be_overrides_are_kept_and_reported_when_stale() {
    let mut stored = location(&["nat"]);
    stored.networks = vec!["10.0.0.0/24".to_owned()];
    let mut site = paired_with(&stored);
    assert_eq!(receive(&mut site, 1, location(&["10.0.0.1"])).1, "");
    let (pairing, stale) = receive(&mut site, 2, location(&["10.0.0.1", "10.0.0.2"]));
    assert_eq!(pairing.other_peers, stored.peers);
    assert_eq!(pairing.other_networks, stored.networks);
    assert_eq!(
        stale,
        "peers: the pairing lacks 10.0.0.2:8009; postgres: the pairing lacks 10.0.0.2:5432"
    );

    // A member was added before the upgrade, or left out on purpose.
    let mut site = paired_with(&location(&["db1"]));
    let (pairing, stale) = receive(&mut site, 1, location(&["db1", "db2"]));
    assert_eq!(pairing.other_networks, ["db1"]);
    assert!(stale.contains("networks: the pairing lacks db2"), "{stale}");
}
