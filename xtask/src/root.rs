//! Runs commands as root, which tests need for network namespaces and for switching to user
//! postgres.

use std::process::{Command, Stdio};

use anyhow::{Result, bail};

/// The environment variable that names the directory for test clusters' data.
const SCRATCH: &str = "MATRIARCH_SCRATCH";

/// The error message when neither root nor passwordless sudo is available.
pub const ROOT_REQUIRED: &str = "this command needs root or passwordless sudo, because members run in network namespaces and \
 PostgreSQL runs as user postgres";

/// Whether this process runs as root.
pub fn is_root() -> bool {
    Command::new("id")
        .arg("-u")
        .output()
        .is_ok_and(|output| String::from_utf8_lossy(&output.stdout).trim() == "0")
}

/// Fails unless commands can be run as root.
pub fn require() -> Result<()> {
    let sudo_works = || {
        Command::new("sudo")
            .args(["-n", "true"])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status()
            .is_ok_and(|status| status.success())
    };
    if is_root() || sudo_works() {
        return Ok(());
    }
    bail!("{ROOT_REQUIRED}")
}

/// Creates a command that runs as root, through sudo if necessary.
pub fn command(program: &str) -> Command {
    if is_root() {
        return Command::new(program);
    }
    let mut command = Command::new("sudo");
    command.args(["-n", "--preserve-env", program]);
    command
}

/// Free tmpfs space needed for the clusters of one test suite, in bytes.
const MIN_TMPFS_SPACE: u64 = 4 << 30;

/// Makes cargo build as the current user but run the tests as root.
///
/// Data directories go on tmpfs if it has enough space, because the tests check behavior rather
/// than disk speed. The Raft store's tests always use the disk.
pub fn run_tests_as_root(cargo: &mut Command) {
    use_memory(cargo);
    if !is_root() {
        let triple = target_triple().to_uppercase().replace('-', "_");
        cargo.env(
            format!("CARGO_TARGET_{triple}_RUNNER"),
            "sudo -n --preserve-env",
        );
    }
}

/// Puts data directories on tmpfs if it has enough space.
pub fn use_memory(command: &mut Command) {
    if std::env::var_os(SCRATCH).is_none()
        && let Some(memory) = usable_tmpfs()
    {
        command.env(SCRATCH, memory);
    }
}

fn usable_tmpfs() -> Option<&'static str> {
    let path = "/dev/shm";
    let listed = Command::new("stat")
        .args(["--file-system", "--format=%T %a %S", path])
        .output()
        .ok()?;
    let text = String::from_utf8_lossy(&listed.stdout).into_owned();
    let mut fields = text.split_whitespace();
    let kind = fields.next()?;
    let (free, block): (u64, u64) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
    (kind == "tmpfs" && free.saturating_mul(block) >= MIN_TMPFS_SPACE).then_some(path)
}

fn target_triple() -> String {
    let version = Command::new("rustc").arg("-vV").output();
    version
        .ok()
        .and_then(|output| {
            String::from_utf8_lossy(&output.stdout)
                .lines()
                .find_map(|line| line.strip_prefix("host: ").map(str::to_owned))
        })
        .unwrap_or_else(|| "x86_64-unknown-linux-gnu".to_owned())
}
