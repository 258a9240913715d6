//! `clusterd-backup confined`: runs a command that can write only below the given directories.
//!
//! Recovery replays `CREATE TABLESPACE` with the original path, over whatever is there, so a
//! restore next to a live server could write into that server's tablespaces (see the caveats in
//! "Continuous Archiving and Point-in-Time Recovery" in the PostgreSQL manual). Landlock, available
//! since Linux 5.13, prevents this.

use std::convert::Infallible;
use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Args;
use cluster_host::executable;
use landlock::{
    ABI, AccessFs, AccessNet, CompatLevel, Compatible as _, Ruleset, RulesetAttr as _,
    RulesetCreatedAttr as _, RulesetStatus, path_beneath_rules,
};

/// Always writable. `/dev/shm` is not, because it may hold other data; a restored server keeps its
/// dynamic shared memory in its own files.
const ALWAYS_WRITABLE: &str = "/dev/null";

#[derive(Args)]
pub struct Flags {
    /// Allow writes below this directory. Repeatable.
    #[arg(long, required = true)]
    below: Vec<PathBuf>,
    /// Fail if the kernel cannot enforce the restriction. Use this if a live server has tablespaces
    /// on this host.
    #[arg(long)]
    strict: bool,
    /// Also refuse outgoing TCP connections (Linux 6.7 or later).
    #[arg(long)]
    offline: bool,
    /// Run this command with these arguments.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// Whether this process can use Landlock.
pub fn is_enforced() -> bool {
    let required = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
    let ruleset = required.handle_access(AccessFs::WriteFile);
    ruleset.and_then(Ruleset::create).is_ok()
}

/// Applies the restrictions and executes the command in place of this process.
pub fn exec_confined(flags: &Flags) -> Result<Infallible> {
    // ABI version 3 added truncation. An older kernel still enforces the other rights.
    let writing = AccessFs::from_write(ABI::V3);
    let allowed = flags.below.iter().map(PathBuf::as_path);
    let allowed = allowed.chain([Path::new(ALWAYS_WRITABLE)]);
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
            "this kernel does not support Landlock: recovery could write into the \
             tablespaces of the server on this host"
        );
        eprintln!(
            "clusterd-backup: this kernel does not support Landlock: if a tablespace was \
             created after the backup, recovery will write to its original location"
        );
    }
    let (program, arguments) = flags
        .command
        .split_first()
        .context("no command was given")?;
    let error = Command::new(program).args(arguments).exec();
    Err(error).with_context(|| format!("could not run {}", Path::new(program).display()))
}

/// The restrictions of a program that is started through this subcommand.
#[derive(Clone, Default)]
pub struct Confinement {
    pub below: Vec<PathBuf>,
    pub is_strict: bool,
    pub is_offline: bool,
}

impl Confinement {
    /// A confined command for `program`. The caller adds the arguments.
    pub fn command(&self, program: &Path) -> Result<Command> {
        let mut command =
            Command::new(executable::path().context("could not find the clusterd-backup binary")?);
        command.arg("confined");
        command.args(self.is_strict.then_some("--strict"));
        command.args(self.is_offline.then_some("--offline"));
        for dir in &self.below {
            command.arg("--below").arg(dir);
        }
        command.arg("--").arg(program);
        Ok(command)
    }
}
