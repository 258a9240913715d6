//! Finds what would restart the old server behind clusterd's back: a systemd unit that is enabled
//! or has `Restart=`, or Debian's `start.conf`. Only reads files.

use std::fs;
use std::path::{Path, PathBuf};

use cluster_host::files;

use super::debian;

/// A mechanism that starts the old server automatically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Autostart {
    /// A description for the operator.
    pub description: String,
    /// How to disable it.
    pub fix: String,
}

/// Where systemd looks for units, most important first. Source: systemd.unit(5).
const UNIT_DIRECTORIES: [&str; 4] = [
    "etc/systemd/system",
    "run/systemd/system",
    "usr/lib/systemd/system",
    "lib/systemd/system",
];

/// Finds all such mechanisms. `root` is `/` except in tests.
pub fn find_autostarts(root: &Path, unit: Option<&str>, config_file: &Path) -> Vec<Autostart> {
    let mut found = Vec::new();
    if let Some(unit) = unit {
        if let Some(wanted_by) = enabled_in(root, unit) {
            found.push(Autostart {
                description: format!("systemd starts {unit} at boot ({})", wanted_by.display()),
                fix: format!("systemctl disable {unit} (the server keeps running)"),
            });
        }
        if let Some(value) = restart_policy(root, unit) {
            found.push(Autostart {
                description: format!(
                    "{unit} has Restart={value}: systemd would restart the server immediately"
                ),
                fix: format!(
                    "systemctl edit {unit}, and set Restart=no under [Service] (the server \
                     keeps running)"
                ),
            });
        }
    }
    if let Some(directory) = config_file.parent() {
        let file = directory.join("start.conf");
        let content = fs::read_to_string(&file).unwrap_or_default();
        let mut lines = content.lines().map(str::trim);
        if lines.any(|line| line == "auto") {
            found.push(Autostart {
                description: format!(
                    "{} is set to `auto`: postgresql.service starts the server at boot",
                    file.display()
                ),
                fix: format!("echo manual > {}", file.display()),
            });
        }
    }
    found
}

/// What would go wrong at boot: one of our `units` does not start, or the distribution starts a
/// server in `data_dir`.
pub fn boot_problems(root: &Path, units: &[String], data_dir: Option<&Path>) -> Vec<Autostart> {
    let mut found = Vec::new();
    for unit in units {
        let link = root.join(UNIT_DIRECTORIES[0]).join(unit).read_link();
        let is_masked = link.is_ok_and(|target| target == Path::new("/dev/null"));
        if is_masked || enabled_in(root, unit).is_none() {
            let unmask = if is_masked {
                format!("systemctl unmask {unit}; ")
            } else {
                String::new()
            };
            found.push(Autostart {
                description: format!("{unit} is not enabled to start at boot"),
                fix: format!("{unmask}systemctl enable {unit}"),
            });
        }
    }
    let Some(data_dir) = data_dir.and_then(|path| path.canonicalize().ok()) else {
        return found;
    };
    let is_ours = |path: &str| {
        Path::new(path)
            .canonicalize()
            .is_ok_and(|path| path == data_dir)
    };
    let names = |path: &str| files::names(&root.join(path)).unwrap_or_default();
    let mut rivals = names("etc/systemd/system/multi-user.target.wants");
    rivals.retain(|unit| {
        unit.starts_with("postgres")
            && unit_text(root, unit)
                .lines()
                .filter_map(|line| line.trim().strip_prefix("Environment="))
                .flat_map(str::split_whitespace)
                .filter_map(|word| word.trim_matches('"').strip_prefix("PGDATA="))
                .next_back()
                .is_some_and(is_ours)
    });
    for cluster in debian::clusters_in(root, &data_dir) {
        found.extend(find_autostarts(root, None, &cluster.config_file));
        let (version, name) = (cluster.version, cluster.name);
        rivals.push(format!("postgresql@{version}-{name}.service"));
    }
    rivals.retain(|unit| enabled_in(root, unit).is_some());
    found.extend(rivals.iter().map(|unit| Autostart {
        description: format!("{unit} starts a server in this member's data directory at boot"),
        fix: format!("systemctl disable {unit}"),
    }));
    found
}

/// The symbolic link by which the unit is enabled.
fn enabled_in(root: &Path, unit: &str) -> Option<PathBuf> {
    files::with_extension(&root.join("etc/systemd/system"), &["wants", "requires"])
        .ok()?
        .iter()
        .map(|path| path.join(unit))
        .find(|link| link.symlink_metadata().is_ok())
}

/// The effective `Restart=` of the unit and its drop-ins, if it applies to a clean exit.
fn restart_policy(root: &Path, unit: &str) -> Option<String> {
    unit_text(root, unit)
        .lines()
        .filter_map(|line| line.trim().strip_prefix("Restart="))
        .next_back()
        .filter(|value| ["always", "on-success"].contains(value))
        .map(str::to_owned)
}

/// The unit's file and its drop-ins, in the order in which they apply.
fn unit_text(root: &Path, unit: &str) -> String {
    let template = unit
        .split_once('@')
        .map(|(name, _)| format!("{name}@.service"));
    let names: Vec<&str> = std::iter::once(unit).chain(template.as_deref()).collect();
    let mut texts = Vec::new();
    let unit_file = names
        .iter()
        .flat_map(|name| UNIT_DIRECTORIES.map(|directory| root.join(directory).join(name)))
        .find_map(|path| fs::read_to_string(path).ok());
    texts.extend(unit_file);
    for name in names.iter().rev() {
        for directory in UNIT_DIRECTORIES.iter().rev() {
            texts.extend(drop_ins(&root.join(directory).join(format!("{name}.d"))));
        }
    }
    texts.join("\n")
}

fn drop_ins(directory: &Path) -> Vec<String> {
    let paths = files::with_extension(directory, &["conf"]).unwrap_or_default();
    paths
        .iter()
        .filter_map(|path| fs::read_to_string(path).ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(root: &Path, path: &str, text: &str) {
        let path = root.join(path);
        fs::create_dir_all(path.parent().expect("parent directory")).expect("made");
        fs::write(path, text).expect("written");
    }

    #[test]
    fn finds_enabled_restarting_unit_and_autostart_cluster() {
        let directory = tempfile::tempdir().expect("temporary directory");
        let root = directory.path();
        let unit = "postgresql@15-main.service";
        let config = root.join("etc/postgresql/15/main/postgresql.conf");
        assert_eq!(find_autostarts(root, Some(unit), &config), []);
        write(
            root,
            "etc/systemd/system/multi-user.target.wants/postgresql@15-main.service",
            "",
        );
        write(
            root,
            "lib/systemd/system/postgresql@.service",
            "[Service]\nRestart=always\n",
        );
        write(
            root,
            "etc/postgresql/15/main/start.conf",
            "# comment\nauto\n",
        );
        let found = find_autostarts(root, Some(unit), &config);
        let fixes: Vec<&str> = found
            .iter()
            .map(|autostart| autostart.fix.as_str())
            .collect();
        assert!(fixes[0].starts_with("systemctl disable postgresql@15-main.service"));
        assert!(fixes[1].starts_with("systemctl edit"));
        assert!(fixes[2].starts_with("echo manual > "));
        write(
            root,
            "etc/systemd/system/postgresql@15-main.service.d/override.conf",
            "[Service]\nRestart=no\n",
        );
        assert_eq!(find_autostarts(root, Some(unit), &config).len(), 2);
        write(root, "etc/postgresql/15/main/start.conf", "manual\n");
        assert_eq!(find_autostarts(root, None, &config), []);
    }

    #[test]
    fn only_our_units_may_start_on_our_data() {
        let directory = tempfile::tempdir().unwrap();
        let (root, wants) = (
            directory.path(),
            "etc/systemd/system/multi-user.target.wants",
        );
        let fixes = || {
            Vec::from_iter(
                boot_problems(root, &["clusterd.service".to_owned()], Some(root))
                    .into_iter()
                    .map(|found| found.fix),
            )
        };
        assert_eq!(fixes(), ["systemctl enable clusterd.service"]);
        write(root, &format!("{wants}/clusterd.service"), "");
        write(root, &format!("{wants}/postgresql-15.service"), "");
        write(root, "etc/postgresql/15/main/start.conf", "auto\n");
        for (data, problems) in [("/", 0), (root.to_str().unwrap(), 2)] {
            write(
                root,
                "etc/postgresql/15/main/postgresql.conf",
                &format!("data_directory = '{data}' # x"),
            );
            write(
                root,
                "lib/systemd/system/postgresql-15.service",
                &format!("Environment=PGDATA={data}/"),
            );
            assert_eq!(fixes().len(), problems, "{:?}", fixes());
        }
    }

    #[test]
    fn a_unit_that_restarts_only_after_a_crash_is_no_obstacle() {
        let directory = tempfile::tempdir().expect("temporary directory");
        write(
            directory.path(),
            "usr/lib/systemd/system/pg.service",
            "Restart=on-failure\n",
        );
        assert_eq!(
            find_autostarts(directory.path(), Some("pg.service"), Path::new("/x/y")),
            []
        );
    }
}
