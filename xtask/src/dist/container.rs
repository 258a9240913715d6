//! Builds the container image from `config/container/Containerfile`.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use clap::Args;

use super::contents::config_folder;
use super::files::recreate;
use super::package::install_binaries;
use crate::run::{find_program, run, target_folder};

/// Options of `cargo xtask image`.
#[derive(Args)]
pub struct Options {
    /// Give the image this name.
    #[arg(long, default_value = "localhost/matriarch:latest")]
    tag: String,
    /// Ship the binaries in this directory instead of building them.
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
    /// Start from this Debian 13 image instead of Docker Hub's.
    #[arg(long, value_name = "IMAGE")]
    base: Option<String>,
    /// Pass arguments to the engine's `build`, such as `--network host`.
    #[arg(last = true)]
    arguments: Vec<String>,
}

/// Builds the image, and prints its name.
///
/// # Errors
/// No container engine is installed, or a build fails.
pub fn make(options: &Options) -> Result<()> {
    let engine = find_program("podman").or_else(|| find_program("docker"));
    let mut build = Command::new(engine.context("neither podman nor docker is installed")?);
    let binaries = match &options.binaries {
        Some(binaries) => binaries.clone(),
        None => super::build()?,
    };
    let context = target_folder().join("image");
    recreate(&context)?;
    install_binaries(&binaries, &context.join("bin"))?;
    // Podman's default format has no health check.
    build.env("BUILDAH_FORMAT", "docker");
    build.args(["build", "--tag", &options.tag, "--file"]);
    build.arg(config_folder().join("container/Containerfile"));
    let version = env!("CARGO_PKG_VERSION");
    build.arg(format!(
        "--label=org.opencontainers.image.version={version}"
    ));
    build.args(
        options
            .base
            .iter()
            .map(|base| format!("--build-arg=BASE={base}")),
    );
    build.args(&options.arguments).arg(context);
    run(build)?;
    println!("{}", options.tag);
    Ok(())
}
