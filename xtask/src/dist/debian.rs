//! Builds the Debian package from the static files in `config/debian`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::contents::{Contents, SCRIPTLETS, config_folder};
use super::files::{checksum, copy, files_below, recreate, write};
use super::package::{self, Compression, DOCS, with_functions};
use crate::run::{capture_stdout, run};

/// Debian requires an address. The project has none, so this one is in a reserved domain.
const MAINTAINER: &str = "Matriarch maintainers <maintainers@matriarch.invalid>";

const SCRIPTS: [&str; 3] = ["postinst", "prerm", "postrm"];

/// Files of `config/debian` that are installed unchanged, with their destinations.
const STATIC_FILES: [(&str, &str); 3] = [
    ("copyright", "usr/share/doc/matriarch/copyright"),
    ("lintian-overrides", "usr/share/lintian/overrides/matriarch"),
    ("needrestart.conf", "etc/needrestart/conf.d/matriarch.conf"),
];

/// Builds the package and returns its path.
pub fn make(contents: &Contents, compression: Compression) -> Result<PathBuf> {
    // dpkg-shlibdeps expects the layout of a source package.
    let source = contents.folder.join("debian");
    let stage = source.join("matriarch");
    recreate(&source)?;
    write(&source.join("control"), "Source: matriarch\n")?;
    let version = package::version();
    let architecture = output("dpkg", &["--print-architecture"])?;
    package::install(contents, &stage, "lib/systemd/system")?;
    install_data(contents, &stage, &version)?;
    add_control_files(contents, &stage, &version, &architecture)?;
    package::finish(&stage)?;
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
    shellcheck.args(["--external-sources", "--check-sourced"]);
    shellcheck.args(SCRIPTS).current_dir(sources());
    run(shellcheck)
}

fn install_data(contents: &Contents, stage: &Path, version: &str) -> Result<()> {
    for (file, destination) in STATIC_FILES {
        let destination = stage.join(destination);
        copy(&sources().join(file), &destination, 0o644)?;
    }
    // Debian's zsh searches site-functions only below /usr/local.
    let zsh = stage.join("usr/share/zsh");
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
    let functions = package::render(SCRIPTLETS, &[])?;
    for script in SCRIPTS {
        let path = control.join(script);
        write(&path, &with_functions(&render(script, &[])?, &functions))?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    }
    let conffiles = control.join("conffiles");
    copy(&sources().join("conffiles"), &conffiles, 0o644)?;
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

/// Renders a template in `config/debian`.
fn render(template: &str, values: &[(&str, &str)]) -> Result<String> {
    let text = package::render(&format!("debian/{template}"), values)?;
    Ok(text.replace("@MAINTAINER@", MAINTAINER))
}

fn sources() -> PathBuf {
    config_folder().join("debian")
}

fn output(program: &str, arguments: &[&str]) -> Result<String> {
    let mut command = Command::new(program);
    command.args(arguments);
    Ok(capture_stdout(command)?.trim().to_owned())
}
