//! A cluster that keeps running: prints commands to paste, and the members whenever they change.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use cluster_core::base::address::Address;
use cluster_core::features::endpoint::dsn::{Dsn, Target};
use cluster_host::shell::quote;
use nix::unistd::Uid;

use super::cluster::Cluster;
use super::layout::{APP, MEMBERS};
use super::{processes, progress};
use crate::options::Format;
use crate::output::Report;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Runs until it is cancelled.
pub async fn run(cluster: &Cluster, format: Format) -> Result<()> {
    commands(cluster).write(format)?;
    progress("\nPress Ctrl-C to stop the cluster and remove its data.");
    let mut shown = String::new();
    loop {
        processes::reap();
        let members = members(cluster).await;
        if members != shown {
            progress(&members);
            shown = members;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// One line for each member, without the values that change constantly.
async fn members(cluster: &Cluster) -> String {
    let Ok(status) = cluster.status().await else {
        return "\n  No member is reachable.".to_owned();
    };
    let mut text = String::new();
    for (index, name) in MEMBERS.iter().enumerate() {
        let Some(member) = status.member(name) else {
            continue;
        };
        let (role, state) = (member.role().name(), &member.state);
        let timeline = member.timeline.map_or("-".to_owned(), |id| id.to_string());
        text += &format!("\n  {name}  {role:<13} {state:<12} timeline {timeline:<3}");
        if let Some(pid) = cluster.postmaster(index) {
            text += &format!(" to crash it: {}kill -9 {pid}", sudo());
        }
    }
    text
}

fn commands(cluster: &Cluster) -> Report {
    let (layout, programs) = (&cluster.layout, &cluster.programs);
    let (addresses, root) = (layout.addresses, layout.root().display());
    let server =
        |member| Address::new(&addresses.host(member).to_string(), addresses.postgres_port).ok();
    let dsn = Dsn {
        database: APP.to_owned(),
        user: Some(APP.to_owned()),
        ..Dsn::new(
            (0..MEMBERS.len()).filter_map(server).collect(),
            Target::Primary,
        )
    };
    let psql = format!(
        "{}{} '{} passfile={}'",
        prefix("PG", ""),
        quote_path(&programs.bin_dir.join("psql")),
        dsn.libpq(),
        layout.password_file().display(),
    );
    let clusterctl =
        prefix("CLUSTERCTL_", &format!("HOME={root} ")) + &quote_path(&programs.client);
    let page = format!("http://{}:{}/ui", addresses.host(0), addresses.http_port);
    let mut entries = vec![
        ("directory", "Logs and data", root.to_string()),
        ("web_page", "Open the web page", page),
        ("psql", "Connect to the current primary", psql),
        ("status", "Show the cluster", format!("{clusterctl} status")),
    ];
    if let Some(backup) = &programs.backup {
        let as_postgres = if Uid::effective().is_root() {
            "runuser -u postgres -- "
        } else {
            ""
        };
        let restore = format!(
            "{}{as_postgres}{} restore --repository {} --into {}/1 --start --bin-dir {} \
             --to \"$(date -u '+%F %T+00')\"",
            prefix("CLUSTERD_", ""),
            quote_path(backup),
            layout.repository().display(),
            layout.copies().display(),
            quote_path(&programs.bin_dir),
        );
        let title = "Restore a copy to a point in time (the last minute may not be archived yet; \
                     connect to the copy with -U postgres)";
        entries.push((
            "backup",
            "Take a backup",
            format!("{clusterctl} backup create"),
        ));
        entries.push(("restore", title, restore));
    }
    let paragraphs: Vec<String> = entries
        .iter()
        .map(|(_, title, value)| format!("{title}:\n  {value}"))
        .collect();
    let mut report = Report::single("text", &paragraphs.join("\n"));
    for (key, _, value) in entries {
        report.data[key] = value.into();
    }
    report
}

/// `sudo`, if the demo was started with it and the user's shell is therefore not root's.
fn sudo() -> &'static str {
    if Uid::effective().is_root() && std::env::var_os("SUDO_USER").is_some() {
        "sudo "
    } else {
        ""
    }
}

/// The start of a printed command. It unsets the user's variables whose names begin with `family`,
/// which are meant for another cluster, and adds `assignments`.
fn prefix(family: &str, assignments: &str) -> String {
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let mut options = String::new();
    for name in names.filter(|name| name.starts_with(family)) {
        options += &format!("-u {} ", quote(&name));
    }
    options += assignments;
    let env = if options.is_empty() { "" } else { "env " };
    format!("{}{env}{options}", sudo())
}

fn quote_path(path: &Path) -> String {
    quote(&path.to_string_lossy())
}
