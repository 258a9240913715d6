//! The pooler's cost: pgbench through the endpoint and directly, in alternating pairs.

use anyhow::{Context, Result};
use cluster_tests::applications::quote;
use cluster_tests::debian::admin::BIN;

use super::deployment::{Deployment, Route};
use super::report::Report;
use crate::throughput::statistics::estimate;

pub const SCALE: u32 = 4;
const WORKLOADS: [(&str, &str); 2] = [("Select-only", "select-only"), ("Default", "tpcb-like")];

/// A figure in pgbench's output.
struct Metric {
    name: &'static str,
    clients: u32,
    label: &'static str,
    decimals: usize,
}

/// With many clients, the latency would only be the inverse of the throughput.
const METRICS: [Metric; 2] = [
    Metric {
        name: "transactions/s, 8 clients",
        clients: 8,
        label: "tps = ",
        decimals: 0,
    },
    Metric {
        name: "mean latency in ms, 1 client",
        clients: 1,
        label: "latency average = ",
        decimals: 3,
    },
];

/// Adds a line for each workload and metric to the report.
pub fn measure(
    cluster: &dyn Deployment,
    pairs: u32,
    seconds: u32,
    report: &mut Report,
) -> Result<()> {
    let primary = cluster.primary()?;
    let address = cluster.hosts().members[primary].address();
    let direct = format!("host={address} dbname=app user=app");
    let vip = cluster.routes()?.into_iter().find(|it| it.0 == Route::Vip);
    let sides = [direct, vip.context("the cluster has no VIP")?.1.libpq];
    let has_vip = cluster.vip_holder()? == Some(primary);
    pgbench(cluster, &sides[0], &format!("-i -q -I dtGvp -s {SCALE}"))?;
    // Fills the cache, and opens the pooler's server connections.
    pgbench(cluster, &sides[1], "-n -S -c 8 -T 1")?;
    for (workload, script) in WORKLOADS {
        for metric in &METRICS {
            let options = format!("-n -b {script} -c {} -T {seconds}", metric.clients);
            let mut values = [Vec::new(), Vec::new()];
            for pair in 0..pairs {
                for side in if pair % 2 == 0 { [0, 1] } else { [1, 0] } {
                    let output = pgbench(cluster, &sides[side], &options)?;
                    values[side].push(metric.read(&output)?);
                }
            }
            report.add_cost(metric.row(workload, has_vip, &values));
        }
    }
    Ok(())
}

impl Metric {
    fn read(&self, output: &str) -> Result<f64> {
        let rest = output.lines().find_map(|it| it.strip_prefix(self.label));
        rest.and_then(|rest| rest.split(' ').next()?.parse().ok())
            .with_context(|| format!("pgbench did not print `{}`: {output}", self.label))
    }

    fn row(&self, workload: &str, has_vip: bool, [direct, pooled]: &[Vec<f64>; 2]) -> String {
        let median = |values: &[f64]| estimate(values).map_or(f64::NAN, |it| it.median);
        let mut ratios: Vec<f64> = pooled.iter().zip(direct).map(|(p, d)| p / d).collect();
        ratios.sort_by(f64::total_cmp);
        let (name, decimals) = (self.name, self.decimals);
        format!(
            "| {workload} | {name} | {} | {:.decimals$} | {:.decimals$} | {:.2} ({:.2}–{:.2}) |",
            if has_vip { "yes" } else { "no" },
            median(direct),
            median(pooled),
            median(&ratios),
            ratios[0],
            ratios[ratios.len() - 1],
        )
    }
}

fn pgbench(cluster: &dyn Deployment, target: &str, options: &str) -> Result<String> {
    let (password, target) = (quote(cluster.password()), quote(target));
    cluster.hosts().application.sh(&format!(
        "PGPASSWORD={password} timeout 600 {BIN}/pgbench {options} {target}"
    ))
}
