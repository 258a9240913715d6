//! Generates the commands, options and exit codes of `clusterctl.md` from the clap definition.

use clap::CommandFactory as _;
use clusterctl::cli::Arguments;
use clusterctl::cli::help::{ALTERNATIVES, GROUPS};
use clusterctl::exit::EXIT_CODES_HELP;

use super::flags::Manual;
use super::{assert_generated, table};

#[test]
fn clusterctl_page_is_current() {
    let root = Arguments::command();
    let alternatives = ALTERNATIVES.iter().map(|(path, _)| *path);
    let mut manual = Manual::new(&root, alternatives.clone().collect());
    let mut blocks = vec![("common options", manual.common_flags())];
    for (task, names) in GROUPS {
        blocks.push((*task, manual.sections(names.split(' '))));
    }
    blocks.push(("alternatives", manual.sections(alternatives)));
    let codes = EXIT_CODES_HELP.lines().skip(1).map(|line| {
        let cells = line.trim().splitn(2, "  ");
        cells.map(str::to_owned).collect::<Vec<_>>()
    });
    blocks.push(("exit codes", table("Code | Meaning", codes)));
    assert_generated("clusterctl.md", &blocks);
}
