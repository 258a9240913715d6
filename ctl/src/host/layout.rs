//! Where a distribution's packages put a database, and how they are installed.

use std::path::{Path, PathBuf};

/// The conventions of a family of distributions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// Debian and Ubuntu. It also applies to any unknown distribution.
    Debian,
    /// RHEL, its rebuilds and Fedora, with the packages of the PostgreSQL project (PGDG).
    RedHat,
}

impl Layout {
    /// Every layout.
    pub const ALL: [Layout; 2] = [Layout::RedHat, Layout::Debian];

    /// The layout of this host's distribution.
    pub fn of_host() -> Layout {
        Layout::from_os_release(&std::fs::read_to_string("/etc/os-release").unwrap_or_default())
    }

    fn from_os_release(text: &str) -> Layout {
        let fields = text.lines().filter_map(|line| line.split_once('='));
        let mut names = fields
            .filter(|(key, _)| ["ID", "ID_LIKE"].contains(key))
            .flat_map(|(_, value)| value.split([' ', '"', '\'']));
        if names.any(|name| ["rhel", "fedora"].contains(&name)) {
            Layout::RedHat
        } else {
            Layout::Debian
        }
    }

    /// The home directory of the user `postgres`. It has a directory for each major version.
    pub fn home(self) -> &'static Path {
        Path::new(match self {
            Layout::Debian => "/var/lib/postgresql",
            Layout::RedHat => "/var/lib/pgsql",
        })
    }

    /// The name of the default data directory within a version's directory.
    pub fn data_name(self) -> &'static str {
        match self {
            Layout::Debian => "main",
            Layout::RedHat => "data",
        }
    }

    /// The default data directory.
    pub fn data_dir(self, major: u32) -> PathBuf {
        self.home().join(major.to_string()).join(self.data_name())
    }

    /// The command that installs a package.
    pub fn install(self, package: &str) -> String {
        match self {
            Layout::Debian => format!("apt-get install {package}"),
            Layout::RedHat => format!("dnf install {package}"),
        }
    }

    /// The command that installs the server of this major version, or of any.
    pub fn install_server(self, major: Option<u32>) -> String {
        self.install(&match (self, major) {
            (Layout::Debian, Some(major)) => format!("postgresql-{major}"),
            (Layout::Debian, None) => "postgresql".to_owned(),
            (Layout::RedHat, Some(major)) => format!("postgresql{major}-server"),
            (Layout::RedHat, None) => "postgresqlMAJOR-server".to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rebuilds_of_rhel_are_recognized_by_their_ancestors() {
        for (text, layout) in [
            ("ID=\"rhel\"\nID_LIKE=\"fedora\"\n", Layout::RedHat),
            ("ID=rocky\nID_LIKE=\"rhel centos\"\n", Layout::RedHat),
            ("ID=ol\nID_LIKE='fedora'\n", Layout::RedHat),
            ("ID=ubuntu\nID_LIKE=debian\nNAME=rhel\n", Layout::Debian),
            ("", Layout::Debian),
        ] {
            assert_eq!(Layout::from_os_release(text), layout, "{text}");
        }
    }
}
