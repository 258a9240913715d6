//! Locates the built binaries, the PostgreSQL installations and the test tools.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

/// The path of one of our binaries: in `MATRIARCH_PROGRAMS`, or else in [`build_folder`].
pub fn binary_path(name: &str) -> Result<PathBuf> {
    if let Some(folder) = std::env::var_os("MATRIARCH_PROGRAMS") {
        return existing(PathBuf::from(folder).join(name));
    }
    Ok(build_folder(name)?.join(name))
}

/// The directory in which Cargo has built the binary `name`. Test executables are below it.
pub fn build_folder(name: &str) -> Result<PathBuf> {
    let executable = std::env::current_exe().context("find the running executable")?;
    let found = executable.ancestors().find(|it| it.join(name).is_file());
    found.map(Path::to_owned).with_context(|| {
        format!("{name} is not built (cargo build -p clusterd -p clusterd-guard -p clusterctl)")
    })
}

/// The path of the S3 mock server.
pub fn object_store() -> Result<PathBuf> {
    let program = cache().join("object-store/bin/moto_server");
    existing(program).context("no object store (cargo xtask setup fetches it)")
}

/// The S3 server of the backup benchmark.
pub fn seaweedfs() -> Result<PathBuf> {
    let program = cache().join("seaweedfs/bin/weed");
    existing(program).context("SeaweedFS is not installed (`cargo xtask bench backup` fetches it)")
}

/// The Nagios plugin for Patroni.
pub fn check_patroni() -> Result<PathBuf> {
    let program = cache().join("check-patroni/bin/check_patroni");
    existing(program).context("check_patroni is not installed (run `cargo xtask setup`)")
}

/// A Python interpreter with Grafana's SDK installed.
pub fn grafana_python() -> Result<PathBuf> {
    let program = cache().join("grafana/bin/python");
    existing(program).context("the Grafana SDK is not installed (run `cargo xtask setup`)")
}

/// The `bin` directory of a PostgreSQL major version; `None` selects the distribution's.
pub fn postgres_bin(major: Option<u32>) -> Result<PathBuf> {
    let distribution = PathBuf::from("/usr/lib/postgresql");
    let folder = match major {
        None => {
            let mut found: Vec<PathBuf> = std::fs::read_dir(&distribution)
                .into_iter()
                .flatten()
                .flatten()
                .map(|entry| entry.path().join("bin"))
                .filter(|bin| bin.join("postgres").exists())
                .collect();
            found.sort();
            found.pop().unwrap_or(distribution)
        }
        Some(major)
            if distribution
                .join(major.to_string())
                .join("bin/postgres")
                .exists() =>
        {
            distribution.join(major.to_string()).join("bin")
        }
        Some(major) => cache().join(format!("postgres-{major}/bin")),
    };
    // Resolve symlinks, which may lead through a directory that the user `postgres` cannot access.
    existing(folder.join("postgres"))
        .and_then(|program| {
            program
                .canonicalize()
                .context("resolve the path of postgres")
        })
        .and_then(|program| {
            program
                .parent()
                .map(Path::to_path_buf)
                .context("no parent directory")
        })
        .context("PostgreSQL is not installed (run `cargo xtask setup`)")
}

/// Where `cargo xtask` installs the software that does not come from apt.
pub fn cache() -> PathBuf {
    std::env::var_os("MATRIARCH_CACHE")
        .map_or_else(|| "/var/cache/matriarch-tests".into(), PathBuf::from)
}

/// Cargo's target directory, which also holds the logs of failed tests.
pub fn target_folder() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(
        || Path::new(env!("CARGO_MANIFEST_DIR")).join("../target"),
        PathBuf::from,
    )
}

fn existing(path: PathBuf) -> Result<PathBuf> {
    if path.exists() {
        Ok(path)
    } else {
        bail!("{} does not exist", path.display())
    }
}
