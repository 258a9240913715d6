//! Debian's Patroni with default timings and etcd on each member, and HAProxy on the application
//! host.

use std::fs;

use anyhow::{Context, Result, ensure};
use cluster_tests::applications::Target;
use cluster_tests::debian::Machine;
use cluster_tests::debian::admin::{BIN, psql};
use serde_json::{Value, json};

use super::deployment::{Deployment, Hosts, MEMBERS, Route, eventually, local_target};

/// The script that prepares every host.
pub const TEMPLATE: &str = "mkdir -p /etc/postgresql-common/createcluster.d
echo 'create_main_cluster = false' >/etc/postgresql-common/createcluster.d/none.conf
DEBIAN_FRONTEND=noninteractive apt-get install -qy --no-install-recommends \
    postgresql patroni python3-etcd etcd-server haproxy
systemctl disable --now etcd haproxy patroni
rm -rf /var/lib/etcd/default";

const SCOPE: &str = "bench";
const PASSWORD: &str = "benchmark";
const CONFIG: &str = "/etc/patroni/config.yml";
const HAPROXY_PORT: u16 = 5000;

/// The settings of `haproxy.cfg` in Patroni's repository. The servers follow.
const HAPROXY: &str = "global
    maxconn 100
defaults
    mode tcp
    retries 2
    timeout client 30m
    timeout connect 4s
    timeout server 30m
    timeout check 5s
listen stats
    mode http
    bind 127.0.0.1:7000
    stats enable
    stats uri /
listen primary
    bind 127.0.0.1:5000
    option httpchk
    http-check expect status 200
    default-server inter 3s fall 3 rise 2 on-marked-down shutdown-sessions
";

pub struct Patroni<'a> {
    hosts: &'a Hosts,
}

impl<'a> Patroni<'a> {
    pub fn install(hosts: &'a Hosts) -> Result<Self> {
        let cluster = Self { hosts };
        let mut haproxy = HAPROXY.to_owned();
        for host in &hosts.members {
            write(host, "/etc/default/etcd", &cluster.etcd_environment(host))?;
            write(host, CONFIG, &cluster.config(host)?.to_string())?;
            // Each etcd is ready only once it has a quorum.
            host.sh("systemctl enable --now --no-block etcd")?;
            let (name, address) = (host.name(), host.address());
            haproxy += &format!("    server {name} {address}:5432 maxconn 100 check port 8008\n");
        }
        // A Patroni that finds no etcd or no leader sleeps before it tries again.
        for host in &hosts.members {
            host.sh("systemctl start etcd && systemctl enable --now patroni")?;
            eventually("Patroni has a primary", || cluster.primary())?;
        }
        let create =
            format!("CREATE USER app PASSWORD '{PASSWORD}'; CREATE DATABASE app OWNER app;");
        psql(
            &hosts.members[cluster.primary()?],
            "dbname=postgres",
            &create,
        )?;
        write(&hosts.application, "/etc/haproxy/haproxy.cfg", &haproxy)?;
        hosts.application.sh("systemctl start haproxy")?;
        cluster.wait_until_healthy()?;
        Ok(cluster)
    }

    fn list(&self, item: impl Fn(&Machine) -> String) -> String {
        let items: Vec<String> = self.hosts.members.iter().map(item).collect();
        items.join(",")
    }

    fn etcd_environment(&self, host: &Machine) -> String {
        let (name, address) = (host.name(), host.address());
        let all = self.list(|peer| format!("{}=http://{}:2380", peer.name(), peer.address()));
        format!(
            "ETCD_NAME={name}\nETCD_INITIAL_CLUSTER={all}\n\
             ETCD_LISTEN_CLIENT_URLS=http://{address}:2379\n\
             ETCD_ADVERTISE_CLIENT_URLS=http://{address}:2379\n\
             ETCD_LISTEN_PEER_URLS=http://{address}:2380\n\
             ETCD_INITIAL_ADVERTISE_PEER_URLS=http://{address}:2380\n"
        )
    }

    /// Patroni's configuration. JSON is also YAML.
    fn config(&self, host: &Machine) -> Result<Value> {
        let at = |port: u16| format!("{}:{port}", host.address());
        let access = [
            "local all all peer",
            "host all all all scram-sha-256",
            "host replication replicator all scram-sha-256",
        ];
        Ok(json!({
            "scope": SCOPE,
            "name": host.name(),
            "restapi": {"listen": at(8008), "connect_address": at(8008)},
            "etcd3": {"hosts": self.list(|peer| format!("{}:2379", peer.address()))},
            "bootstrap": {
                "dcs": {"postgresql": {"use_pg_rewind": true, "pg_hba": access}},
                "initdb": [{"encoding": "UTF8"}, "data-checksums"],
            },
            "postgresql": {
                "listen": at(5432),
                "connect_address": at(5432),
                "data_dir": "/var/lib/postgresql/patroni",
                "bin_dir": host.sh(&format!("echo {BIN}"))?.trim(),
                "authentication": {
                    "superuser": {"username": "postgres", "password": PASSWORD},
                    "replication": {"username": "replicator", "password": PASSWORD},
                },
                // Shortens the set-up, and has no effect on an event.
                "basebackup": {"checkpoint": "fast"},
            },
        }))
    }

    /// `patronictl` exits with 0 even if the request failed, so callers check the effect.
    fn ctl(&self, arguments: &str) -> Result<String> {
        let command = format!("timeout 180 patronictl -c {CONFIG} {arguments} --force {SCOPE}");
        self.hosts.members[0].sh(&command)
    }

    /// Fails unless the member's REST API answers with 200.
    fn get(&self, member: usize, path: &str) -> Result<Value> {
        let address = self.hosts.members[member].address();
        let curl = format!("curl -sSf -m 0.5 http://{address}:8008{path}");
        Ok(serde_json::from_str(&self.hosts.application.sh(&curl)?)?)
    }

    /// `patronictl` selects members by their state in etcd, which lags behind their own.
    fn count_pending_restarts(&self) -> Result<usize> {
        let cluster = self.get(0, "/cluster")?;
        let members = cluster["members"].as_array().context("no members")?;
        let pending = members.iter().filter(|it| it["pending_restart"] == true);
        Ok(pending.count())
    }
}

impl Deployment for Patroni<'_> {
    fn hosts(&self) -> &Hosts {
        self.hosts
    }

    fn password(&self) -> &str {
        PASSWORD
    }

    fn routes(&self) -> Result<Vec<(Route, Target)>> {
        Ok(vec![(Route::Haproxy, local_target(HAPROXY_PORT, PASSWORD))])
    }

    fn units(&self) -> &'static str {
        "patroni.service"
    }

    fn primary(&self) -> Result<usize> {
        let found = (0..MEMBERS.len()).find(|member| self.get(*member, "/primary").is_ok());
        found.context("no member is the primary")
    }

    fn vip_holder(&self) -> Result<Option<usize>> {
        Ok(None)
    }

    fn switch_over(&self, target: Option<usize>) -> Result<()> {
        let to = target.map(|member| format!("--candidate {}", MEMBERS[member]));
        let output = self.ctl(&format!("switchover {}", to.unwrap_or_default()))?;
        ensure!(output.contains("Successfully switched over"), "{output}");
        Ok(())
    }

    fn set_shared_buffers(&self, megabytes: u32) -> Result<()> {
        self.ctl(&format!("edit-config --pg shared_buffers={megabytes}MB"))?;
        eventually("every member needs a restart", || {
            let count = self.count_pending_restarts()?;
            ensure!(count == MEMBERS.len(), "{count} do");
            Ok(())
        })
    }

    /// The standbys first, and then the primary in place.
    fn restart_pending(&self) -> Result<()> {
        for (role, expected) in [("replica", MEMBERS.len() - 1), ("primary", 1)] {
            let output = self.ctl(&format!("restart --pending --role {role}"))?;
            ensure!(output.matches("Success").count() == expected, "{output}");
        }
        Ok(())
    }

    fn wait_until_routed(&self) -> Result<()> {
        /// The column of HAProxy's statistics. A state that is about to change reads `UP 1/3`.
        const STATUS: usize = 17;
        eventually("HAProxy routes only to the primary", || {
            let primary = self.primary()?;
            let curl = "curl -sSf 'http://127.0.0.1:7000/;csv'";
            let statistics = self.hosts.application.sh(curl)?;
            for (member, name) in MEMBERS.iter().enumerate() {
                let prefix = format!("primary,{name},");
                let line = statistics.lines().find(|line| line.starts_with(&prefix));
                let state = line.and_then(|line| line.split(',').nth(STATUS));
                let expected = if member == primary { "UP" } else { "DOWN" };
                ensure!(state == Some(expected), "{name} is {state:?}");
            }
            Ok(())
        })
    }

    fn wait_until_healthy(&self) -> Result<()> {
        eventually("both standbys stream", || {
            let primary = self.primary()?;
            for member in (0..MEMBERS.len()).filter(|member| *member != primary) {
                let status = self.get(member, "/replica")?;
                ensure!(status["replication_state"] == "streaming", "{status}");
            }
            Ok(())
        })?;
        self.wait_until_routed()
    }
}

fn write(host: &Machine, path: &str, text: &str) -> Result<()> {
    let file = host.root().join(path.trim_start_matches('/'));
    fs::write(file, text).with_context(|| format!("write {path} on {}", host.name()))
}
