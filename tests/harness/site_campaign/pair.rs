//! The two installed sites.

use std::fs;

use anyhow::{Context, Result, ensure};

use super::load::{CONSUMER, SLOT};
use crate::clients::rows::{Rows, parse_rows};
use crate::debian::admin::{self, ctl, psql};
use crate::debian::{Machine, Machines};
use crate::status::Status;

/// The names of the members of each site.
const MEMBERS: [[&str; 3]; 2] = [["east1", "east2", "east3"], ["west1", "west2", "west3"]];
/// The CAs of both sites, for the clients.
const AUTHORITIES: &str = "/srv/shared/ca.crt";
pub const READ_ROWS: &str = "SELECT id FROM entries;";

/// One cluster.
pub struct Site {
    pub name: &'static str,
    pub members: &'static [&'static str],
    /// The current host of each member.
    pub hosts: Vec<Machine>,
}

/// Two paired sites, and a host outside both.
pub struct Pair {
    pub active: Site,
    pub passive: Site,
    /// Runs the clients and the restores.
    pub outside: Machine,
    /// The application's passwords. The last is the current one.
    pub passwords: Vec<String>,
    pub machines: Machines,
}

impl Site {
    fn boot(machines: &Machines, name: &'static str, members: &'static [&str]) -> Result<Self> {
        let hosts = members.iter().map(|member| machines.add(member));
        Ok(Self {
            name,
            members,
            hosts: hosts.collect::<Result<_>>()?,
        })
    }

    pub fn ctl(&self, arguments: &str) -> Result<String> {
        ctl(&self.hosts[0], arguments)
    }

    pub fn primary(&self) -> Result<usize> {
        Status::read(&self.hosts[0])?.primary(self.members)
    }

    pub fn primary_host(&self) -> Result<&Machine> {
        Ok(&self.hosts[self.primary()?])
    }

    pub fn repository(&self) -> String {
        format!("/srv/shared/{}", self.name)
    }

    pub fn addresses(&self) -> String {
        let addresses: Vec<&str> = self.hosts.iter().map(Machine::address).collect();
        addresses.join(",")
    }

    pub fn join(&self, member: usize, inviter: usize) -> Result<()> {
        let (host, inviter) = (&self.hosts[member], &self.hosts[inviter]);
        admin::join(host, self.members[member], inviter)
    }

    /// Creates the slot, which must not be in the settings, and waits until it can be read.
    pub fn declare_slot(&self) -> Result<()> {
        self.ctl(&format!(
            "settings set 'slots.{SLOT}=logical app test_decoding'"
        ))?;
        let primary = self.primary_host()?;
        let read = format!("SELECT FROM pg_logical_slot_peek_changes('{SLOT}', NULL, 1);");
        super::eventually("the slot exists", || psql(primary, "dbname=app", &read)).map(drop)
    }

    fn complete(&self) -> Result<()> {
        (1..self.hosts.len()).try_for_each(|member| self.join(member, 0))?;
        self.ctl(&format!("backup enable {}", self.repository()))
            .map(drop)
    }
}

impl Pair {
    /// Boots hosts that have only the package. `sizes` counts those of the active and the passive site.
    pub fn boot(sizes: [usize; 2]) -> Result<Self> {
        let machines = Machines::from_template(&format!(
            "{}\ninstall -d -o postgres -g postgres /srv/shared/east /srv/shared/west",
            admin::install_package()
        ))?;
        Ok(Self {
            active: Site::boot(&machines, "east", &MEMBERS[0][..sizes[0]])?,
            passive: Site::boot(&machines, "west", &MEMBERS[1][..sizes[1]])?,
            outside: machines.add("outside")?,
            passwords: Vec::new(),
            machines,
        })
    }

    /// Builds both sites as the guides say. The passive one gets no setting by hand.
    pub fn install(&mut self) -> Result<()> {
        let (east, first) = (&self.active, &self.active.hosts[0]);
        east.ctl("init --cluster east --timeout 2min")?;
        east.ctl("settings set parameters.wal_level=logical")?;
        east.ctl("restart east1 --timeout 1min")?;
        let schema = format!(
            "CREATE ROLE {CONSUMER} LOGIN REPLICATION PASSWORD '{CONSUMER}';
             SET ROLE app; CREATE TABLE entries (id bigint PRIMARY KEY);"
        );
        psql(first, "dbname=app", &schema)?;
        east.declare_slot()?;
        east.complete()?;
        self.follow()?;
        self.passive.complete()?;
        let read = |host: &Machine, file: &str| host.sh(&format!("cat /etc/clusterd/{file}"));
        let second = &self.passive.hosts[0];
        for file in ["cluster-secret", "admin-token", "ca.crt"] {
            let is_shared = read(first, file)? == read(second, file)?;
            ensure!(!is_shared, "both sites have the same {file}");
        }
        let authorities = read(first, "ca.crt")? + &read(second, "ca.crt")?;
        fs::write(self.machines.shared().join("ca.crt"), authorities)?;
        self.passwords = vec![read(first, "app-password")?.trim().to_owned()];
        Ok(())
    }

    /// Creates the passive site after a dry run and an interrupted run.
    fn follow(&self) -> Result<()> {
        let (east, host) = (&self.active, &self.passive.hosts[0]);
        let string = east.ctl("invite --site")?;
        fs::write(self.machines.shared().join("invitation"), string)?;
        let init = "clusterctl init --follow - --timeout 2min </srv/shared/invitation --cluster";
        require_refusal(host, &format!("{init} east"), "choose another name")?;
        host.sh(&format!("{init} west --dry-run; test ! -e /etc/clusterd"))?;
        host.sh(&format!(
            "{init} west & until [ -e /etc/clusterd/ca.crt ]; do kill -0 $!; sleep 0.05; done
             kill -KILL $!; wait $! || true"
        ))?;
        require_refusal(host, "clusterctl init", "with --follow")?;
        host.sh(&format!("{init} west"))?;
        let repeated = host.sh(&format!("{init} west -o json"))?;
        ensure!(repeated.contains("\"changed\": false"), "{repeated}");
        require_refusal(
            &self.outside,
            &format!("{init} north"),
            "string was refused",
        )?;
        require_refusal(&east.hosts[0], "clusterctl invite --site", "already paired")?;
        require_refusal(host, "clusterctl invite --site", "is a passive site")?;
        let audit = east.ctl("audit list -o json")?;
        for action in ["Enrollment/Enroll", "Sites/PairSite"] {
            ensure!(audit.contains(action), "the audit log lacks {action}");
        }
        Ok(())
    }

    pub fn exchange_roles(&mut self) {
        std::mem::swap(&mut self.active, &mut self.passive);
    }

    pub fn hosts(&self) -> Vec<Machine> {
        [&self.active.hosts[..], &self.passive.hosts[..]].concat()
    }

    pub fn password(&self) -> &str {
        self.passwords.last().map_or("", String::as_str)
    }

    /// The connection string of the clients, without a role.
    pub fn servers(&self) -> String {
        let hosts = [self.active.addresses(), self.passive.addresses()].join(",");
        format!("{} target_session_attrs=read-write", connection(&hosts))
    }

    /// Reads the table on one server, as the application.
    pub fn rows(&self, host: &Machine, password: &str) -> Result<Rows> {
        let server = connection(host.address());
        let connection = format!("{server} user=app password={password}");
        parse_rows(&psql(&self.outside, &connection, READ_ROWS)?)
            .with_context(|| format!("read the rows on {}", host.name()))
    }
}

/// Channel binding requires SCRAM over TLS.
fn connection(hosts: &str) -> String {
    format!(
        "host={hosts} dbname=app sslmode=verify-full sslrootcert={AUTHORITIES} \
         channel_binding=require connect_timeout=3 tcp_user_timeout=5000"
    )
}

fn require_refusal(host: &Machine, command: &str, cause: &str) -> Result<()> {
    let message = host.sh(&format!("! {command} 2>&1"))?;
    ensure!(message.contains(cause), "`{command}` printed: {message}");
    Ok(())
}
