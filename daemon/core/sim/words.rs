//! Formats and parses transcripts: the `cluster` line and the faults.
//!
//! The format is lossless, so a recorded schedule replays exactly.

use std::fmt::Write;

use cluster_core::model::lease::Preset;
use cluster_core::model::settings::Mode;
use cluster_core::model::{MemberName, RequestKind, Tags};

use crate::changes::Setting;
use crate::clocks::{Break, Whose};
use crate::faults::{Fault, Plan, What};
use crate::kinds::Kind;
use crate::mistakes::Mutant;
use crate::network::{Micros, SECOND};
use crate::world::Setup;

/// The first line of a transcript: `cluster a b c …`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Beginning {
    pub setup: Setup,
    /// The world's seed. `None` selects the default seed, with no client writes or probe failures.
    pub seed: Option<u64>,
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
    match words.is_empty() {
        true => String::new(),
        false => format!("({})", words.join(",")),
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

impl Beginning {
    /// Formats the line, without the leading `cluster`.
    pub fn text(&self) -> String {
        let setup = &self.setup;
        let mut text = String::new();
        for index in 0..setup.databases {
            let tags = setup.tags.get(index).map(tag_words).unwrap_or_default();
            let _ = write!(text, "{}{tags} ", name_of(index));
        }
        if setup.has_witness {
            text.push_str("witness ");
        }
        let _ = write!(text, "preset={}", setup.preset.word());
        if setup.kind != Kind::ASYNC {
            let _ = write!(text, " mode={} k={}", setup.kind.word(), setup.k);
            let _ = write!(text, " k_min={}", setup.k_min);
        }
        if !setup.zones.is_empty() {
            let zones: String = setup.zones.values().map(u8::to_string).collect();
            let _ = write!(text, " zones={zones}");
        }
        if setup.brings > 0 {
            let _ = write!(text, " brings={}", setup.brings);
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
        if let Some(seed) = self.seed {
            let _ = write!(text, " seed={seed}");
        }
        if self.mutant != Mutant::None {
            let _ = write!(text, " mutant={:?}", self.mutant);
        }
        text
    }

    /// Parses the words that follow `cluster`.
    pub fn read(words: &[&str]) -> Option<Beginning> {
        let mut setup = Setup {
            databases: 0,
            preset: Preset::Lan,
            ..Setup::default()
        };
        let (mut seed, mut mutant) = (None, Mutant::None);
        for word in words {
            match word.split_once('=').filter(|_| !word.contains('(')) {
                None if *word == "witness" => setup.has_witness = true,
                None if *word == "changes" => setup.changes = true,
                None if *word == "backups" => setup.has_backups = true,
                None if *word == "openraft" => setup.on_openraft = true,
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
                Some(("brings", value)) => setup.brings = value.parse().ok()?,
                Some(("seed", value)) => seed = Some(value.parse().ok()?),
                Some(("mutant", value)) => mutant = Mutant::read(value)?,
                Some(_) => return None,
            }
        }
        Some(Beginning {
            setup,
            seed,
            mutant,
        })
    }
}

/// Formats the conditions, such as `apply-lag=100 damage=20 writes=150`.
pub fn plan_text(plan: &Plan) -> String {
    let Plan {
        apply_lag,
        damage,
        writes,
        is_clear_sighted: _,
    } = plan;
    format!("apply-lag={apply_lag} damage={damage} writes={writes}")
}

/// Parses conditions into `plan`.
pub fn read_plan(plan: &mut Plan, words: &[&str]) -> Option<()> {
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
        what_text(&fault.what, names),
        lasts.unwrap_or_default()
    )
}

fn what_text(what: &What, names: &[MemberName]) -> String {
    match what {
        What::HostLost(node) => format!("host-lost {}", names[*node]),
        What::HostFrozen(node) => format!("host-frozen {}", names[*node]),
        What::DaemonKilled(node) => format!("daemon-killed {}", names[*node]),
        What::DaemonFrozen(node) => format!("daemon-frozen {}", names[*node]),
        What::DiesAfterSteps(node, steps) => format!("dies-after-steps {} {steps}", names[*node]),
        What::PostgresKilled(node) => format!("postgres-killed {}", names[*node]),
        What::PostgresWedged(node) => format!("postgres-wedged {}", names[*node]),
        What::StorageStuck(node) => format!("storage-stuck {}", names[*node]),
        What::ForeignStart(node) => format!("foreign-start {}", names[*node]),
        What::Wiped(node) => format!("wiped {}", names[*node]),
        What::CutOff(node) => format!("cut {}", names[*node]),
        What::Deaf(node) => format!("deaf {}", names[*node]),
        What::Mute(node) => format!("mute {}", names[*node]),
        What::LinkCut(node, other) => format!("link-cut {} {}", names[*node], names[*other]),
        What::OneWayCut(node, other) => format!("way-cut {} {}", names[*node], names[*other]),
        What::Split(groups) => {
            let groups: String = groups.iter().map(u8::to_string).collect();
            format!("split {groups}")
        }
        What::SlowNetwork(slowest, loss) => format!("slow {} {loss}", seconds(*slowest)),
        What::Clock(node, what, target) => {
            let target = match target {
                Whose::Both => "both",
                Whose::Daemon => "daemon",
                Whose::Guard => "guard",
            };
            let what = match what {
                Break::Jump(by) if *by < 0 => format!("back {}", seconds(by.unsigned_abs())),
                Break::Jump(by) => format!("ahead {}", seconds(by.unsigned_abs())),
                Break::Rate(rate) => format!("rate {}", seconds(*rate)),
            };
            format!("clock {} {target} {what}", names[*node])
        }
        What::Asked(kind) => request_text(kind),
        What::CalledOff => "call-off".to_owned(),
        What::Paused => "pause".to_owned(),
        What::Replaced(node) => format!("replace {}", names[*node]),
        What::Removed(node) => format!("remove {}", names[*node]),
        What::PresetSet(preset) => format!("set preset {}", preset.word()),
        What::Changed(setting) => setting_text(setting, names),
        What::Maintained(node) => format!("maintenance {}", names[*node]),
        What::SwitchoverAt(delay, None) => format!("scheduled-switchover {}", seconds(*delay)),
        What::SwitchoverAt(delay, Some(to)) => {
            format!("scheduled-switchover {} {to}", seconds(*delay))
        }
        What::RestartAt(delay, node, is_primary) => {
            let role = if *is_primary { "primary" } else { "replica" };
            format!(
                "scheduled-restart {} {} {role}",
                seconds(*delay),
                names[*node]
            )
        }
        What::Unscheduled => "unschedule".to_owned(),
        What::SnapshotAsked(node) => format!("snapshot {}", names[*node]),
        What::ParameterSet(value) => format!("set parameter {value}"),
        What::WaitCancelled(node) => format!("wait-cancelled {}", names[*node]),
        What::RestoreAsked(node) => format!("restore {}", names[*node]),
        What::RestoreUndone => "restore-undone".to_owned(),
        What::RestoreConfirmed => "restore-confirmed".to_owned(),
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
        Setting::Mode(mode) => format!("set mode {}", mode.word()),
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
    let kind = read_what(words, names)?;
    Some(Fault { what: kind, lasts })
}

fn read_what(words: &[&str], names: &[MemberName]) -> Option<What> {
    let node_index = |name: &str| names.iter().position(|known| known.as_str() == name);
    Some(match words {
        ["host-lost", node] => What::HostLost(node_index(node)?),
        ["host-frozen", node] => What::HostFrozen(node_index(node)?),
        ["daemon-killed", node] => What::DaemonKilled(node_index(node)?),
        ["daemon-frozen", node] => What::DaemonFrozen(node_index(node)?),
        ["dies-after-steps", node, steps] => {
            What::DiesAfterSteps(node_index(node)?, steps.parse().ok()?)
        }
        ["postgres-killed", node] => What::PostgresKilled(node_index(node)?),
        ["postgres-wedged", node] => What::PostgresWedged(node_index(node)?),
        ["storage-stuck", node] => What::StorageStuck(node_index(node)?),
        ["foreign-start", node] => What::ForeignStart(node_index(node)?),
        ["wiped", node] => What::Wiped(node_index(node)?),
        ["cut", node] => What::CutOff(node_index(node)?),
        ["deaf", node] => What::Deaf(node_index(node)?),
        ["mute", node] => What::Mute(node_index(node)?),
        ["link-cut", node, other] => What::LinkCut(node_index(node)?, node_index(other)?),
        ["way-cut", node, other] => What::OneWayCut(node_index(node)?, node_index(other)?),
        ["split", groups] => What::Split(groups.bytes().map(|group| group - b'0').collect()),
        ["slow", slowest, loss] => What::SlowNetwork(time(slowest)?, loss.parse().ok()?),
        ["clock", node, target, what, by] => {
            let target = match *target {
                "both" => Whose::Both,
                "daemon" => Whose::Daemon,
                "guard" => Whose::Guard,
                _ => return None,
            };
            let by = time(by)?;
            let what = match *what {
                "back" => Break::Jump(-(by as i64)),
                "ahead" => Break::Jump(by as i64),
                "rate" => Break::Rate(by),
                _ => return None,
            };
            What::Clock(node_index(node)?, what, target)
        }
        ["call-off"] => What::CalledOff,
        ["pause"] => What::Paused,
        ["replace", node] => What::Replaced(node_index(node)?),
        ["remove", node] => What::Removed(node_index(node)?),
        ["maintenance", node] => What::Maintained(node_index(node)?),
        ["scheduled-switchover", delay] => What::SwitchoverAt(time(delay)?, None),
        ["scheduled-switchover", delay, to] => {
            What::SwitchoverAt(time(delay)?, Some(to.parse().ok()?))
        }
        ["scheduled-restart", delay, node, role] => {
            What::RestartAt(time(delay)?, node_index(node)?, *role == "primary")
        }
        ["unschedule"] => What::Unscheduled,
        ["snapshot", node] => What::SnapshotAsked(node_index(node)?),
        ["wait-cancelled", node] => What::WaitCancelled(node_index(node)?),
        ["restore", node] => What::RestoreAsked(node_index(node)?),
        ["restore-undone"] => What::RestoreUndone,
        ["restore-confirmed"] => What::RestoreConfirmed,
        ["set", "parameter", value] => What::ParameterSet((*value).to_owned()),
        ["set", "preset", preset] => What::PresetSet(preset.parse().ok()?),
        ["set", setting @ ..] => What::Changed(read_setting(setting, &node_index)?),
        _ => What::Asked(read_request(words)?),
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
