//! Samples what must stop growing: memory, descriptors, the state directories and the repository.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result};

use super::deployment::Deployment;
use super::growth::{Sample, Trend, judge};
use crate::cluster::systemd::STATE_DIR;
use crate::debian::Machine;
use crate::debian::majors::NAMES;

/// The units, which have the names of their main processes.
const UNITS: [&str; 2] = ["clusterd", "clusterd-guard"];
/// The manual gives these their own limits, 64 MiB and 4 GB, which a run does not reach.
const CAPPED: &str = "--exclude='postgresql.log*' --exclude=divergent-wal";
/// By design, the repository keeps these small objects for every change that an operator makes.
const NEVER_PRUNED: [&str; 2] = ["/audit/", "/configuration/"];

/// A unit of measurement, and the rise of a floor that is not yet growth.
type Scale = (&'static str, u64);
const MEMORY: Scale = ("KiB of memory", 1024);
const DESCRIPTORS: Scale = ("descriptors", 1);
/// The Raft store grows in segments of 512 KiB until its first snapshot.
const STATE: Scale = ("KiB", 1024);
/// About one full backup. The table's own growth adds much less.
const REPOSITORY: Scale = ("KiB", 6 * 1024);
/// Finds WAL that is never pruned, which is too small to show in the size.
const OBJECTS: Scale = ("objects", 20);

/// One value of a quantity.
pub struct Reading {
    subject: String,
    scale: Scale,
    /// The process or the host. A new one begins a new series.
    life: String,
    value: u64,
}

/// Reads every quantity.
pub fn read(site: &Deployment) -> Result<Vec<Reading>> {
    let mut readings = Vec::new();
    let mut add = |subject: String, scale, life: &str, value| {
        readings.push(Reading {
            subject,
            scale,
            life: life.to_owned(),
            value,
        });
    };
    for (name, host) in NAMES.into_iter().zip(&site.hosts) {
        for unit in UNITS {
            let (life, memory, descriptors) = read_process(host, unit)?;
            add(format!("{name} {unit}"), MEMORY, &life, memory);
            add(format!("{name} {unit}"), DESCRIPTORS, &life, descriptors);
        }
        let size = host.sh(&format!("du -sk --apparent-size {CAPPED} {STATE_DIR}"))?;
        let subject = format!("{name} state directory");
        add(subject, STATE, host.name(), first_number(&size)?);
    }
    let objects = site.objects()?;
    let bytes: u64 = objects.iter().map(|(_, size)| size).sum();
    add("repository".to_owned(), REPOSITORY, "", bytes >> 10);
    let is_pruned = |key: &str| !NEVER_PRUNED.iter().any(|folder| key.contains(folder));
    let count = objects.iter().filter(|(key, _)| is_pruned(key)).count();
    // Each timeline needs one history file for good. Further copies count.
    let histories = objects
        .iter()
        .filter_map(|(key, _)| key.split_once(".history/"));
    let timelines = BTreeSet::from_iter(histories.map(|(timeline, _)| timeline)).len();
    add(
        "repository".to_owned(),
        OBJECTS,
        "",
        (count - timelines) as u64,
    );
    Ok(readings)
}

/// The invocation of a unit, and the memory and descriptors of its main process. The memory leaves
/// out the program's code, of which each new kind of step loads more.
fn read_process(host: &Machine, unit: &str) -> Result<(String, u64, u64)> {
    let show = |property| format!("systemctl show --value --property {property} {unit}");
    let output = host.sh(&format!(
        "{}; cd /proc/$({}); grep RssAnon status; ls fd | wc -l",
        show("InvocationID"),
        show("MainPID")
    ))?;
    let mut lines = output.lines();
    let mut next = || lines.next().with_context(|| format!("too short: {output}"));
    let life = next()?.to_owned();
    Ok((life, first_number(next()?)?, first_number(next()?)?))
}

fn first_number(text: &str) -> Result<u64> {
    let number = text.split_whitespace().find_map(|word| word.parse().ok());
    number.with_context(|| format!("no number in `{text}`"))
}

/// The samples of each quantity's current life.
#[derive(Default)]
pub struct Resources {
    series: BTreeMap<(String, Scale), (String, Vec<Sample>)>,
    /// Every sample, as tab-separated values.
    table: String,
}

impl Resources {
    pub fn add(&mut self, time: Duration, readings: Vec<Reading>) {
        for reading in readings {
            let (seconds, unit) = (time.as_secs(), reading.scale.0);
            self.table += &format!(
                "{seconds}\t{}\t{}\t{unit}\n",
                reading.subject, reading.value
            );
            let key = (reading.subject, reading.scale);
            let (life, samples) = self.series.entry(key).or_default();
            if *life != reading.life {
                (*life, *samples) = (reading.life, Vec::new());
            }
            samples.push((time, reading.value));
        }
    }

    /// Judges the samples from `since` on, and describes each result.
    pub fn trends(&self, since: Duration) -> Vec<(Trend, String)> {
        let mut trends = Vec::new();
        for ((subject, (unit, slack)), (_, samples)) in &self.series {
            let recent = &samples[samples.partition_point(|(time, _)| *time < since)..];
            let trend = judge(recent, *slack);
            let last = samples.last().map_or(0, |(_, value)| *value);
            let text = match trend {
                Trend::Unknown => format!("not judged, last {last} {unit}"),
                Trend::Bounded(floors) => format!("bounded, floors {floors:?} {unit}"),
                Trend::Growing(floors) => format!("keeps growing, floors {floors:?} {unit}"),
            };
            trends.push((trend, format!("{subject}: {text}")));
        }
        trends
    }

    /// Writes every sample to a file beside the evidence, and says where.
    pub fn save(&self) -> Result<String> {
        let name = format!("test-logs/{}-{}", super::NAME, std::process::id());
        let folder = crate::programs::target_folder().join(name);
        let file = folder.join("resources.tsv");
        fs::create_dir_all(&folder).with_context(|| format!("create {}", folder.display()))?;
        fs::write(&file, &self.table).context("write the samples")?;
        Ok(format!("the samples are in {}", file.display()))
    }
}
