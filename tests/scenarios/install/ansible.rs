//! The Ansible role: the life of a cluster on fresh Debian hosts, from one inventory.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::debian::{self, Machine, Machines};
use cluster_tests::{WAIT_TIMEOUT, wait_until};
use serde_json::{Map, Value, json};

const REPOSITORY: &str = "/srv/shared/first";
const BALANCER: &str = "lb";
const WITNESS: &str = "witness";
const NEWER_VERSION: &str = "999.0.0";

/// The control node and its inventory.
struct Control<'a> {
    machines: &'a Machines,
    members: Vec<&'static str>,
    variables: Value,
}

impl Control<'_> {
    /// Runs a playbook and returns its output.
    fn play(&self, playbook: &str) -> Result<String> {
        play(self.machines, &self.inventory()?, playbook)
    }

    /// Runs a playbook that must fail with `message`.
    fn refuses(&self, playbook: &str, message: &str) -> Result<()> {
        let error = self.play(playbook).err();
        let error = error.with_context(|| format!("{playbook} succeeded"))?;
        ensure!(format!("{error:#}").contains(message), "{error:#}");
        Ok(())
    }

    /// One line per host, in the order of `members`.
    fn inventory(&self) -> Result<String> {
        let mut lines = vec![format!("all:\n  vars: {}", self.variables)];
        for (group, names) in [
            ("matriarch", self.members.as_slice()),
            ("matriarch_haproxy", [BALANCER].as_slice()),
        ] {
            lines.push(format!("{group}:\n  hosts:"));
            for name in names {
                let machine = self.machines.get(name)?;
                let mut host = Map::new();
                host.insert("ansible_host".into(), json!(machine.address()));
                host.insert(
                    "ansible_ssh_executable".into(),
                    json!(ssh(self.machines, &machine)?),
                );
                if *name == WITNESS {
                    host.insert("matriarch_witness".into(), json!(true));
                }
                lines.push(format!("    {name}: {}", Value::Object(host)));
            }
        }
        Ok(lines.join("\n"))
    }

    /// Runs SQL as the application through HAProxy's write port, until it succeeds.
    fn sql(&self, password: &str, statement: &str) -> Result<String> {
        let balancer = self.machines.get(BALANCER)?;
        let target = format!(
            "host={} port=5000 user=app dbname=app connect_timeout=5",
            balancer.address()
        );
        wait_until(statement, WAIT_TIMEOUT, || {
            let mut psql = self.machines.outside("psql");
            psql.args(["-XAtq", "-c", statement, target.as_str()]);
            psql.env("PGPASSWORD", password.trim());
            let output = Host::run(psql).map_err(|error| format!("{error:#}"))?;
            Ok(output.trim().to_owned())
        })
    }

    fn insert(&self, password: &str, row: u32) -> Result<()> {
        let statement = format!("INSERT INTO kept VALUES ({row}) ON CONFLICT DO NOTHING");
        self.sql(password, &statement).map(drop)
    }
}

/// Runs a playbook with this inventory, and returns its output.
pub(super) fn play(machines: &Machines, hosts: &str, playbook: &str) -> Result<String> {
    let folder = machines.folder();
    let inventory = folder.join("inventory.yml");
    fs::write(&inventory, hosts)?;
    let playbooks = Path::new(env!("CARGO_MANIFEST_DIR")).join("../config/ansible");
    let mut command = machines.outside("ansible-playbook");
    command
        .args(["--verbose", "--inventory"])
        .arg(inventory)
        .arg(playbook)
        .current_dir(&playbooks)
        .env("ANSIBLE_CONFIG", playbooks.join("ansible.cfg"))
        .env("ANSIBLE_HOME", folder.join("ansible"))
        .env("ANSIBLE_NOCOLOR", "1")
        .env("ANSIBLE_SSH_ARGS", "-C")
        .env("LC_ALL", "C.UTF-8");
    Host::run(command)
}

/// Writes a stand-in for `ssh`, because the hosts run no sshd. The remote command is the last
/// argument, and exit status 255 means that the host is unreachable.
pub(super) fn ssh(machines: &Machines, machine: &Machine) -> Result<PathBuf> {
    let body = match machine.enter() {
        Ok(words) => format!(
            "for remote; do :; done\nexec '{}' sh -c \"$remote\"",
            words.join("' '")
        ),
        Err(_) => "echo 'No route to host' >&2\nexit 255".to_owned(),
    };
    let name = format!("ssh-{}", machine.name());
    let path = machines.folder().join(name);
    fs::write(&path, format!("#!/bin/sh\n{body}\n"))?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    Ok(path)
}

fn clusterctl(machine: &Machine, arguments: &str) -> Result<Value> {
    let output = machine.sh(&format!("clusterctl --output=json {arguments}"))?;
    serde_json::from_str(&output).with_context(|| format!("parse {output}"))
}

fn primary(machine: &Machine) -> Result<String> {
    let reply = clusterctl(machine, "wait --open")?;
    Ok(reply["primary"].as_str().context("no primary")?.to_owned())
}

/// The package with a higher version number. Only its control archive is rewritten.
fn newer_package(folder: &Path) -> Result<PathBuf> {
    let folder = folder.join("newer");
    fs::create_dir(&folder)?;
    let script = format!(
        "ar x \"$0\"
         dpkg-deb --control \"$0\" control
         sed -i 's/^Version: .*/Version: {NEWER_VERSION}/' control/control
         tar -czf control.tar.gz -C control .
         ar rcS newer.deb debian-binary control.tar.gz data.tar*"
    );
    let mut repack = Command::new("sh");
    repack.args(["-e", "-c", script.as_str()]);
    repack.arg(debian::package()?).current_dir(&folder);
    Host::run(repack)?;
    Ok(folder.join("newer.deb"))
}

/// Waits until everything that `primary` has committed is in the repository.
fn archive(primary: &Machine) -> Result<()> {
    let query = |sql: &str| primary.sh(&format!("cd /; sudo -u postgres psql -XAtc \"{sql}\""));
    query("SELECT pg_switch_wal()")?;
    let waiting = "SELECT name FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'";
    wait_until("the WAL is archived", WAIT_TIMEOUT, || {
        match query(waiting) {
            Ok(names) if names.trim().is_empty() => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
}

/// Builds three members and HAProxy, and returns the application's password.
fn build(control: &Control<'_>) -> Result<String> {
    let db1 = control.machines.get("db1")?;
    let output = control.play("site.yml")?;
    let password = db1.sh("cat /etc/clusterd/app-password")?;
    let invitation = db1.sh("clusterctl invite")?;
    // Every join string starts alike.
    let prefix = invitation.get(..16).context("a short join string")?;
    let journals = db1.sh("journalctl")? + &control.machines.get("db2")?.sh("journalctl")?;
    for secret in [password.trim(), prefix] {
        assert!(!output.contains(secret), "{output}");
        assert!(!journals.contains(secret), "{secret} is in a journal");
    }
    control.sql(&password, "CREATE TABLE IF NOT EXISTS kept (id int UNIQUE)")?;
    control.insert(&password, 1)?;
    let backups = clusterctl(&db1, "backup list")?;
    assert!(backups[0]["id"].is_string(), "{backups}");
    let settings = db1.sh("clusterctl settings show")?;
    assert!(settings.contains("daily 02:00"), "{settings}");

    let second = control.play("site.yml")?;
    let recap = second.split_once("PLAY RECAP").context("no recap")?.1;
    assert_eq!(recap.matches("changed=0 ").count(), 4, "{second}");
    Ok(password)
}

/// Adds a host at the top of the list, while the first member is not the primary.
fn extend(control: &mut Control<'_>) -> Result<()> {
    let db1 = control.machines.get("db1")?;
    let before = clusterctl(&db1, "status")?;
    db1.sh("clusterctl switchover --yes --to db2")?;
    let db4 = control.machines.add("db4")?;
    control.members.insert(0, "db4");
    control.play("site.yml")?;
    let after = clusterctl(&db4, "status")?;
    assert_eq!(after["cluster_id"], before["cluster_id"]);
    assert_eq!(after["voters_up"], 4, "{after}");
    let balancer = control.machines.get(BALANCER)?;
    let routes = balancer.sh("cat /etc/haproxy/haproxy.cfg")?;
    assert!(routes.contains(db4.address()), "{routes}");
    Ok(())
}

fn upgrade(control: &mut Control<'_>) -> Result<()> {
    let machines = control.machines;
    let last = primary(&machines.get("db1")?)?;
    control.variables["matriarch_package"] = json!(newer_package(machines.folder())?);
    let output = control.play("upgrade.yml")?;
    let final_step = output.rsplit("Install the package]").next();
    let final_step = final_step.context("no installation")?;
    assert!(
        final_step.contains(&format!("changed: [{last}]")),
        "{output}"
    );
    for name in &control.members {
        let version = machines
            .get(name)?
            .sh("pid=$(systemctl show -p MainPID --value clusterd)
             test \"$(readlink /proc/$pid/exe)\" = /usr/bin/clusterd
             dpkg-query -W -f '${Version}' matriarch")?;
        assert_eq!(version, NEWER_VERSION, "{name}");
    }
    Ok(())
}

/// Powers off the primary's host, writes a row, and then powers off the other hosts.
fn lose_every_host(control: &Control<'_>, password: &str) -> Result<()> {
    let machines = control.machines;
    let lost = primary(&machines.get("db1")?)?;
    machines.get(&lost)?.power_off()?;
    control.insert(password, 3)?;
    let survivors = control.members.iter().filter(|name| **name != lost);
    let survivors: Vec<Machine> = survivors
        .map(|name| machines.get(name))
        .collect::<Result<_>>()?;
    archive(&machines.get(&primary(&survivors[0])?)?)?;
    survivors.iter().try_for_each(Machine::power_off)
}

#[test]
fn ansible_builds_extends_upgrades_and_rebuilds_a_cluster() -> Result<()> {
    let machines = Machines::boot(&["db1", "db2", "db3", BALANCER])?;
    let mut control = Control {
        machines: &machines,
        members: vec!["db1", "db2", "db3"],
        variables: json!({
            "ansible_connection": "ssh",
            "ansible_user": "root",
            "ansible_python_interpreter": "/usr/bin/python3",
            "ansible_ssh_transfer_method": "piped",
            "matriarch_package": debian::package()?,
            "matriarch_apt_update": false,
            // Installing packages loads the machine, and must not cause a failover.
            "matriarch_preset": "lan",
            "matriarch_timeout": "4min",
            "matriarch_health_timeout": "2min",
            "matriarch_backup": { "repository": REPOSITORY },
        }),
    };
    let password = build(&control)?;
    // The extension also changes the drop-in of the running members.
    control.variables["matriarch_config"] = json!({ "tags": { "custom": { "rack": "a" } } });
    extend(&mut control)?;
    control.insert(&password, 2)?;
    upgrade(&mut control)?;

    control.variables["matriarch_restore"] = json!({ "repository": REPOSITORY });
    control.variables["matriarch_backup"] = json!({ "repository": "/srv/shared/second" });
    control.refuses("rebuild.yml", "db1 already holds data")?;
    lose_every_host(&control, &password)?;

    // The only reachable host is empty, and must not become a second cluster.
    let cold1 = machines.add("cold1")?;
    control.members.insert(0, "cold1");
    control.refuses("site.yml", "UNREACHABLE")?;
    cold1.sh("test ! -e /etc/clusterd")?;

    machines.add("cold2")?;
    machines.add(WITNESS)?;
    control.members = vec![WITNESS, "cold1", "cold2"];
    control.variables["matriarch_app_password"] = json!(password.trim());
    control.play("rebuild.yml")?;
    control.insert(&password, 4)?;
    let rows = control.sql(&password, "SELECT array_agg(id ORDER BY id) FROM kept")?;
    assert_eq!(rows, "{1,2,3,4}");
    assert_eq!(clusterctl(&cold1, "status")?["voters_up"], 3);
    let backups = clusterctl(&cold1, "backup list")?;
    assert!(backups[0]["id"].is_string(), "{backups}");
    machines.finish()
}
