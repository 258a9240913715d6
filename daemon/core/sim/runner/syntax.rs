//! Formats and parses transcripts: the `cluster` line and the faults.
//!
//! The format is lossless, so a recorded schedule replays exactly.

use std::fmt::Write;

use cluster_core::base::durability::Mode;
use cluster_core::base::lease::Preset;
use cluster_core::{MemberName, RequestKind, Tags};

use crate::faults::mutant::Mutant;
use crate::faults::settings::Setting;
use crate::faults::{BackgroundConditions, Fault, FaultKind};
use crate::runner::kinds::Kind;
use crate::world::Setup;
use crate::world::clocks::{ClockFault, ClockTarget};
use crate::world::network::{Micros, SECOND};

/// The first line of a transcript: `cluster a b c …`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    pub setup: Setup,
    /// The world's seed. `None` selects the default seed.
    pub seed: Option<u64>,
    /// There are no client writes or probe failures. A line without a seed implies this.
    pub is_quiet: bool,
    pub mutant: Mutant,
}

/// Formats a duration such as `3.25s`.
pub fn seconds(time: Micros) -> String {
    let text = format!("{}.{:06}", time / SECOND, time % SECOND);
    format!("{}s", text.trim_end_matches('0').trim_end_matches('.'))
}

/// Parses a duration such as `3.25s`.
pub fn time(text: &str) -> Option<Micros> {
    let (whole, part) = text
        .strip_suffix('s')?
        .split_once('.')
        .unwrap_or((text.strip_suffix('s')?, ""));
    let part: Micros = format!("{part:0<6}").get(..6)?.parse().ok()?;
    Some(whole.parse::<Micros>().ok()? * SECOND + part)
}

/// Members are named `a`, `b`, … by node index. The witness is `w`.
fn name_of(index: usize) -> char {
    char::from(b'a' + index as u8)
}

fn tag_words(tags: &Tags) -> String {
    let mut words = Vec::new();
    if tags.nofailover {
        words.push("nofailover".to_owned());
    }
    if tags.nosync {
        words.push("nosync".to_owned());
    }
    if let Some(priority) = tags.failover_priority {
        words.push(format!("failover_priority={priority}"));
    }
    if let Some(priority) = tags.sync_priority {
        words.push(format!("sync_priority={priority}"));
    }
    if words.is_empty() {
        String::new()
    } else {
        format!("({})", words.join(","))
    }
}

fn read_tags(text: &str) -> Option<Tags> {
    let mut tags = Tags::default();
    for word in text.split(',').filter(|word| !word.is_empty()) {
        match word.split_once('=') {
            None if word == "nofailover" => tags.nofailover = true,
            None if word == "nosync" => tags.nosync = true,
            Some(("failover_priority", value)) => {
                tags.failover_priority = Some(value.parse().ok()?)
            }
            Some(("sync_priority", value)) => tags.sync_priority = Some(value.parse().ok()?),
            _ => return None,
        }
    }
    Some(tags)
}

impl Header {
    /// Formats the line, without the leading `cluster`.
    pub fn text(&self) -> String {
        let setup = &self.setup;
        let mut text = String::new();
        for index in 0..setup.databases {
            let tags = setup.tags.get(index).map(tag_words).unwrap_or_default();
            let _ = write!(text, "{}{tags} ", name_of(index));
        }
        if setup.witnesses > 0 {
            text.push_str("witness ");
        }
        let _ = write!(text, "preset={}", setup.preset.as_str());
        if setup.kind != Kind::ASYNC {
            let _ = write!(text, " mode={} k={}", setup.kind.as_str(), setup.k);
            let _ = write!(text, " k_min={}", setup.k_min);
        }
        if !setup.zones.is_empty() {
            let zones: String = setup.zones.values().map(u8::to_string).collect();
            let _ = write!(text, " zones={zones}");
        }
        if setup.with_data > 0 {
            let _ = write!(text, " brings={}", setup.with_data);
        }
        if setup.changes {
            text.push_str(" changes");
        }
        if setup.has_backups {
            text.push_str(" backups");
        }
        if setup.on_openraft {
            text.push_str(" openraft");
        }
        if self.is_quiet {
            text.push_str(" quiet");
        }
        if let Some(seed) = self.seed {
            let _ = write!(text, " seed={seed}");
        }
        if self.mutant != Mutant::None {
            let _ = write!(text, " mutant={:?}", self.mutant);
        }
        text
    }

    /// Parses the words that follow `cluster`.
    pub fn read(words: &[&str]) -> Option<Header> {
        let mut setup = Setup {
            databases: 0,
            preset: Preset::Lan,
            ..Setup::default()
        };
        let (mut seed, mut mutant) = (None, Mutant::None);
        let mut is_quiet = false;
        for word in words {
            match word.split_once('=').filter(|_| !word.contains('(')) {
                None if *word == "witness" => setup.witnesses = 1,
                None if *word == "changes" => setup.changes = true,
                None if *word == "backups" => setup.has_backups = true,
                None if *word == "openraft" => setup.on_openraft = true,
                None if *word == "quiet" => is_quiet = true,
                None => {
                    let tags = word.split_once('(').map_or("", |(_, tags)| tags);
                    setup.databases += 1;
                    setup.tags.push(read_tags(tags.trim_end_matches(')'))?);
                }
                Some(("preset", value)) => setup.preset = value.parse().ok()?,
                Some(("mode", value)) => setup.kind = *Kind::read(value).first()?,
                // `k_min` defaults to `k`.
                Some(("k", value)) => {
                    (setup.k, setup.k_min) = (value.parse().ok()?, value.parse().ok()?)
                }
                Some(("k_min", value)) => setup.k_min = value.parse().ok()?,
                Some(("zones", value)) => {
                    let zones = value.bytes().map(|zone| zone - b'0');
                    setup.zones = zones.enumerate().collect();
                }
                Some(("brings", value)) => setup.with_data = value.parse().ok()?,
                Some(("seed", value)) => seed = Some(value.parse().ok()?),
                Some(("mutant", value)) => mutant = Mutant::read(value)?,
                Some(_) => return None,
            }
        }
        Some(Header {
            setup,
            seed,
            is_quiet: is_quiet || seed.is_none(),
            mutant,
        })
    }
}

/// Formats the conditions, such as `apply-lag=100 damage=20 writes=150`.
pub fn plan_text(plan: &BackgroundConditions) -> String {
    let BackgroundConditions {
        apply_lag,
        damage,
        writes,
        has_reliable_probes: _,
    } = plan;
    format!("apply-lag={apply_lag} damage={damage} writes={writes}")
}

/// Parses conditions into `plan`.
pub fn read_plan(plan: &mut BackgroundConditions, words: &[&str]) -> Option<()> {
    for word in words {
        let (name, number) = word.split_once('=')?;
        let number = number.parse().ok()?;
        match name {
            "apply-lag" => plan.apply_lag = number,
            "damage" => plan.damage = number,
            "writes" => plan.writes = number,
            _ => return None,
        }
    }
    Some(())
}

/// Formats a fault: kind, target and duration.
pub fn fault_text(fault: &Fault, names: &[MemberName]) -> String {
    let lasts = fault.lasts.map(|lasts| format!(" for {}", seconds(lasts)));
    format!(
        "{}{}",
        fault_kind_text(&fault.kind, names),
        lasts.unwrap_or_default()
    )
}

fn fault_kind_text(what: &FaultKind, names: &[MemberName]) -> String {
    match what {
        FaultKind::HostLost(node) => format!("host-lost {}", names[*node]),
        FaultKind::HostFrozen(node) => format!("host-frozen {}", names[*node]),
        FaultKind::DaemonKilled(node) => format!("daemon-killed {}", names[*node]),
        FaultKind::DaemonFrozen(node) => format!("daemon-frozen {}", names[*node]),
        FaultKind::DiesAfterSteps(node, steps) => {
            format!("dies-after-steps {} {steps}", names[*node])
        }
        FaultKind::PostgresKilled(node) => format!("postgres-killed {}", names[*node]),
        FaultKind::PostgresWedged(node) => format!("postgres-wedged {}", names[*node]),
        FaultKind::StorageStuck(node) => format!("storage-stuck {}", names[*node]),
        FaultKind::ForeignStart(node) => format!("foreign-start {}", names[*node]),
        FaultKind::Wiped(node) => format!("wiped {}", names[*node]),
        FaultKind::CutOff(node) => format!("cut {}", names[*node]),
        FaultKind::InboundCut(node) => format!("deaf {}", names[*node]),
        FaultKind::OutboundCut(node) => format!("mute {}", names[*node]),
        FaultKind::LinkCut(node, other) => format!("link-cut {} {}", names[*node], names[*other]),
        FaultKind::OneWayCut(node, other) => format!("way-cut {} {}", names[*node], names[*other]),
        FaultKind::Split(groups) => {
            let groups: String = groups.iter().map(u8::to_string).collect();
            format!("split {groups}")
        }
        FaultKind::SlowNetwork(slowest, loss) => format!("slow {} {loss}", seconds(*slowest)),
        FaultKind::Clock(node, what, target) => {
            let target = match target {
                ClockTarget::Both => "both",
                ClockTarget::Daemon => "daemon",
                ClockTarget::Guard => "guard",
            };
            let what = match what {
                ClockFault::Jump(by) if *by < 0 => format!("back {}", seconds(by.unsigned_abs())),
                ClockFault::Jump(by) => format!("ahead {}", seconds(by.unsigned_abs())),
                ClockFault::Rate(rate) => format!("rate {}", seconds(*rate)),
            };
            format!("clock {} {target} {what}", names[*node])
        }
        FaultKind::Asked(kind) => request_text(kind),
        FaultKind::RequestCancelled => "call-off".to_owned(),
        FaultKind::Paused => "pause".to_owned(),
        FaultKind::Replaced(node) => format!("replace {}", names[*node]),
        FaultKind::Removed(node) => format!("remove {}", names[*node]),
        FaultKind::PresetSet(preset) => format!("set preset {}", preset.as_str()),
        FaultKind::Changed(setting) => setting_text(setting, names),
        FaultKind::Maintained(node) => format!("maintenance {}", names[*node]),
        FaultKind::SwitchoverAt(delay, None) => format!("scheduled-switchover {}", seconds(*delay)),
        FaultKind::SwitchoverAt(delay, Some(to)) => {
            format!("scheduled-switchover {} {to}", seconds(*delay))
        }
        FaultKind::RestartAt(delay, node, is_primary) => {
            let role = if *is_primary { "primary" } else { "replica" };
            format!(
                "scheduled-restart {} {} {role}",
                seconds(*delay),
                names[*node]
            )
        }
        FaultKind::Unscheduled => "unschedule".to_owned(),
        FaultKind::SnapshotAsked(node) => format!("snapshot {}", names[*node]),
        FaultKind::ParameterSet(value) => format!("set parameter {value}"),
        FaultKind::WaitCancelled(node) => format!("wait-cancelled {}", names[*node]),
        FaultKind::RestoreAsked(node) => format!("restore {}", names[*node]),
        FaultKind::RestoreUndone => "restore-undone".to_owned(),
        FaultKind::RestoreConfirmed => "restore-confirmed".to_owned(),
    }
}

fn request_text(kind: &RequestKind) -> String {
    match kind {
        RequestKind::Switchover { to: None } => "switchover".to_owned(),
        RequestKind::Switchover { to: Some(to) } => format!("switchover {to}"),
        RequestKind::Failover { to } => format!("failover {to}"),
        RequestKind::Restart { member } => format!("restart {member}"),
        RequestKind::RestartPending => "restart-pending".to_owned(),
        RequestKind::Reload { member } => format!("reload {member}"),
        RequestKind::Reinit { member, .. } => format!("reinit {member}"),
    }
}

fn setting_text(setting: &Setting, names: &[MemberName]) -> String {
    match setting {
        Setting::Mode(mode) => format!("set mode {}", mode.as_str()),
        Setting::K(k) => format!("set k {k}"),
        Setting::KMin(k_min) => format!("set k_min {k_min}"),
        Setting::Zone(node, zone) => {
            let zone = zone.as_deref().unwrap_or("none");
            format!("set zone {} {zone}", names[*node])
        }
        Setting::NoSync(node, nosync) => format!("set nosync {} {nosync}", names[*node]),
        Setting::SyncPriority(node, priority) => {
            format!("set sync_priority {} {priority}", names[*node])
        }
        Setting::Back => "set back".to_owned(),
    }
}

/// Parses a line. Returns `None` if it is not a fault.
pub fn read_fault(words: &[&str], names: &[MemberName]) -> Option<Fault> {
    let (words, lasts) = match words {
        [head @ .., "for", length] => (head, Some(time(length)?)),
        _ => (words, None),
    };
    let kind = read_fault_kind(words, names)?;
    Some(Fault { kind, lasts })
}

fn read_fault_kind(words: &[&str], names: &[MemberName]) -> Option<FaultKind> {
    let node_index = |name: &str| names.iter().position(|known| known.as_str() == name);
    Some(match words {
        ["host-lost", node] => FaultKind::HostLost(node_index(node)?),
        ["host-frozen", node] => FaultKind::HostFrozen(node_index(node)?),
        ["daemon-killed", node] => FaultKind::DaemonKilled(node_index(node)?),
        ["daemon-frozen", node] => FaultKind::DaemonFrozen(node_index(node)?),
        ["dies-after-steps", node, steps] => {
            FaultKind::DiesAfterSteps(node_index(node)?, steps.parse().ok()?)
        }
        ["postgres-killed", node] => FaultKind::PostgresKilled(node_index(node)?),
        ["postgres-wedged", node] => FaultKind::PostgresWedged(node_index(node)?),
        ["storage-stuck", node] => FaultKind::StorageStuck(node_index(node)?),
        ["foreign-start", node] => FaultKind::ForeignStart(node_index(node)?),
        ["wiped", node] => FaultKind::Wiped(node_index(node)?),
        ["cut", node] => FaultKind::CutOff(node_index(node)?),
        ["deaf", node] => FaultKind::InboundCut(node_index(node)?),
        ["mute", node] => FaultKind::OutboundCut(node_index(node)?),
        ["link-cut", node, other] => FaultKind::LinkCut(node_index(node)?, node_index(other)?),
        ["way-cut", node, other] => FaultKind::OneWayCut(node_index(node)?, node_index(other)?),
        ["split", groups] => FaultKind::Split(groups.bytes().map(|group| group - b'0').collect()),
        ["slow", slowest, loss] => FaultKind::SlowNetwork(time(slowest)?, loss.parse().ok()?),
        ["clock", node, target, what, by] => {
            let target = match *target {
                "both" => ClockTarget::Both,
                "daemon" => ClockTarget::Daemon,
                "guard" => ClockTarget::Guard,
                _ => return None,
            };
            let by = time(by)?;
            let what = match *what {
                "back" => ClockFault::Jump(-(by as i64)),
                "ahead" => ClockFault::Jump(by as i64),
                "rate" => ClockFault::Rate(by),
                _ => return None,
            };
            FaultKind::Clock(node_index(node)?, what, target)
        }
        ["call-off"] => FaultKind::RequestCancelled,
        ["pause"] => FaultKind::Paused,
        ["replace", node] => FaultKind::Replaced(node_index(node)?),
        ["remove", node] => FaultKind::Removed(node_index(node)?),
        ["maintenance", node] => FaultKind::Maintained(node_index(node)?),
        ["scheduled-switchover", delay] => FaultKind::SwitchoverAt(time(delay)?, None),
        ["scheduled-switchover", delay, to] => {
            FaultKind::SwitchoverAt(time(delay)?, Some(to.parse().ok()?))
        }
        ["scheduled-restart", delay, node, role] => {
            FaultKind::RestartAt(time(delay)?, node_index(node)?, *role == "primary")
        }
        ["unschedule"] => FaultKind::Unscheduled,
        ["snapshot", node] => FaultKind::SnapshotAsked(node_index(node)?),
        ["wait-cancelled", node] => FaultKind::WaitCancelled(node_index(node)?),
        ["restore", node] => FaultKind::RestoreAsked(node_index(node)?),
        ["restore-undone"] => FaultKind::RestoreUndone,
        ["restore-confirmed"] => FaultKind::RestoreConfirmed,
        ["set", "parameter", value] => FaultKind::ParameterSet((*value).to_owned()),
        ["set", "preset", preset] => FaultKind::PresetSet(preset.parse().ok()?),
        ["set", setting @ ..] => FaultKind::Changed(read_setting(setting, &node_index)?),
        _ => FaultKind::Asked(read_request(words)?),
    })
}

fn read_request(words: &[&str]) -> Option<RequestKind> {
    Some(match words {
        ["switchover"] => RequestKind::Switchover { to: None },
        ["switchover", to] => RequestKind::Switchover {
            to: Some(to.parse().ok()?),
        },
        ["failover", to] => RequestKind::Failover {
            to: to.parse().ok()?,
        },
        ["restart", member] => RequestKind::Restart {
            member: member.parse().ok()?,
        },
        ["restart-pending"] => RequestKind::RestartPending,
        ["reload", member] => RequestKind::Reload {
            member: member.parse().ok()?,
        },
        ["reinit", member] => RequestKind::Reinit {
            member: member.parse().ok()?,
            from_backup: false,
            from_primary: false,
            force: false,
        },
        _ => return None,
    })
}

fn read_setting(words: &[&str], node_index: &dyn Fn(&str) -> Option<usize>) -> Option<Setting> {
    Some(match words {
        ["mode", "async"] => Setting::Mode(Mode::Async),
        ["mode", "sync"] => Setting::Mode(Mode::Sync),
        ["mode", "strict"] => Setting::Mode(Mode::Strict),
        ["k", k] => Setting::K(k.parse().ok()?),
        ["k_min", k_min] => Setting::KMin(k_min.parse().ok()?),
        ["zone", node, zone] => Setting::Zone(
            node_index(node)?,
            (*zone != "none").then(|| (*zone).to_owned()),
        ),
        ["nosync", node, nosync] => Setting::NoSync(node_index(node)?, nosync.parse().ok()?),
        ["sync_priority", node, priority] => {
            Setting::SyncPriority(node_index(node)?, priority.parse().ok()?)
        }
        ["back"] => Setting::Back,
        _ => return None,
    })
}
