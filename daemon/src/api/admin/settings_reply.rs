//! The reply to `GetSettings`.

use std::sync::Arc;

use cluster_core::features::settings::origin::{Origin, origins};
use cluster_core::features::settings::secrets::MASK;
use cluster_proto::v1;

use crate::api::grpc::ApiState;
use crate::features::settings;
use crate::features::status::topology;
use crate::peer::wire;

impl ApiState {
    /// Only an admin sees possible secrets, the values in config files and the rules of this host.
    pub(super) async fn settings_reply(&self, is_admin: bool) -> v1::SettingsReply {
        let host_rules = if is_admin {
            self.validator.host_rules().await
        } else {
            Vec::new()
        };
        let local_status = self.cluster.local_status();
        let state = &if is_admin {
            Arc::clone(&local_status.state)
        } else {
            Arc::new(settings::ops::without_secrets(&local_status.state))
        };
        let priorities = state.databases().map(|(name, _)| v1::SyncPriority {
            member: name.to_string(),
            priority: state.sync_priority(name),
            is_set: state.settings.members.contains_key(name),
        });
        let revisions = state.settings_log.iter().map(wire::settings_revision);
        let members = topology::members(&local_status, self.lease.now());
        let files = members.iter().map(|facts| {
            let report = facts.report.filter(|_| facts.is_fresh);
            let file = report.and_then(|it| it.health.settings.effect.as_ref()?.file.as_ref());
            (facts.name, facts.member.kind, file)
        });
        let sources = origins(&state.settings, &files.collect::<Vec<_>>());
        let source = |origin: Origin| v1::SettingSource {
            key: origin.key,
            source: origin.provenance.as_str().to_owned(),
            members: origin.members.iter().map(ToString::to_string).collect(),
            value: origin
                .value
                .map(|it| if is_admin { it } else { MASK.to_owned() }),
        };
        v1::SettingsReply {
            sources: sources.into_iter().map(source).collect(),
            settings: Some(wire::encode_settings(&state.settings)),
            priorities: priorities.collect(),
            revision: state.settings_revision(),
            rows: wire::settings_rows(&state.settings),
            host_rules,
            revisions: crate::features::settings::revisions::fitting(revisions),
        }
    }
}
