//! Converts cluster-wide settings that have no configuration file key into commands to run after
//! the cluster has formed.

use cluster_core::model::replication::slots;
use cluster_core::model::replication::slots::PermanentSlot;
use cluster_core::model::settings::access::AccessChange;
use cluster_core::model::units;

use crate::commands::import_patroni::source::Source;

use super::Translated;
use super::postgres::quoted;

/// Step between the numbers given to consecutive `hba` and `ident` lines.
const LINE_NUMBER_STEP: usize = 10;

impl Translated {
    fn set(&mut self, assignment: &str) {
        self.commands
            .push(format!("clusterctl settings set {}", quoted(assignment)));
    }

    /// Converts user name maps and role-specific `pg_hba.conf` lines.
    pub(super) fn access(&mut self, local: &mut Source, shared: &mut Source) {
        for (patroni_key, clusterd_key) in [
            ("pg_ident", "ident"),
            ("pg_ident_primary", "primary.ident"),
            ("pg_ident_replica", "standby.ident"),
            ("pg_hba_primary", "primary.hba"),
            ("pg_hba_replica", "standby.hba"),
        ] {
            let (mut lines, all) = (local.list(patroni_key), shared.list(patroni_key));
            if lines.is_empty() {
                lines = all;
            }
            let path = local.path_of(patroni_key);
            if clusterd_key.contains('.') && !lines.is_empty() {
                let text = "these lines are placed before the lines common to all members instead of \
                 replacing them";
                self.skip_with_advice(&path, text);
            }
            for (number, line) in lines.iter().enumerate() {
                let key = format!("{clusterd_key}.{}", (number + 1) * LINE_NUMBER_STEP);
                match AccessChange::read(&key, line) {
                    Some(Err(error)) => self.skip_with_advice(&path, format!("`{line}`: {error}")),
                    Some(Ok(_)) | None => self.set(&format!("{key}={line}")),
                }
            }
        }
    }

    /// Converts permanent slots and the retention time of an absent member's slots.
    pub(super) fn slots(&mut self, dynamic: &mut Source) {
        for key in ["slots", "permanent_slots", "permanent_replication_slots"] {
            let mut slots = dynamic.map(key);
            for (name, mut slot) in slots.maps() {
                slot.discard("cluster_type");
                let kind = slot.text("type").unwrap_or_else(|| "physical".to_owned());
                let parts = [Some(kind), slot.text("database"), slot.text("plugin")];
                let parts: Vec<String> = parts.into_iter().flatten().collect();
                self.slot(&slots.path_of(&name), &name, &parts.join(" "));
            }
            // A scalar entry such as `name: 0` is a physical slot.
            for (name, _) in slots.texts() {
                self.slot(&slots.path_of(&name), &name, "physical");
            }
        }
        if let Some(ttl) = dynamic.text("member_slots_ttl") {
            let ttl = match ttl.parse::<u64>() {
                // In Patroni, 0 drops the slot immediately. Allow a minute so that a rebooting host
                // keeps it.
                Ok(0) => "1min".to_owned(),
                Ok(seconds) => format!("{seconds}s"),
                Err(_) => ttl,
            };
            match units::duration(&ttl) {
                Ok(_) => self.set(&format!("member_slots_ttl={ttl}")),
                Err(error) => self.skip_with_advice("member_slots_ttl", error.to_string()),
            }
        }
    }

    fn slot(&mut self, path: &str, name: &str, text: &str) {
        let parsed = match slots::name_problem(name) {
            Some(error) => Err(error),
            None => text
                .parse::<PermanentSlot>()
                .map_err(|error| error.to_string()),
        };
        match parsed {
            Ok(slot) => {
                if slot != PermanentSlot::Physical {
                    let text = "before PostgreSQL 17, a standby gets a logical slot only at its next \
                     start; run `clusterctl restart --pending`";
                    self.skip_with_advice(path, text);
                }
                self.set(&format!("slots.{name}={slot}"));
            }
            Err(error) => self.skip_with_advice(path, error),
        }
    }
}
