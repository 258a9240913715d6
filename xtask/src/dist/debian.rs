//! Builds the Debian package from the static files in `config/debian`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::contents::{self, BINARIES, Contents, debian_sources};
use super::files::{checksum, copy, copy_tree, create_parent, files_below, recreate, write};
use crate::run::{capture_stdout, repository, run};

/// Debian requires an address. The project has none, so this one is in a reserved domain.
const MAINTAINER: &str = "Matriarch maintainers <maintainers@matriarch.invalid>";

const SCRIPTS: [&str; 3] = ["postinst", "prerm", "postrm"];
const UNITS: [&str; 6] = [
    "clusterd.service",
    "clusterd-guard.service",
    "clusterd-endpoint.socket",
    "clusterd-endpoint@.service",
    "clusterd-pooler.service",
    "clusterd-vip.service",
];
const DOCS: &str = "usr/share/doc/matriarch";

/// Files of `config/debian` that are installed unchanged, with their destinations.
const STATIC_FILES: [(&str, &str); 3] = [
    ("copyright", "usr/share/doc/matriarch/copyright"),
    ("lintian-overrides", "usr/share/lintian/overrides/matriarch"),
    ("needrestart.conf", "etc/needrestart/conf.d/matriarch.conf"),
];

/// How the package's archives are compressed.
#[derive(Clone, Copy)]
pub enum Compression {
    /// The fastest that lintian accepts.
    Fast,
    /// Debian's default.
    Xz,
}

/// Builds the package and returns its path.
pub fn make(contents: &Contents, compression: Compression) -> Result<PathBuf> {
    // dpkg-shlibdeps expects the layout of a source package.
    let source = contents.folder.join("debian");
    let stage = source.join("matriarch");
    recreate(&source)?;
    write(&source.join("control"), "Source: matriarch\n")?;
    // A pre-release must sort before its release.
    let version = env!("CARGO_PKG_VERSION").replace('-', "~");
    let architecture = output("dpkg", &["--print-architecture"])?;
    install_binaries(contents, &stage)?;
    install_data(contents, &stage, &version)?;
    add_control_files(contents, &stage, &version, &architecture)?;
    // The docs link to the samples with relative paths.
    symlink("../../matriarch", stage.join(DOCS).join("config"))
        .context("could not link the samples into the documentation")?;
    // The result must not depend on the umask or on a setgid build directory.
    let mut chmod = Command::new("chmod");
    chmod.args(["-R", "u=rwX,go=rX,a-s"]).arg(&stage);
    run(chmod)?;
    let name = format!("matriarch_{version}_{architecture}.deb");
    let package = contents.folder.join(name);
    let mut build = Command::new("dpkg-deb");
    build.args(match compression {
        Compression::Fast => ["-Zgzip", "-z1"],
        Compression::Xz => ["-Zxz", "-z6"],
    });
    build.args(["--root-owner-group", "--build"]);
    build.arg(&stage).arg(&package);
    build.env("SOURCE_DATE_EPOCH", &contents.time);
    capture_stdout(build)?;
    Ok(package)
}

/// Fails if lintian reports an error.
pub fn lint(package: &Path) -> Result<()> {
    let mut lintian = Command::new("lintian");
    lintian.args(["--no-cfg", "--allow-root", "--fail-on", "error"]);
    lintian.arg(package);
    run(lintian)
}

/// Runs shellcheck on the maintainer scripts.
///
/// # Errors
/// shellcheck is missing or reports a problem.
pub fn check_scripts() -> Result<()> {
    let mut shellcheck = Command::new("shellcheck");
    shellcheck.args(SCRIPTS).current_dir(debian_sources());
    run(shellcheck)
}

fn install_binaries(contents: &Contents, stage: &Path) -> Result<()> {
    for binary in BINARIES {
        let destination = stage.join("usr/bin").join(binary);
        create_parent(&destination)?;
        let mut strip = Command::new("strip");
        strip.args(["--remove-section=.comment", "--strip-all", "-o"]);
        strip.arg(&destination).arg(contents.binaries.join(binary));
        run(strip)?;
    }
    Ok(())
}

fn install_data(contents: &Contents, stage: &Path, version: &str) -> Result<()> {
    for unit in UNITS {
        let destination = stage.join("lib/systemd/system").join(unit);
        copy(&repository().join("config").join(unit), &destination, 0o644)?;
    }
    for (file, destination) in STATIC_FILES {
        let destination = stage.join(destination);
        copy(&debian_sources().join(file), &destination, 0o644)?;
    }
    let share = stage.join("usr/share");
    contents::copy_docs(&stage.join(DOCS))?;
    contents::copy_config(&share.join("matriarch"))?;
    copy_tree(&contents.share, &share)?;
    // Debian's zsh searches site-functions only below /usr/local.
    let zsh = share.join("zsh");
    fs::rename(zsh.join("site-functions"), zsh.join("vendor-completions"))
        .context("could not move the zsh completions")?;
    let time = format!("--date=@{}", contents.time);
    let date = output("date", &["--utc", "--rfc-email", &time])?;
    let changelog = stage.join(DOCS).join("changelog");
    let text = render(
        "changelog",
        &[("VERSION", version), ("DATE", date.as_str())],
    )?;
    write(&changelog, &text)?;
    let mut gzip = Command::new("gzip");
    gzip.args(["--no-name", "--best"]).arg(changelog);
    gzip.args(files_below(&share.join("man"))?);
    capture_stdout(gzip).map(drop)
}

fn add_control_files(
    contents: &Contents,
    stage: &Path,
    version: &str,
    architecture: &str,
) -> Result<()> {
    let mut files = files_below(stage)?;
    let mut kibibytes = 0;
    for file in &files {
        kibibytes += fs::metadata(file)?.len().div_ceil(1024);
    }
    // dpkg records the checksums of conffiles itself.
    files.retain(|file| !file.starts_with(stage.join("etc")));
    let control = stage.join("DEBIAN");
    let sums = checksum("md5sum", stage, &files)?;
    write(&control.join("md5sums"), &sums)?;
    let sources = debian_sources();
    for script in SCRIPTS {
        copy(&sources.join(script), &control.join(script), 0o755)?;
    }
    let conffiles = control.join("conffiles");
    copy(&sources.join("conffiles"), &conffiles, 0o644)?;
    let (size, libraries) = (kibibytes.to_string(), libraries(contents, stage)?);
    let values = [
        ("VERSION", version),
        ("ARCHITECTURE", architecture),
        ("INSTALLED_SIZE", size.as_str()),
        ("LIBRARIES", libraries.as_str()),
    ];
    write(&control.join("control"), &render("control", &values)?)
}

/// The packages with the shared libraries that the binaries need, in the syntax of `Depends`.
fn libraries(contents: &Contents, stage: &Path) -> Result<String> {
    let mut command = Command::new("dpkg-shlibdeps");
    command.arg("-O").current_dir(&contents.folder);
    command.args(files_below(&stage.join("usr/bin"))?);
    let variables = capture_stdout(command)?;
    let depends = variables
        .lines()
        .find_map(|line| line.strip_prefix("shlibs:Depends="));
    depends
        .map(str::to_owned)
        .context("dpkg-shlibdeps found no dependency")
}

/// Reads a template and replaces each `@NAME@` with its value.
fn render(template: &str, values: &[(&str, &str)]) -> Result<String> {
    let path = debian_sources().join(template);
    let mut text =
        fs::read_to_string(&path).with_context(|| format!("could not read {}", path.display()))?;
    for (name, value) in values {
        text = text.replace(&format!("@{name}@"), value);
    }
    Ok(text.replace("@MAINTAINER@", MAINTAINER))
}

fn output(program: &str, arguments: &[&str]) -> Result<String> {
    let mut command = Command::new(program);
    command.args(arguments);
    Ok(capture_stdout(command)?.trim().to_owned())
}
