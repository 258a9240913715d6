//! Runs a program that can write below some directories only.
//!
//! Recovery replays CREATE TABLESPACE at the path that it had on the old host, over whatever lies there: a copy that is tried
//! beside the live server would write into its tablespaces. Source: PostgreSQL's manual, "Continuous Archiving and
//! Point-in-Time Recovery", caveats. The kernel (Landlock, since Linux 5.13) refuses that to the copy.

use std::convert::Infallible;
use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Args;
use landlock::{
    ABI, AccessFs, AccessNet, Ruleset, RulesetAttr as _, RulesetCreatedAttr as _, RulesetStatus,
    path_beneath_rules,
};

/// What is there without being anybody's data. Not /dev/shm, where there may be more than shared memory: a restored copy keeps
/// that in its own files.
const ALWAYS: &str = "/dev/null";

#[derive(Args)]
pub struct Flags {
    /// Where it may write; repeatable.
    #[arg(long, required = true)]
    below: Vec<PathBuf>,
    /// Not at all where the kernel cannot refuse it: a server that is in use has tablespaces here.
    #[arg(long)]
    strict: bool,
    /// Also refuse outgoing TCP connections (Linux 6.7 or later).
    #[arg(long)]
    offline: bool,
    /// The program and its arguments.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// Becomes the program.
pub fn become_it(flags: &Flags) -> Result<Infallible> {
    // Truncating came with the third version; an older kernel refuses the rest.
    let writing = AccessFs::from_write(ABI::V3);
    let allowed = flags.below.iter().map(PathBuf::as_path);
    let allowed = allowed.chain([Path::new(ALWAYS)]);
    let mut ruleset = Ruleset::default().handle_access(writing)?;
    if flags.offline {
        ruleset = ruleset.handle_access(AccessNet::ConnectTcp)?;
    }
    let restricted = ruleset
        .create()?
        .add_rules(path_beneath_rules(allowed, writing))?
        .restrict_self()?;
    if restricted.ruleset == RulesetStatus::NotEnforced {
        ensure!(
            !flags.strict,
            "this kernel knows no Landlock: recovery could write into the tablespaces of the server that runs here"
        );
        eprintln!(
            "clusterd-backup: this kernel knows no Landlock: if a tablespace was created after the backup, recovery writes \
             where it lay"
        );
    }
    let (program, arguments) = flags.command.split_first().context("no program")?;
    let failed = Command::new(program).args(arguments).exec();
    Err(failed).with_context(|| format!("run {}", Path::new(program).display()))
}

/// The restrictions of a program that is started through this subcommand.
#[derive(Clone, Default)]
pub struct Confinement {
    pub below: Vec<PathBuf>,
    pub is_strict: bool,
    pub is_offline: bool,
}

impl Confinement {
    /// `program`, for which the caller adds the arguments.
    pub fn command(&self, program: &Path) -> Result<Command> {
        let mut command = Command::new(std::env::current_exe().context("find this program")?);
        command.arg("confined");
        command.args(self.is_strict.then_some("--strict"));
        command.args(self.is_offline.then_some("--offline"));
        for folder in &self.below {
            command.arg("--below").arg(folder);
        }
        command.arg("--").arg(program);
        Ok(command)
    }
}
