//! The fields of each request that its ticket covers, besides the sender and the recipient.
//!
//! They are listed by hand because a recipient drops unknown fields and so cannot encode a newer
//! request again. Changing a list breaks calls between versions.

use cluster_proto::v1;

/// A request between members.
pub trait Content {
    /// Passes each signed field to `add`.
    fn content(&self, add: &mut dyn FnMut(&[u8]));
}

/// A stream, whose messages are not known when it is opened.
impl Content for () {
    fn content(&self, _add: &mut dyn FnMut(&[u8])) {}
}

impl Content for v1::RaftRequest {
    fn content(&self, add: &mut dyn FnMut(&[u8])) {
        for mark in [self.mark, self.seen] {
            let mark = mark.unwrap_or_default();
            for number in [mark.boot, mark.nonce, mark.sequence] {
                add(&number.to_be_bytes());
            }
        }
        add(&self.payload);
    }
}

impl Content for v1::LocateRequest {
    fn content(&self, add: &mut dyn FnMut(&[u8])) {
        let seen = self.seen.unwrap_or_default();
        for number in [self.nonce, seen.boot, seen.nonce, seen.sequence] {
            add(&number.to_be_bytes());
        }
        add(&[u8::from(self.needs_clearance)]);
        for entry in &self.addresses {
            add(&entry.node.to_be_bytes());
            add(entry.address.as_bytes());
        }
    }
}

impl Content for v1::ProbeRequest {
    fn content(&self, _add: &mut dyn FnMut(&[u8])) {}
}

impl Content for v1::AdoptRequest {
    fn content(&self, add: &mut dyn FnMut(&[u8])) {
        for number in [self.nonce, self.generation, self.node_id] {
            add(&number.to_be_bytes());
        }
        add(self.cluster_id.as_bytes());
        add(self.list_hash.as_bytes());
    }
}

impl Content for v1::JoinRequest {
    fn content(&self, add: &mut dyn FnMut(&[u8])) {
        add(self.address.as_bytes());
        add(&self.nonce.to_be_bytes());
        add(self.kind.as_bytes());
    }
}

impl Content for v1::ReportRequest {
    fn content(&self, add: &mut dyn FnMut(&[u8])) {
        if let Some(report) = &self.report {
            add(&report.version.to_be_bytes());
            add(&report.body);
        }
    }
}

impl Content for v1::ProposeRequest {
    fn content(&self, add: &mut dyn FnMut(&[u8])) {
        add(&self.version.to_be_bytes());
        add(&self.command);
    }
}

impl Content for v1::RenewRequest {
    fn content(&self, add: &mut dyn FnMut(&[u8])) {
        add(&self.epoch.to_be_bytes());
        add(&self.incarnation.to_be_bytes());
        add(self.attempt.as_bytes());
    }
}

impl Content for v1::TryParametersRequest {
    fn content(&self, add: &mut dyn FnMut(&[u8])) {
        add(&self.version.to_be_bytes());
        add(&self.settings);
    }
}

impl Content for v1::CompareFilesRequest {
    fn content(&self, add: &mut dyn FnMut(&[u8])) {
        add(&self.request);
    }
}

impl Content for v1::PeerPollRequest {
    fn content(&self, add: &mut dyn FnMut(&[u8])) {
        if let Some(poll) = &self.poll {
            add(poll.pooler.as_bytes());
            add(&poll.round.to_be_bytes());
            add(&[u8::from(poll.is_awaited)]);
            add(&Vec::from_iter(
                poll.backends.iter().flat_map(|pid| pid.to_be_bytes()),
            ));
        }
    }
}

impl Content for v1::ReadWalRequest {
    fn content(&self, add: &mut dyn FnMut(&[u8])) {
        add(&self.timeline.to_be_bytes());
        add(&self.from.to_be_bytes());
        add(&self.until.to_be_bytes());
    }
}

impl Content for v1::ReadUpgradePackageRequest {
    fn content(&self, add: &mut dyn FnMut(&[u8])) {
        add(&self.offset.to_be_bytes());
    }
}

impl Content for v1::InspectSurvivorRequest {
    fn content(&self, add: &mut dyn FnMut(&[u8])) {
        for name in &self.lost {
            add(name.as_bytes());
        }
    }
}

impl Content for v1::InstallPlanRequest {
    fn content(&self, add: &mut dyn FnMut(&[u8])) {
        add(&self.plan);
    }
}

impl Content for v1::CheckGenerationRequest {
    fn content(&self, add: &mut dyn FnMut(&[u8])) {
        add(&self.generation.to_be_bytes());
        add(&self.node_id.to_be_bytes());
    }
}
