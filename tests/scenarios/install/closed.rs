//! Plants marked secrets and rows, takes installed hosts through their life cycle, and looks for the
//! marks wherever a stranger, a viewer, another local user or a webhook can look.

use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::debian::admin::{self, AS_POSTGRES, BIN, ctl, install_package};
use cluster_tests::debian::{Machine, Machines};
use cluster_tests::{WAIT_TIMEOUT, wait_until};
use prost::Message as _;

/// Begins every secret and row value, which only an admin may see.
const SECRET: &str = "MARKED";
/// Begins the settings and reasons, which need a role.
const PRIVATE: &str = "PRIVATE";
const SECRET_FILES: &str =
    "cluster-secret admin-token replication-password rewind-password app-password";
const AS_NOBODY: &str = "setpriv --reuid nobody --regid nogroup --clear-groups env -u HOME";

const SETTINGS: &str = "parameters.app.jwt_secret = MARKED-parameter
parameters.application_name = PRIVATE-parameter
hba.10 = hostssl all PRIVATE-role 192.0.2.7/32 scram-sha-256
hba.11 = hostssl all all 192.0.2.7/32 ldap ldapserver=192.0.2.8 ldapbasedn=x ldapbindpasswd=MARKED-ldap
";

/// Whatever evaluates these indexes fails, and quotes a row.
const ROWS: &str = "
CREATE TABLE cards (number text);
INSERT INTO cards SELECT 'MARKED-row-' || generate_series(1, 2000);
CREATE TABLE names AS TABLE cards;
CREATE FUNCTION raising(t text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN t; END';
CREATE FUNCTION casting(t text) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT length(t)';
CREATE INDEX ON cards (raising(number));
CREATE INDEX ON names (casting(number));
CREATE OR REPLACE FUNCTION raising(t text) RETURNS text IMMUTABLE LANGUAGE plpgsql
    AS $$BEGIN RAISE undefined_object USING MESSAGE = t; END$$;
CREATE OR REPLACE FUNCTION casting(t text) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT t::int';
CREATE EXTENSION amcheck;
";

const CHAT: &str = include_str!("../../harness/applications/programs/chat.py");

/// Records the host's traffic with other hosts, and the arguments of its processes.
const RECORDER: &str = r#"
import glob, os, socket, threading, time

def arguments():
    seen = set()
    with open("/root/arguments", "ab", buffering=0) as out:
        while True:
            for path in glob.glob("/proc/[0-9]*/cmdline"):
                try:
                    with open(path, "rb") as file:
                        line = file.read()
                except OSError:
                    continue
                if line not in seen:
                    seen.add(line)
                    out.write(line + b"\n")
            time.sleep(0.1)

os.umask(0o077)
threading.Thread(target=arguments).start()
packets = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
packets.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 26)
with open("/root/traffic", "ab", buffering=0) as out:
    while True:
        packet, (interface, *_) = packets.recvfrom(1 << 17)
        if interface != "lo":
            out.write(packet)
"#;

/// Writes a file that only root can read, so that its text is in no command line.
fn put(host: &Machine, name: &str, text: &str) -> Result<()> {
    let path = host.root().join("root").join(name);
    fs::write(&path, text)?;
    Ok(fs::set_permissions(
        path,
        fs::Permissions::from_mode(0o600),
    )?)
}

fn run_program(host: &Machine, name: &str, source: &str) -> Result<()> {
    put(host, name, source)?;
    host.sh(&format!(
        "systemd-run -q --unit={name} python3 /root/{name}"
    ))
    .map(drop)
}

fn eventually(what: &str, mut check: impl FnMut() -> Result<()>) -> Result<()> {
    wait_until(what, 3 * WAIT_TIMEOUT, || {
        check().map_err(|error| format!("{error:#}"))
    })
}

/// A `curl` command for every RPC and every route that can be read.
fn requests(address: &str) -> Result<Vec<String>> {
    let set = prost_types::FileDescriptorSet::decode(cluster_proto::FILE_DESCRIPTOR_SET)?;
    let mut all = Vec::new();
    for file in &set.file {
        for service in &file.service {
            all.extend(service.method.iter().map(|method| {
                let path = format!("{}.{}/{}", file.package(), service.name(), method.name());
                format!(
                    "--http2 -H content-type:application/grpc -H te:trailers --data-binary @/root/empty \
                     https://{address}:8009/{path}"
                )
            }));
        }
    }
    // Another test compares this file with the router.
    let routes = include_str!("../../../docs/reference/openapi.yaml").lines();
    for line in routes.filter(|line| line.starts_with("  /")) {
        let path = line.trim().split(':').next().unwrap_or_default();
        all.push(format!("-g 'https://{address}:8008{path}'"));
    }
    ensure!(all.len() > 100, "{all:?}");
    Ok(all)
}

struct Site {
    members: Vec<Machine>,
    stranger: Machine,
    /// The generated secrets, past and present.
    secrets: Vec<String>,
    /// Everything that a viewer has read.
    viewed: String,
}

impl Site {
    fn learn_secrets(&mut self) -> Result<()> {
        let script = format!("cd /etc/clusterd; for it in {SECRET_FILES}; do cat $it; echo; done");
        let printed = self.members[0].sh(&script)?;
        self.secrets
            .extend(printed.split_whitespace().map(str::to_owned));
        Ok(())
    }

    fn require_clean(&self, place: &str, text: &str, also: &[&str]) -> Result<()> {
        let marks = self.secrets.iter().map(String::as_str);
        for mark in marks.chain(also.iter().copied()) {
            let line = text.lines().find(|line| line.contains(mark));
            ensure!(line.is_none(), "{place} shows {mark}: {line:?}");
        }
        Ok(())
    }

    /// What `member` answers to every request from the stranger's host.
    fn ask(&self, member: &Machine, options: &str) -> Result<String> {
        let mut script = String::new();
        for request in requests(member.address())? {
            // A stream ends with the timeout.
            let _ = write!(script, " -ik -m 1 {options} {request} --next");
        }
        let script = script.trim_end_matches("--next");
        self.stranger.sh(&format!("curl -s {script} || true"))
    }

    fn look(&mut self, members: &[usize]) -> Result<()> {
        for member in members.iter().map(|index| &self.members[*index]) {
            let mut open = self.ask(member, "")?;
            ensure!(open.contains("patroni_primary"), "{open}");
            for command in ["status", "list", "topology", "dsn", "version"] {
                open += &member.sh(&format!("{AS_NOBODY} clusterctl {command}"))?;
            }
            self.require_clean("an anonymous reply", &open, &[PRIVATE, "SQLSTATE"])?;
            for command in ["settings show", "events", "history --follow"] {
                let script = format!("{AS_NOBODY} clusterctl {command} || echo $?");
                let code = member.sh(&script)?;
                ensure!(code.trim() == "6", "{command}: {code}");
            }
            let listed = member.sh(&format!("{AS_NOBODY} clusterctl members list -o json"))?;
            let has = |key: &str| listed.contains(&format!("\"{key}\""));
            ensure!(has("role") && !has("slots"), "{listed}");

            let mut viewed = self.ask(member, "-H @/root/viewer")?;
            for command in ["status --verbose", "history", "settings show", "dr status"] {
                let command = format!("{AS_POSTGRES} env -u HOME clusterctl {command}");
                viewed += &member.sh(&format!("{command} || [ $? != 6 ]"))?;
            }
            self.require_clean("a viewer's reply", &viewed, &[])?;
            self.viewed += &viewed;
        }
        Ok(())
    }

    fn require_clean_host(&self, host: &Machine) -> Result<()> {
        put(host, "marks", &self.secrets.join("\n"))?;
        let places = "/etc /run /srv /tmp /var/lib /var/log /var/tmp /dev/shm";
        let readable = host.sh(&format!(
            "{AS_NOBODY} grep -rlsFf - {places} </root/marks || true"
        ))?;
        ensure!(readable.is_empty(), "every user can read {readable}");
        let recorded = |name: &str| {
            let bytes = fs::read(host.root().join("root").join(name))?;
            anyhow::Ok(String::from_utf8_lossy(&bytes).into_owned())
        };
        let (arguments, traffic) = (recorded("arguments")?, recorded("traffic")?);
        ensure!(arguments.contains("walwriter") || arguments.contains("walreceiver"));
        self.require_clean("a command line", &arguments, &[])?;
        ensure!(traffic.len() > 1_000_000, "{} bytes", traffic.len());
        self.require_clean("the traffic", &traffic, &[])
    }
}

#[test]
fn no_secret_or_row_reaches_a_stranger_a_viewer_a_local_user_or_the_network() -> Result<()> {
    let machines = Machines::from_template(&install_package())?;
    let members = ["db1", "db2", "db3"].map(|name| machines.add(name));
    let mut site = Site {
        members: members.into_iter().collect::<Result<_>>()?,
        stranger: machines.add("stranger")?,
        secrets: vec![SECRET.to_owned()],
        viewed: String::new(),
    };
    let [db1, db2, db3, stranger] = ["db1", "db2", "db3", "stranger"].map(|it| machines.get(it));
    let (db1, db2, db3, stranger) = (db1?, db2?, db3?, stranger?);
    for host in &site.members {
        run_program(host, "recorder", RECORDER)?;
    }
    run_program(&stranger, "chat", CHAT)?;
    put(&stranger, "empty", "\0\0\0\0\0")?;

    // The rows exist before the other hosts clone them.
    ctl(&db1, &format!("init --address {}", db1.address()))?;
    site.learn_secrets()?;
    put(&db1, "rows", ROWS)?;
    db1.sh(&format!(
        "{AS_POSTGRES} {BIN}/psql -Xq -v ON_ERROR_STOP=1 app </root/rows"
    ))?;
    let invitation = ctl(&db1, "invite")?.trim().to_owned();
    for host in [&db2, &db3] {
        put(host, "invitation", &invitation)?;
        let address = host.address();
        ctl(host, &format!("join --address {address} </root/invitation"))?;
    }
    site.secrets.push(invitation);
    let viewer = ctl(&db1, "token create reader --role viewer")?;
    let header = format!("Authorization: Bearer {}", viewer.trim());
    put(&stranger, "viewer", &header)?;
    let hook = format!("http://{}:8080/hook", stranger.address());
    put(&db1, "hook", &hook)?;
    ctl(
        &db1,
        "webhook add chat --format slack --url-file /root/hook",
    )?;

    // A change that is refused, and then the rest of it.
    put(&db1, "settings", SETTINGS)?;
    let apply = "settings apply /root/settings --reason PRIVATE-reason";
    ensure!(
        ctl(&db1, apply).is_err(),
        "a password was accepted in a rule"
    );
    db1.sh("sed -i /ldap/d /root/settings")?;
    ctl(&db1, apply)?;

    // A client on another host needs TLS, with any string.
    let password = db1.sh("cat /etc/clusterd/app-password")?;
    let dsn = ctl(&db1, "dsn --dbname app --user app")?;
    let dsn = format!("{} password={}", dsn.trim(), password.trim());
    assert_eq!(admin::psql(&stranger, &dsn, "SELECT 1")?, "1");
    let plain = admin::psql(&stranger, &format!("{dsn} sslmode=disable"), "SELECT 1");
    ensure!(plain.is_err_and(|it| format!("{it:#}").contains("no encryption")));

    // The test restore evaluates the indexes.
    let (repository, copy) = ("/srv/shared/PRIVATE-backups", "/srv/shared/PRIVATE-copy");
    db1.sh(&format!(
        "install -d -o postgres -g postgres -m 700 {repository} {copy}"
    ))?;
    ctl(&db1, &format!("backup enable {repository} --copy {copy}"))?;
    let verified = ctl(&db1, "backup verify");
    println!("verification: {verified:?}");
    ctl(&db1, "snapshot create --plain")?;
    ctl(&db1, "scrub")?;
    site.look(&[0, 1])?;

    // So does the ANALYZE after a failover.
    ctl(&db1, "wait --streaming --timeout 2min")?;
    db1.power_off()?;
    eventually("the failure of ANALYZE", || {
        let status = ctl(&db2, "status")?;
        ensure!(status.contains("ANALYZE"), "{status}");
        Ok(())
    })?;
    site.look(&[1, 2])?;
    db1.power_on()?;
    run_program(&db1, "recorder", RECORDER)?;
    ctl(&db2, "wait --streaming --timeout 2min")?;

    ctl(
        &db1,
        "secret rotate replication-password app-password admin-token",
    )?;
    site.learn_secrets()?;
    ctl(&db1, "switchover --to db1 --reason PRIVATE-switchover")?;
    ctl(&db1, "pause --reason PRIVATE-pause")?;
    site.look(&[0])?;

    // The searches above would have found these.
    for mark in [
        "-role",
        "-parameter",
        "-reason",
        "-backups",
        "-copy",
        "-pause",
    ] {
        let mark = format!("{PRIVATE}{mark}");
        ensure!(site.viewed.contains(&mark), "a viewer cannot see {mark}");
    }
    ensure!(site.viewed.contains("SQLSTATE"), "no error was provoked");
    let chat = stranger.sh("journalctl -q -o cat -u chat")?;
    chat.find("db1").context("the webhook had no message")?;
    site.require_clean("the webhook", &chat, &[])?;
    for host in &site.members {
        site.require_clean_host(host)?;
    }
    machines.remove();
    Ok(())
}
