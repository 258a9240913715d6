//! Builds the RPM from `config/rpm/matriarch.spec`.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use super::contents::{Contents, SCRIPTLETS};
use super::files::{copy, recreate, write};
use super::package::{self, Compression, render, version, with_functions};
use crate::run::{capture_stdout, repository};

/// The files of an RPM, ready for packing.
pub struct Stage<'a> {
    contents: &'a Contents,
    /// rpmbuild's top directory.
    top: PathBuf,
}

impl<'a> Stage<'a> {
    /// Installs the files.
    pub fn new(contents: &'a Contents) -> Result<Self> {
        let top = contents.folder.join("rpm");
        recreate(&top)?;
        let stage = top.join("SOURCES");
        package::install(contents, &stage, "usr/lib/systemd/system")?;
        let license = stage.join("usr/share/licenses/matriarch/LICENSE");
        copy(&repository().join("LICENSE"), &license, 0o644)?;
        package::finish(&stage)?;
        Ok(Self { contents, top })
    }

    /// Builds the RPM with this release number, and returns its path.
    pub fn pack(&self, release: u32, compression: Compression) -> Result<PathBuf> {
        let (version, release) = (version(), release.to_string());
        let values = [("VERSION", version.as_str()), ("RELEASE", release.as_str())];
        // rpmbuild expands macros in scriptlets too.
        let functions = render(SCRIPTLETS, &[])?.replace('%', "%%");
        let text = with_functions(&render("rpm/matriarch.spec", &values)?, &functions);
        let spec = self.top.join("matriarch.spec");
        write(&spec, &text)?;
        let mut query = Command::new("rpmspec");
        query.args(["--query", "--queryformat=%{nvra}.rpm"]);
        query.arg(&spec);
        let name = capture_stdout(query)?;
        let folder = &self.contents.folder;
        let payload = match compression {
            Compression::Fast => "w1.zstdio",
            Compression::Xz => "w6.xzdio",
        };
        let mut build = Command::new("rpmbuild");
        for definition in [
            &format!("_topdir {}", self.top.display()),
            // Otherwise it creates a package database in the user's home directory.
            &format!("_dbpath {}/database", self.top.display()),
            &format!("_rpmdir {}", folder.display()),
            &format!("_rpmfilename {name}"),
            &format!("_binary_payload {payload}"),
            "_buildhost matriarch.invalid",
            "use_source_date_epoch_as_buildtime 1",
            "clamp_mtime_to_source_date_epoch 1",
        ] {
            build.args(["--define", definition]);
        }
        build.args(["--quiet", "-bb"]).arg(&spec);
        build.env("SOURCE_DATE_EPOCH", &self.contents.time);
        capture_stdout(build)?;
        Ok(folder.join(name))
    }
}
