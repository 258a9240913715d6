//! `--planned`: many switchovers and rolling restarts, none of which may cause an error.

use std::time::Instant;

use anyhow::{Result, ensure};
use cluster_tests::WAIT_TIMEOUT;
use cluster_tests::applications::Mark;

use super::deployment::{Deployment, Route};
use super::event::Event;
use super::report::{Cell, print_errors};
use super::trial::{Group, wait_for_commits};

pub fn run(cluster: &dyn Deployment, switchovers: u32, restarts: u32) -> Result<()> {
    // Only a pooler hides planned work from its clients.
    let groups = Group::start_all(cluster, &[Route::Vip, Route::LocalPooler])?;
    let (start, started) = (Mark::now(), Instant::now());
    for (event, count) in [(Event::Switchover, switchovers), (Event::Restart, restarts)] {
        let first = Mark::now();
        for number in 1..=count {
            let mark = Mark::now();
            event.prepare(cluster)?;
            event.cause(cluster, &cluster.hosts().members[cluster.primary()?])?;
            cluster.wait_until_healthy()?;
            let hung = wait_for_commits(&groups, 1, WAIT_TIMEOUT)?;
            let (name, elapsed) = (event.name(), started.elapsed());
            println!("{name} {number} of {count}, after {elapsed:.0?}");
            print_since(&groups, &mark, &hung)?;
            ensure!(hung.iter().all(Vec::is_empty), "a driver hangs");
        }
        println!("{}, all {count}", event.name());
        print_since(&groups, &first, &[])?;
    }
    println!("Total");
    let errors = print_since(&groups, &start, &[])?;
    groups.iter().try_for_each(|it| it.applications.finish())?;
    println!("No acknowledged row is lost");
    ensure!(errors == 0, "{errors} transactions failed");
    Ok(())
}

/// Prints each driver's errors and longest stall, and returns the number of errors.
fn print_since(groups: &[Group], mark: &Mark, hung: &[Vec<&str>]) -> Result<usize> {
    let mut errors = 0;
    for (index, group) in groups.iter().enumerate() {
        let observed = group.applications.since(mark)?;
        let hung = hung.get(index).map_or(&[][..], Vec::as_slice);
        let cells = observed
            .iter()
            .map(|it| format!("{} {}", it.driver, Cell::new(it, hung)));
        println!(
            "  {}: {}",
            group.route.name(),
            cells.collect::<Vec<_>>().join(", ")
        );
        print_errors(&observed);
        errors += observed.iter().map(|it| it.errors.len()).sum::<usize>();
    }
    Ok(errors)
}
