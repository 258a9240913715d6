//! The compared backup tools, and equivalent command lines for them.

use std::path::Path;
use std::process::Command;

use clap::ValueEnum;
use cluster_tests::Member;

/// The distribution's pgBackRest.
pub const PGBACKREST: &str = "/usr/bin/pgbackrest";

/// The zstd level for all tools.
pub const LEVEL: u32 = 3;

/// A backup tool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Tool {
    /// `clusterctl backup create`, `clusterd-backup restore`.
    Matriarch,
    /// pgBackRest with `--processes` processes.
    #[value(name = "pgbackrest")]
    PgBackRest,
    /// `pg_basebackup`, unpacked with `zstd` and `tar`.
    #[value(name = "pg_basebackup")]
    BaseBackup,
}

impl Tool {
    /// All tools.
    pub const ALL: [Tool; 3] = [Tool::Matriarch, Tool::PgBackRest, Tool::BaseBackup];

    /// The display name.
    pub fn name(self) -> &'static str {
        match self {
            Tool::Matriarch => "Matriarch",
            Tool::PgBackRest => "pgBackRest",
            Tool::BaseBackup => "pg_basebackup",
        }
    }
}

/// A pgBackRest command with the common options. WAL is in Matriarch's archive, so `restore` reads
/// it there and `backup` does not wait for it.
pub fn pgbackrest(member: &Member, repository: &Path, data: &Path, processes: u32) -> Command {
    let mut command = member.host.command_as_postgres(Path::new(PGBACKREST));
    // Use the environment, because pgBackRest rejects arguments that do not apply to the command.
    command.env("PGBACKREST_COMPRESS_TYPE", "zst");
    command.env("PGBACKREST_COMPRESS_LEVEL", LEVEL.to_string());
    command.env("PGBACKREST_PROCESS_MAX", processes.to_string());
    command.env("PGBACKREST_LOCK_PATH", repository);
    command.args(["--stanza=bench", "--log-level-file=off"]);
    command.arg("--log-level-console=warn");
    command.arg(format!("--repo1-path={}", repository.display()));
    command.arg(format!("--pg1-path={}", data.display()));
    command
}

/// A `pg_basebackup` command that writes compressed tar archives.
pub fn base_backup(member: &Member, socket: &Path, into: &Path) -> Command {
    let program = member.bin.join("pg_basebackup");
    let mut command = member.host.command_as_postgres(&program);
    command.arg("-h").arg(socket).args(["-U", "postgres"]);
    command.args(["-Ft", "-X", "stream", "-c", "fast"]);
    command.arg(format!("--compress=client-zstd:{LEVEL}"));
    command.arg("-D").arg(into);
    command
}

/// Unpacks the output of [`base_backup`].
pub fn unpack(member: &Member, from: &Path, into: &Path) -> Command {
    const SCRIPT: &str = "set -e; mkdir -m 0700 \"$2\"; cd \"$1\"; \
        zstd -dcq base.tar.zst | tar -x -C \"$2\"; \
        for wal in pg_wal.tar*; do case $wal in \
          *.zst) zstd -dcq $wal | tar -x -C \"$2/pg_wal\";; \
          *) tar -xf $wal -C \"$2/pg_wal\";; esac; done; \
        rm -f \"$2/standby.signal\"";
    let mut shell = member.host.command_as_postgres(Path::new("sh"));
    shell.args(["-c", SCRIPT, "unpack"]).arg(from).arg(into);
    shell
}

/// Starts a standalone server without archiving, and waits until it accepts connections.
pub fn start(member: &Member, data: &Path) -> Command {
    start_with(member, data, "-c archive_mode=off")
}

/// Like [`start`], but leaves archiving on.
pub fn start_archiving(member: &Member, data: &Path) -> Command {
    start_with(member, data, "")
}

fn start_with(member: &Member, data: &Path, options: &str) -> Command {
    const SCRIPT: &str = "exec \"$1/pg_ctl\" -D \"$2\" -w -t 3600 -l \"$2.log\" -o \"-c listen_addresses='' \
        -c unix_socket_directories='$2' -c port=5432 $3\" start >/dev/null";
    let mut shell = member.host.command_as_postgres(Path::new("sh"));
    let shell_arguments = ["-c", SCRIPT, "start"];
    shell.args(shell_arguments).arg(&member.bin).arg(data);
    shell.arg(options);
    shell
}
