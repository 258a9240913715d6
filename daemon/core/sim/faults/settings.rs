//! Changes to the durability settings during faults: mode, `k`, `k_min`, zones and tags.

use cluster_core::base::durability::Mode;
use cluster_core::{Command, Settings, SettingsChange};

use crate::world::World;

/// One settings change. Members are identified by node index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Setting {
    Mode(Mode),
    K(u32),
    KMin(u32),
    Zone(usize, Option<String>),
    NoSync(usize, bool),
    SyncPriority(usize, u32),
    /// Revert to the initial settings.
    Back,
}

impl Setting {
    fn as_str(&self) -> &'static str {
        match self {
            Setting::Mode(Mode::Async) => "mode async",
            Setting::Mode(Mode::Sync | Mode::Strict) => "mode",
            Setting::K(_) => "k",
            Setting::KMin(_) => "k_min",
            Setting::Zone(..) => "zones",
            Setting::NoSync(..) => "nosync",
            Setting::SyncPriority(..) => "sync_priority",
            Setting::Back => "back",
        }
    }
}

impl World {
    /// Submits the change as an operator.
    pub fn change_setting(&mut self, setting: &Setting) -> bool {
        let mut change = SettingsChange::default();
        let name = |node: &usize| self.names[*node].clone();
        match setting {
            Setting::Mode(mode) => change.mode = Some(*mode),
            Setting::K(k) => change.k = Some(*k),
            Setting::KMin(k_min) => change.k_min = Some(*k_min),
            Setting::Zone(node, zone) => {
                change.zones.insert(name(node), zone.clone());
            }
            Setting::NoSync(node, nosync) => {
                change.nosync.insert(name(node), Some(*nosync));
            }
            Setting::SyncPriority(node, priority) => {
                change.sync_priority.insert(name(node), Some(*priority));
            }
            Setting::Back => change = self.reverting_change(),
        }
        self.coverage.count("change", setting.as_str());
        self.change_settings(change)
    }

    pub fn change_settings(&mut self, change: SettingsChange) -> bool {
        self.operator(Command::ChangeSettings {
            change: Box::new(change),
            expected: None,
            by: "operator".to_owned(),
        })
    }

    /// Returns the change that reverts everything except the preset to the initial settings.
    fn reverting_change(&self) -> SettingsChange {
        let settings = &self.log.newest().settings;
        let initial = &self.initial_settings;
        let zones = self.names.iter().map(|name| {
            let zone = initial.zones.get(name).cloned();
            (name.clone(), zone)
        });
        let own = |settings: &Settings| settings.members.keys().cloned().collect::<Vec<_>>();
        SettingsChange {
            mode: Some(initial.mode),
            k: Some(initial.k),
            k_min: Some(initial.k_min),
            preset: None,
            zones: zones.collect(),
            nosync: own(settings)
                .into_iter()
                .map(|member| (member, None))
                .collect(),
            sync_priority: own(settings)
                .into_iter()
                .map(|member| (member, None))
                .collect(),
            ..SettingsChange::default()
        }
    }

    /// Reverts to the initial settings after the faults. Called until the change is committed.
    pub fn revert_settings(&mut self) {
        let settings = &self.log.newest().settings;
        let is_initial = settings.durability() == self.initial_settings.durability();
        if !is_initial || settings.members != self.initial_settings.members {
            let back = self.reverting_change();
            self.change_settings(back);
        }
    }
}
