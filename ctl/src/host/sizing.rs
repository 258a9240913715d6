//! Chooses the parameters of a new database for this host, and finds those of an existing cluster
//! that this host is too small for.

use std::collections::BTreeMap;
use std::path::Path;

use cluster_core::base::progress::format_bytes;
use cluster_core::base::units;
use cluster_core::features::settings::libraries;
use cluster_host::{disk_space, installation, memory};
use cluster_pooler::services::has_systemd;
use cluster_proto::v1;
use serde_json::json;
use toml::Table;

use super::config::{Candidate, Effective, PostgresTable};
use super::{Host, Member, Secrets, systemd};
use crate::client::{Admin, Client};
use crate::exit::CliError;
use crate::output::Report;

const MB: u64 = 1 << 20;
const GB: u64 = 1 << 30;
/// The unit of `shared_buffers`.
const BLOCK: u64 = 8192;
/// PostgreSQL's defaults.
const MAX_CONNECTIONS: u64 = 100;
const MAX_WORKER_PROCESSES: u64 = 8;

/// Values by the name of the parameter.
pub type Parameters = BTreeMap<String, String>;

/// What PostgreSQL can use on this host.
#[derive(Clone, Copy, Debug)]
struct Resources {
    memory: u64,
    cpus: u64,
    /// Free bytes on the volume of the WAL.
    disk: u64,
    /// Free bytes in `/dev/shm`, which a container's runtime may limit to 64 MB.
    dynamic_shared: u64,
}

impl Resources {
    /// PostgreSQL runs in the guard's unit, so its limits count and those of this session do not.
    fn measure(postgres: &PostgresTable) -> Result<Resources, CliError> {
        let memory = memory::total(Path::new("/"));
        let unknown = || CliError::unexpected("could not read the memory size in /proc/meminfo");
        let cpus = std::thread::available_parallelism().map_err(CliError::unexpected)?;
        let wal_dir = postgres.wal_dir.as_deref().unwrap_or(&postgres.data_dir);
        let available = |path: &Path| disk_space::available([path]).map_err(CliError::unexpected);
        let mut found = Resources {
            memory: memory.ok_or_else(unknown)?,
            cpus: cpus.get() as u64,
            disk: available(wal_dir)?,
            dynamic_shared: available(Path::new("/dev/shm"))?,
        };
        // An absent limit is `infinity`.
        for unit in ["system.slice", systemd::GUARD]
            .into_iter()
            .filter(|_| has_systemd())
        {
            for name in ["MemoryMax", "MemoryHigh"] {
                if let Ok(limit @ 1..) = systemd::property(unit, name)?.parse::<u64>() {
                    found.memory = found.memory.min(limit);
                }
            }
            let quota = units::duration(&systemd::property(unit, "CPUQuotaPerSecUSec")?);
            if let Some(quota) = quota.ok().filter(|quota| !quota.is_zero()) {
                found.cpus = found.cpus.min(quota.as_secs().max(1));
            }
        }
        Ok(found)
    }

    /// The values for a host that runs only this database.
    fn parameters(self, connections: u64, wal_segment: u64) -> Parameters {
        let (memory, cpus, disk) = (self.memory, self.cpus, self.disk);
        let per_statement = (cpus / 2).min(4);
        // A parallel hash join keeps twice `work_mem` in `/dev/shm` for each of its processes, and a
        // statement may have two such joins.
        let for_joins = self.dynamic_shared / 4 / (per_statement + 1);
        let sizes = [
            // The manual's starting point. The kernel's cache gets most of the rest.
            ("shared_buffers", (memory / 4).max(16 * MB)),
            ("effective_cache_size", memory / 4 * 3),
            // Each of the three autovacuum workers may use this much.
            ("maintenance_work_mem", (memory / 16).clamp(16 * MB, 2 * GB)),
            // A hash table may be twice as large, so one in every session fills another quarter.
            (
                "work_mem",
                (memory / 8 / connections)
                    .min(for_joins)
                    .clamp(MB, 256 * MB),
            ),
            // More WAL between checkpoints prolongs crash recovery.
            (
                "max_wal_size",
                (disk / 16).clamp(256 * MB, 8 * GB).max(16 * wal_segment),
            ),
        ];
        let counts = [
            ("max_parallel_workers", cpus.min(1024)),
            ("max_parallel_workers_per_gather", per_statement),
            ("max_parallel_maintenance_workers", per_statement),
            // Parallel queries must leave workers for extensions and logical replication.
            ("max_worker_processes", cpus + MAX_WORKER_PROCESSES),
        ];
        let sizes = sizes.map(|(name, bytes)| (name, units::show_bytes(round_down(bytes))));
        let counts = counts.map(|(name, count)| (name, count.to_string()));
        let all = sizes.into_iter().chain(counts);
        all.map(|(name, value)| (name.to_owned(), value)).collect()
    }

    /// The values that this host is too small for. A host somewhat smaller than the one that they
    /// were chosen for passes.
    fn shortages(self, parameters: &Parameters) -> Vec<String> {
        let size = |name: &str, unit| parameters.get(name).and_then(|text| bytes(text, unit));
        let mut found = Vec::new();
        // The manual expects no gain from more than 40%.
        if let Some(buffers) = size("shared_buffers", BLOCK).filter(|it| *it > self.memory / 5 * 2)
        {
            let [buffers, memory] = [buffers, self.memory].map(format_bytes);
            found.push(format!(
                "shared_buffers is {buffers}, with {memory} of memory"
            ));
        }
        let wal = ["max_wal_size", "max_slot_wal_keep_size"].map(|name| size(name, MB));
        let wal = wal.into_iter().flatten().fold(0, u64::saturating_add);
        if wal > self.disk / 2 {
            let [wal, disk] = [wal, self.disk].map(format_bytes);
            found.push(format!(
                "max_wal_size and max_slot_wal_keep_size allow {wal} of WAL, with {disk} of free \
                 disk space"
            ));
        }
        let workers = parameters.get("max_parallel_workers");
        let workers = workers.and_then(|text| text.parse::<u64>().ok());
        if let Some(workers) = workers.filter(|it| *it > MAX_WORKER_PROCESSES.max(2 * self.cpus)) {
            let cpus = self.cpus;
            found.push(format!(
                "max_parallel_workers is {workers}, for a CPU count of {cpus}"
            ));
        }
        found
    }
}

/// Keeps four binary digits, which gives short values that are the same on similar hosts.
fn round_down(bytes: u64) -> u64 {
    let step = (1 << bytes.max(1).ilog2().saturating_sub(3)).max(MB);
    (bytes / step).max(1) * step
}

/// Reads a size as PostgreSQL does: a bare number counts `unit`s, and a fraction is allowed.
fn bytes(text: &str, unit: u64) -> Option<u64> {
    let text = text.trim();
    let number = text.trim_end_matches(char::is_alphabetic);
    let factor = match &text[number.len()..] {
        "" => unit,
        suffix => units::bytes(&format!("1{suffix}")).ok()?,
    };
    let number: f64 = number.trim().parse().ok()?;
    (number >= 0.0).then_some((number * factor as f64) as u64)
}

fn parameters_in(table: &Table) -> impl Iterator<Item = (String, String)> {
    table.iter().map(|(name, value)| {
        let text = value.as_str().map_or(value.to_string(), str::to_owned);
        (name.to_ascii_lowercase(), text)
    })
}

/// What the daemon would make of `member` and this host's drop-ins.
fn effective(member: &Member) -> Result<Effective, CliError> {
    Candidate::new(member, &Secrets::generate())?.effective()
}

impl Host {
    /// Adds initial cluster settings that suit this host to `member`, and prints them. Parameters
    /// that the operator's drop-ins set are left out.
    pub fn size_database(&self, member: &mut Member) -> Result<(), CliError> {
        let config = effective(member)?;
        let Some(postgres) = &config.postgres else {
            return Ok(());
        };
        let given = parameters_in(&config.settings.parameters);
        let given: Parameters = given.chain(parameters_in(&postgres.parameters)).collect();
        let connections = given.get("max_connections").and_then(|it| it.parse().ok());
        let connections = connections.unwrap_or(MAX_CONNECTIONS).max(1);
        let segment = postgres.wal_segment_size.as_deref();
        let segment = segment.and_then(|text| bytes(text, 1)).unwrap_or_default();
        let resources = Resources::measure(postgres)?;
        let mut chosen = resources.parameters(connections, segment);
        chosen.retain(|name, _| !given.contains_key(name));

        let [memory, disk] = [resources.memory, resources.disk].map(format_bytes);
        eprintln!(
            "Parameters for this host (memory: {memory}, CPUs: {}, free disk space: {disk}):",
            resources.cpus
        );
        for (name, value) in &chosen {
            eprintln!("    {name} = {value}");
        }
        eprintln!("To change one later, run `clusterctl settings set parameters.NAME=VALUE`.");
        let settings = Table::from_iter([("parameters".to_owned(), chosen.clone().into())]);
        member.keys.insert("settings".to_owned(), settings.into());
        self.sized.get_or_init(|| chosen);
        Ok(())
    }

    /// Like [`Host::size_database`], unless this host is large enough for the restored parameters.
    ///
    /// # Errors
    /// The host could not be measured.
    pub fn size_restored(
        &self,
        member: &mut Member,
        restored: &Parameters,
    ) -> Result<(), CliError> {
        let Some(postgres) = effective(member)?.postgres else {
            return Ok(());
        };
        let shortages = Resources::measure(&postgres)?.shortages(restored);
        if shortages.is_empty() {
            return Ok(());
        }
        eprintln!(
            "This host is too small for the restored parameters: {}.",
            shortages.join("; ")
        );
        self.size_database(member)
    }

    /// Adds the parameters that this run chose, if any, to the JSON of `report`.
    pub fn with_sizing(&self, mut report: Report) -> Report {
        report.data["parameters"] = json!(self.sized.get().cloned().unwrap_or_default());
        report
    }
}

/// Warns if this host is too small for the parameters of the cluster that `client` reaches, or lacks
/// one of its libraries.
pub async fn warn_if_too_small(client: &Client, member: &Member) -> Result<(), CliError> {
    let Some(postgres) = effective(member)?.postgres else {
        return Ok(());
    };
    let read = client.read(v1::GetSettingsRequest {}, Admin::get_settings);
    let rows = Box::pin(read).await?.rows.into_iter();
    let shared = rows.filter_map(|row| {
        let name = row.key.strip_prefix("parameters.")?;
        Some((name.to_owned(), row.value))
    });
    let mut parameters: Parameters = shared.collect();
    for name in libraries::listed(&parameters) {
        if libraries::is_plain(name)
            && installation::has_library(&postgres.bin_dir, name) == Some(false)
        {
            eprintln!(
                "clusterctl: warning: the cluster preloads {name}, which this host lacks. Install \
                 its package, then run `clusterctl restart --pending`"
            );
        }
    }
    parameters.extend(parameters_in(&postgres.parameters));
    let shortages = Resources::measure(&postgres)?.shortages(&parameters);
    if !shortages.is_empty() {
        eprintln!(
            "clusterctl: warning: this host is too small for the cluster's parameters: {}. Use a \
             larger host, or lower them: `clusterctl settings set parameters.NAME=VALUE`, with \
             `--member {}` for this host alone once it has joined",
            shortages.join("; "),
            member.name
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(memory: u64, cpus: u64, disk: u64) -> Resources {
        Resources {
            memory,
            cpus,
            disk,
            dynamic_shared: memory / 2,
        }
    }

    #[test]
    fn parallel_joins_fit_in_a_small_dev_shm() {
        let container = Resources {
            dynamic_shared: 64 * MB,
            ..host(24 * GB, 2, 500 * GB)
        };
        assert_eq!(container.parameters(100, 4 * MB)["work_mem"], "8MB");
    }

    #[test]
    fn values_follow_the_host_within_bounds() {
        let shown = |host: Resources| {
            let values: Vec<String> = host.parameters(100, 4 * MB).into_values().collect();
            values.join(" ")
        };
        // In the order of the names, from effective_cache_size to work_mem.
        assert_eq!(
            shown(host(24 * GB, 8, 500 * GB)),
            "18GB 1536MB 4 8 4 8GB 16 6GB 30MB"
        );
        assert_eq!(
            shown(host(256 * MB, 1, 2 * GB)),
            "192MB 16MB 0 1 0 256MB 9 64MB 1MB"
        );
        let parameters = host(24 * GB, 8, GB).parameters(1000, GB);
        assert_eq!(parameters["work_mem"], "3MB");
        assert_eq!(parameters["max_wal_size"], "16GB");
    }

    #[test]
    fn only_a_much_smaller_host_is_too_small() {
        let parameters = host(64 * GB, 32, 500 * GB).parameters(100, 4 * MB);
        assert_eq!(host(48 * GB, 16, 250 * GB).shortages(&parameters), [""; 0]);
        let found = host(32 * GB, 8, 10 * GB).shortages(&parameters);
        assert_eq!(found.len(), 3, "{found:?}");
    }

    #[test]
    fn sizes_are_read_as_postgres_reads_them() {
        for text in ["1536MB", "1.5GB", " 1536 MB ", "196608"] {
            assert_eq!(bytes(text, BLOCK), Some(1536 * MB), "{text}");
        }
        assert_eq!(bytes("-1", MB), None);
    }
}
