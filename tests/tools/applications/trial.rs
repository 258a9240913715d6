//! Measures one event on every route of a cluster at once.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cluster_tests::applications::{Applications, Mark, Prober, Target};
use cluster_tests::{WAIT_TIMEOUT, wait_until};

use super::deployment::{Deployment, Route};
use super::event::Event;
use super::report::{Cell, Report, Row};

/// A worker has recovered after this many consecutive commits. One is not enough, because its pool
/// may still hold broken connections.
const RECOVERED_COMMITS: usize = 5;
/// psycopg and JDBC prepare a statement after five executions on a connection.
const WARM_UP_COMMITS: usize = 12;

/// The applications that use one route.
pub struct Group {
    pub route: Route,
    pub applications: Applications,
    target: Target,
}

impl Group {
    /// Starts a group on each of `routes` that the cluster has, and warms them up.
    pub fn start_all(cluster: &dyn Deployment, routes: &[Route]) -> Result<Vec<Group>> {
        let start = |(route, target)| {
            Ok(Group {
                route,
                applications: Applications::start(&cluster.hosts().application, &target)?,
                target,
            })
        };
        let available = cluster.routes()?.into_iter();
        let groups = available.filter(|it| routes.contains(&it.0)).map(start);
        let groups = groups.collect::<Result<Vec<_>>>()?;
        require_commits(&groups, WARM_UP_COMMITS)?;
        Ok(groups)
    }
}

/// Waits for `count` consecutive commits of every worker, for at most `patience`. Returns the
/// drivers of each group that lack them.
pub fn wait_for_commits(
    groups: &[Group],
    count: usize,
    patience: Duration,
) -> Result<Vec<Vec<&'static str>>> {
    let (mark, started) = (Mark::now(), Instant::now());
    wait_until("every worker commits", Duration::MAX, || {
        let lacking = |group: &Group| group.applications.lacking_commits(&mark, count);
        match groups.iter().map(lacking).collect::<Result<Vec<_>>>() {
            Ok(all) if all.iter().any(|it| !it.is_empty()) && started.elapsed() < patience => {
                Err(format!("{all:?}"))
            }
            result => Ok(result),
        }
    })?
}

fn require_commits(groups: &[Group], count: usize) -> Result<()> {
    let mark = Mark::now();
    let lacking = wait_for_commits(groups, count, WAIT_TIMEOUT)?;
    for (group, drivers) in groups.iter().zip(lacking) {
        ensure!(
            drivers.is_empty(),
            "{}: {drivers:?} do not commit steadily on a healthy cluster: {:?}",
            group.route.name(),
            group.applications.since(&mark)?
        );
    }
    Ok(())
}

/// Every client of a cluster.
pub struct Clients<'a> {
    cluster: &'a dyn Deployment,
    groups: Vec<Group>,
    prober: Prober,
    /// The routes whose pools may hold connections that were never reset.
    stale: Vec<Route>,
}

impl<'a> Clients<'a> {
    pub fn start(cluster: &'a dyn Deployment, routes: &[Route]) -> Result<Self> {
        let hosts = cluster.hosts();
        Ok(Self {
            cluster,
            groups: Group::start_all(cluster, routes)?,
            prober: Prober::start(&hosts.application, &hosts.members, cluster.password())?,
            stale: Vec::new(),
        })
    }

    /// Adds a row for each route to the report, and leaves the cluster healthy.
    pub fn run_trial(
        &mut self,
        event: Event,
        patience: Duration,
        report: &mut Report,
    ) -> Result<()> {
        let (cluster, started) = (self.cluster, Instant::now());
        event.prepare(cluster)?;
        self.refresh()?;
        let primary = cluster.primary()?;
        let has_vip = cluster.vip_holder()?.map(|holder| holder == primary);
        let host = &cluster.hosts().members[primary];

        let mark = Mark::now();
        event.cause(cluster, host)?;
        self.prober.wait_for_commit()?;
        if event.needs_repair() {
            cluster.wait_until_routed()?;
        } else {
            cluster.wait_until_healthy()?;
        }
        let hung = wait_for_commits(&self.groups, RECOVERED_COMMITS, patience)?;
        let outage = self.prober.outage_since(&mark)?;
        for (group, hung) in self.groups.iter().zip(hung) {
            let observed = group.applications.since(&mark)?;
            let row = Row {
                event: event.without_vip(),
                // The pooler's VIP has no bearing on the primary's address.
                has_vip: has_vip.filter(|_| group.route != Route::Primary),
                route: group.route,
                outage,
                cells: observed.iter().map(|it| Cell::new(it, &hung)).collect(),
            };
            report.add_row(row, &observed);
            let was_on_primary = group.route == Route::Primary
                || (group.route == Route::Vip && has_vip == Some(true));
            if (event.needs_repair() && was_on_primary) || !hung.is_empty() {
                self.stale.push(group.route);
            }
        }

        event.repair(cluster, host)?;
        cluster.wait_until_healthy()?;
        println!("    with recovery, this took {:.0?}", started.elapsed());
        Ok(())
    }

    /// Stops the clients, and fails if an acknowledged row is lost.
    pub fn finish(self) -> Result<()> {
        self.prober.stop()?;
        self.groups
            .iter()
            .try_for_each(|it| it.applications.finish())
    }

    /// Keeps the effects of one event out of the next.
    fn refresh(&mut self) -> Result<()> {
        let mut commits = RECOVERED_COMMITS;
        for group in &mut self.groups {
            if self.stale.contains(&group.route) {
                group.applications.finish()?;
                let host = &self.cluster.hosts().application;
                group.applications = Applications::start(host, &group.target)?;
                commits = WARM_UP_COMMITS;
            }
        }
        self.stale.clear();
        self.prober.wait_for_commit()?;
        require_commits(&self.groups, commits)
    }
}
