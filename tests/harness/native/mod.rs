//! Small C helpers that need direct access to libc, libpq or the kernel. They are compiled on demand;
//! a C compiler is available because Rust needs one for linking.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

/// A C helper.
#[derive(Clone, Copy, Debug)]
pub enum Program {
    /// A preloaded library that skews the clock.
    WrongClock,
    /// A preloaded library that delays the flushing of WAL and of write probes.
    SlowSync,
    /// An executable that shuts down the file system at a path.
    CutPower,
    /// An executable that runs reconnecting libpq clients.
    LibpqClients,
}

/// Compiles a helper to the file `into`.
pub fn compile(program: Program, into: &Path) -> Result<()> {
    let (source, flags): (_, &[&str]) = match program {
        Program::WrongClock => (include_str!("wrong_clock.c"), &["-shared", "-fPIC"]),
        Program::SlowSync => (include_str!("slow_sync.c"), &["-shared", "-fPIC"]),
        Program::CutPower => (include_str!("cut_power.c"), &[]),
        Program::LibpqClients => (
            include_str!("libpq_clients.c"),
            &["-I/usr/include/postgresql", "-pthread", "-lpq"],
        ),
    };
    let mut compiler = Command::new("cc");
    compiler.args(["-O2", "-Wall", "-Werror", "-x", "c", "-"]);
    compiler.args(flags).arg("-o").arg(into);
    let mut child = compiler
        .stdin(Stdio::piped())
        .spawn()
        .context("start the C compiler (cc)")?;
    let mut input = child.stdin.take().context("no stdin pipe")?;
    input
        .write_all(source.as_bytes())
        .context("write to the C compiler")?;
    drop(input);
    let status = child.wait().context("wait for the C compiler")?;
    ensure!(status.success(), "could not compile {program:?}");
    Ok(())
}

/// Creates a copy of `bin` in `folder`, whose server runs with the `NAME=value` pairs of
/// `environment`. The daemon does not pass its own environment to PostgreSQL.
pub fn wrap_server(bin: &Path, folder: &Path, environment: &[String]) -> Result<()> {
    fs::create_dir_all(folder)?;
    for program in fs::read_dir(bin)? {
        let program = program?;
        std::os::unix::fs::symlink(program.path(), folder.join(program.file_name()))?;
    }
    let (server, wrapper) = (
        bin.join("postgres").canonicalize()?,
        folder.join("postgres"),
    );
    let (environment, server) = (environment.join(" "), server.display());
    fs::remove_file(&wrapper)?;
    fs::write(
        &wrapper,
        format!("#!/bin/sh\n{environment} exec {server} \"$@\"\n"),
    )?;
    Ok(fs::set_permissions(
        &wrapper,
        fs::Permissions::from_mode(0o755),
    )?)
}
