//! Derives a site's pairing from the descriptions of both sites. Both sites reach the same result.

use cluster_core::ClusterName;
use cluster_core::base::remote_primary::RemotePrimary;
use cluster_core::features::sites::state::{
    AddressList, Pairing, ReportVersion, Side, SiteTerm, Tracking,
};
use cluster_proto::v1::SiteDescription;

use crate::api::error::OpError;

/// The slot for the passive site, unless that already streams through one.
const DEFAULT_SLOT: &str = "paired_site";

/// The pairing of `own`, and the pair's term. `new_id` is used if neither site is paired.
pub(super) fn pairing(
    own: &SiteDescription,
    other: &SiteDescription,
    new_id: &str,
) -> Result<(Pairing, SiteTerm), OpError> {
    check_input(other, new_id)?;
    if let Some(text) = conflict(own, other).or_else(|| conflict(other, own)) {
        return Err(OpError::Refused(text));
    }
    let side = |is_first| if is_first { Side::First } else { Side::Second };
    let (is_first, slot) = match (&own.pairing, &other.pairing) {
        (Some(known), _) => (known.is_first, &own.slot),
        (None, Some(known)) => (!known.is_first, &other.slot),
        (None, None) if own.is_passive => (false, &own.slot),
        (None, None) => (true, &other.slot),
    };
    let slot = slot.as_deref().unwrap_or(DEFAULT_SLOT);
    let known = own.pairing.as_ref().or(other.pairing.as_ref());
    let id = known.map_or(new_id, |known| known.id.as_str());
    let term = SiteTerm {
        number: known.map_or(1, |known| known.term_number),
        id: known.map_or(id, |known| known.term_id.as_str()).to_owned(),
        active: side(known.is_none_or(|known| known.is_first_active)),
    };
    let name = other.cluster.parse::<ClusterName>();
    let mut pairing = Pairing {
        id: id.to_owned(),
        side: side(is_first),
        slot: slot.to_owned(),
        other_name: name.map_err(|error| OpError::invalid(format!("cluster: {error}")))?,
        other_key: other.public_key.clone(),
        other_peers: Vec::new(),
        other_postgres: RemotePrimary {
            hosts: Vec::new(),
            port: 0,
            slot: None,
        },
        other_networks: Vec::new(),
        other_cas: Vec::new(),
        tracking: Some(tracking(other)),
    };
    let mut problems = Vec::from_iter(pairing.set_cas(&other.cas).err());
    let given = [&other.peers, &other.postgres, &other.networks];
    for (list, addresses) in AddressList::ALL.into_iter().zip(given) {
        problems.extend(pairing.set_addresses(list, addresses).err());
    }
    if problems.is_empty() {
        Ok((pairing, term))
    } else {
        Err(OpError::Invalid(problems))
    }
}

fn tracking(other: &SiteDescription) -> Tracking {
    let mut tracking = Tracking {
        has_own_ssl: other.has_own_ssl,
        ..Tracking::default()
    };
    let Some(advertised) = &other.advertised else {
        return tracking;
    };
    tracking.version = Some(ReportVersion {
        generation: advertised.raft_generation,
        index: advertised.applied_index,
    });
    let lists = [
        (&other.peers, &advertised.peers),
        (&other.postgres, &advertised.postgres),
        (&other.networks, &advertised.networks),
    ];
    for (list, (given, advertised)) in AddressList::ALL.into_iter().zip(lists) {
        if given != advertised || other.overridden.contains(&list.to_string()) {
            tracking.overridden.insert(list, advertised.clone());
        }
    }
    tracking
}

fn check_input(other: &SiteDescription, new_id: &str) -> Result<(), OpError> {
    let mut problems = Vec::new();
    let known = other.pairing.iter();
    let mut ids = known.flat_map(|known| [known.id.as_str(), known.term_id.as_str()]);
    if new_id.is_empty() || new_id.len() > 64 || ids.any(|id| id.len() > 64) {
        problems.push("pairing_id: expected 1 to 64 bytes".to_owned());
    }
    if !hex::decode(&other.public_key).is_ok_and(|key| key.len() == 32) {
        problems.push("public_key: expected 64 hexadecimal digits".to_owned());
    }
    if i32::try_from(other.highest_timeline).is_err() {
        problems.push("highest_timeline: out of range".to_owned());
    }
    if problems.is_empty() {
        Ok(())
    } else {
        Err(OpError::Invalid(problems))
    }
}

/// Why `one` cannot be paired with `other`.
fn conflict(one: &SiteDescription, other: &SiteDescription) -> Option<String> {
    let (name, other_name) = (&one.cluster, &other.cluster);
    if one.cluster_id == other.cluster_id {
        return Some(format!("both sets of endpoints belong to {name}"));
    }
    if let Some(known) = &one.pairing {
        let is_same_pair = match &other.pairing {
            Some(theirs) => theirs.id == known.id && theirs.is_first != known.is_first,
            None => known.other_cluster == *other_name,
        };
        if !is_same_pair {
            return Some(format!(
                "{name} is in another pair, with {}; run `clusterctl site unpair` there first",
                known.other_cluster
            ));
        }
    }
    // An existing pair may update its keys while both sites are active, so that one is fenced.
    let is_new = one.pairing.is_none() || other.pairing.is_none();
    if is_new && one.is_passive == other.is_passive {
        return Some(format!(
            "exactly one of {name} and {other_name} must be a standby cluster (see the setting \
             standby_cluster)"
        ));
    }
    if (&one.replication_role, &one.rewind_role) != (&other.replication_role, &other.rewind_role) {
        return Some(format!(
            "{name} and {other_name} must have the same postgres.replication_user and \
             postgres.rewind_user"
        ));
    }
    match (one.system_identifier, other.system_identifier) {
        (None, _) if !one.is_passive => Some(format!("{name} has no database yet")),
        (Some(own), Some(theirs)) if own != theirs => Some(format!(
            "{name} and {other_name} have different databases (system identifiers {own} and \
             {theirs})"
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use cluster_proto::v1::site_description;

    use super::*;

    fn site(name: &str, is_passive: bool) -> SiteDescription {
        SiteDescription {
            cluster: name.to_owned(),
            cluster_id: name.to_owned(),
            system_identifier: Some(7),
            is_passive,
            public_key: "ab".repeat(32),
            peers: vec![format!("{name}1:8009")],
            postgres: vec![format!("{name}1:5432"), format!("{name}2:5432")],
            networks: vec!["10.0.0.0/8".to_owned()],
            ..SiteDescription::default()
        }
    }

    fn paired(name: &str, other: &str) -> SiteDescription {
        SiteDescription {
            slot: Some("kept".to_owned()),
            pairing: Some(site_description::Pairing {
                id: "old".to_owned(),
                is_first: false,
                other_cluster: other.to_owned(),
                term_number: 4,
                term_id: "handoff".to_owned(),
                is_first_active: false,
            }),
            ..site(name, false)
        }
    }

    #[test]
    fn both_sites_derive_the_same_pair() {
        let streaming = SiteDescription {
            slot: Some("site_b".to_owned()),
            ..site("b", true)
        };
        for (active, passive, expected) in [
            (site("a", false), site("b", true), ("new", "paired_site", 1)),
            (site("a", false), streaming, ("new", "site_b", 1)),
            // The passive site was rebuilt, or an earlier attempt failed half-way.
            (paired("a", "b"), site("b", true), ("old", "kept", 4)),
        ] {
            let (one, term) = pairing(&active, &passive, "new").expect("accepted");
            let (other, other_term) = pairing(&passive, &active, "new").expect("accepted");
            assert_eq!((one.id.as_str(), one.slot.as_str(), term.number), expected);
            assert_eq!((&one.id, &one.slot), (&other.id, &other.slot));
            assert_eq!(term, other_term);
            assert!(term.active == one.side && one.side != other.side);
            let source = format!("a1,a2:5432 slot={}", one.slot);
            assert_eq!(other.other_postgres.to_string(), source);
        }
    }

    #[test]
    fn replaced_lists_are_recorded_as_overridden() {
        let mut other = site("b", true);
        other.advertised = Some(site_description::Advertised {
            peers: other.peers.clone(),
            postgres: other.postgres.clone(),
            networks: vec!["b1".to_owned()],
            ..Default::default()
        });
        other.overridden = vec!["peers".to_owned()];
        other.networks = ["fd00::1", "10.2.0.7/16", "db1"].map(String::from).into();
        let (pairing, _) = pairing(&site("a", false), &other, "new").expect("accepted");
        let networks = ["fd00::1/128", "10.2.0.0/16", "db1"];
        assert_eq!(pairing.other_networks, networks);
        let overridden = pairing.tracking.expect("tracked").overridden.into_keys();
        assert!(overridden.eq([AddressList::Peers, AddressList::Networks]));
    }

    #[test]
    fn unsuitable_clusters_are_refused() {
        let with = |edit: fn(&mut SiteDescription)| {
            let mut other = site("b", true);
            edit(&mut other);
            other
        };
        for (other, expected) in [
            (site("a", true), "both sets of endpoints"),
            (site("b", false), "exactly one"),
            (
                with(|b| b.pairing = paired("b", "c").pairing),
                "another pair",
            ),
            (
                with(|b| b.system_identifier = Some(8)),
                "different databases",
            ),
            (with(|b| b.rewind_role = "x".to_owned()), "rewind_user"),
            (with(|b| b.postgres.push("b3:1".to_owned())), "one port"),
            (with(|b| b.peers.clear()), "peers"),
            (with(|b| b.public_key.clear()), "public_key"),
            (with(|b| b.networks[0] = "10.0.0.0/33".into()), "networks"),
            (with(|b| b.networks[0] = "all trust #".into()), "networks"),
            (with(|b| b.networks[0] = "db1:5432".into()), "networks"),
            (with(|b| b.cas.push("text".to_owned())), "cas"),
        ] {
            let error = pairing(&site("a", false), &other, "new").expect_err(expected);
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
