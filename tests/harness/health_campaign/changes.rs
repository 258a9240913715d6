//! Carries out each kind of step with the commands that an administrator would use.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::oracle::wait_for_answer;
use super::plan::Kind;
use super::site::{LOCALE, MEMBERS, REPOSITORY, Site, install_locale};
use super::verdict::{LIMIT, watch};
use crate::Cut;
use crate::cluster::member::{GRPC_PORT, POSTGRES_PORT};
use crate::debian::admin::psql;
use crate::status::Status;

const DROP_INS: &str = "/etc/clusterd/clusterd.toml.d";
/// Extensions with a type of the same name, which accepts the value `1`.
const EXTENSIONS: [&str; 3] = ["cube", "ltree", "seg"];

/// Removes a difference or an expected state.
pub type Removal = Box<dyn FnOnce(&Site) -> Result<()>>;

/// One change to the site.
pub struct Change<'a> {
    pub site: &'a mut Site,
    pub member: usize,
    pub primary: usize,
    /// The step's number, which makes names and values unique.
    pub number: usize,
    /// Receives the removal before the change is made, so that a failed change is removed too.
    pub removals: &'a mut Vec<Removal>,
}

impl Change<'_> {
    pub fn apply(&mut self, kind: Kind) -> Result<()> {
        let (name, number) = (MEMBERS[self.member], self.number);
        let host = self.site.hosts[self.member].clone();
        match kind {
            Kind::Setting => {
                self.site.work_mem_kb = 5000 + number;
                self.ctl(&format!(
                    "settings set parameters.work_mem={}kB",
                    self.site.work_mem_kb
                ))
            }
            Kind::RollingRestart => self.rolling_restart(),
            Kind::Restart => self.ctl(&format!("restart {name} --timeout 1min")),
            Kind::DaemonRestart => host.sh("systemctl restart clusterd").map(drop),
            Kind::Reboot => host.shut_down().and_then(|()| host.power_on()),
            Kind::PowerCut => host.power_off().and_then(|()| host.power_on()),
            Kind::ReplaceHost => self.replace_host(),
            Kind::AppPassword => {
                self.site.app_password = format!("password-{number}");
                self.sql(&format!("ALTER ROLE app PASSWORD 'password-{number}';"))
            }
            Kind::MemberPasswords => self.edit_all_and_reload(&format!(
                "echo replication-password-{number} >replication-password
                 echo rewind-password-{number} >rewind-password"
            )),
            Kind::AdminToken => self.rotate_admin_token(),
            Kind::Database => self.site.create_database(self.primary, "extra", "C.UTF-8"),
            Kind::Extension => self.sql(&format!(
                "SET ROLE app; CREATE EXTENSION IF NOT EXISTS {0};
                 CREATE TABLE typed_{number} AS SELECT '1'::{0};",
                EXTENSIONS[number % EXTENSIONS.len()]
            )),
            Kind::Locale => self.add_locale(),
            Kind::Slot => self.declare_slot(),
            Kind::Subscription => self.subscribe(),
            Kind::DelayedStandby => self.member_setting("apply_delay", "1h"),
            Kind::NoFailover => self.member_setting("nofailover", "true"),
            Kind::Maintenance => self.shell(
                &format!("clusterctl --yes maintenance on {name}"),
                &format!("clusterctl --yes maintenance off {name}"),
            ),
            Kind::MissingLocale => self.hide("/usr/lib/locale", LOCALE),
            Kind::MissingLibrary => self.hide("/usr/lib/postgresql/*/lib", "hstore.so"),
            // Unlike a remount, a new mount propagates to the units' mount namespaces.
            Kind::UnwritableRepository => self.shell(
                &format!(
                    "mount -o bind,ro /srv/shared/repository /mnt; mount --make-private /mnt
                     umount -l {REPOSITORY}; mount --bind /mnt {REPOSITORY}; umount /mnt"
                ),
                &format!("umount -l {REPOSITORY}; mount {REPOSITORY}"),
            ),
            Kind::UnmountedRepository => self.shell(
                &format!("umount -l {REPOSITORY}"),
                &format!("mount {REPOSITORY}"),
            ),
            Kind::DifferentKey => self.drop_in(&format!(
                "[backup]\nrepository = \"{REPOSITORY}\"\nrecipients = [\"{}\"]",
                self.site.recipient
            )),
            Kind::DifferentPassword => self
                .drop_in("postgres.replication_password_file = \"/etc/clusterd/rewind-password\""),
            Kind::BlockedDaemon => self.block(GRPC_PORT),
            Kind::BlockedPostgres => self.block(POSTGRES_PORT),
            Kind::StoppedDaemon => {
                self.shell("systemctl stop clusterd", "systemctl start clusterd")
            }
            Kind::DisabledUnit => self.shell(
                "systemctl disable clusterd clusterd-guard",
                "systemctl enable clusterd clusterd-guard",
            ),
            Kind::DifferentHook => {
                self.drop_in("callbacks.on_role_change.command = [\"/bin/true\"]")
            }
            Kind::AlterSystem => self.local_sql(
                "ALTER SYSTEM SET work_mem = '1MB'; SELECT pg_reload_conf();",
                "ALTER SYSTEM RESET work_mem; SELECT pg_reload_conf();",
            ),
            Kind::UndeclaredSlot => self.local_sql(
                "SELECT pg_create_logical_replication_slot('own', 'test_decoding');",
                "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots \
                 WHERE slot_name = 'own';",
            ),
        }
    }

    fn ctl(&self, arguments: &str) -> Result<()> {
        self.site.ctl(self.member, arguments).map(drop)
    }

    fn sql(&self, sql: &str) -> Result<()> {
        self.site.admin_sql(self.primary, sql).map(drop)
    }

    fn shell(&mut self, apply: &str, remove: &str) -> Result<()> {
        let (member, remove) = (self.member, remove.to_owned());
        self.removals.push(Box::new(move |site| {
            site.hosts[member].sh(&remove).map(drop)
        }));
        self.site.hosts[member].sh(apply).map(drop)
    }

    fn local_sql(&mut self, apply: &str, remove: &'static str) -> Result<()> {
        let member = self.member;
        self.removals.push(Box::new(move |site| {
            site.admin_sql(member, remove).map(drop)
        }));
        self.site.admin_sql(member, apply).map(drop)
    }

    fn member_setting(&mut self, key: &str, value: &str) -> Result<()> {
        let reset = format!(
            "clusterctl --yes settings set --member {} {key}=",
            MEMBERS[self.member]
        );
        self.shell(&format!("{reset}{value}"), &reset)
    }

    fn hide(&mut self, folder: &str, name: &str) -> Result<()> {
        self.shell(
            &format!("mv {folder}/{name} /root"),
            &format!("mv /root/{name} {folder}"),
        )
    }

    fn drop_in(&mut self, toml: &str) -> Result<()> {
        let (file, reload) = (
            format!("{DROP_INS}/different.toml"),
            "systemctl reload clusterd",
        );
        self.shell(
            &format!("mkdir -p {DROP_INS}; echo '{toml}' >{file}; {reload}"),
            &format!("rm {file}; {reload}"),
        )
    }

    fn block(&mut self, port: u16) -> Result<()> {
        let (member, hosts) = (self.member, &self.site.hosts);
        let others =
            [1, 2].map(|offset| hosts[(member + offset) % hosts.len()].address().to_owned());
        self.removals
            .push(Box::new(move |site| site.hosts[member].heal()));
        hosts[member].cut(&Cut::Inbound(others.to_vec(), port))
    }

    fn rolling_restart(&self) -> Result<()> {
        let value = (1000 + self.number).to_string();
        self.ctl(&format!(
            "settings set parameters.max_files_per_process={value}"
        ))?;
        self.restart_pending()?;
        for (member, name) in MEMBERS.iter().enumerate() {
            let actual = self.site.admin_sql(member, "SHOW max_files_per_process;")?;
            ensure!(actual == value, "{name} runs with {actual}, not {value}");
        }
        Ok(())
    }

    fn restart_pending(&self) -> Result<()> {
        watch(
            self.site,
            self.member,
            LIMIT,
            Duration::ZERO,
            Status::has_pending_restart,
        )?;
        self.ctl("restart --pending --timeout 1min")
    }

    fn replace_host(&mut self) -> Result<()> {
        let name = MEMBERS[self.member];
        self.site.hosts[self.member].power_off()?;
        let host = self.site.machines.add(&format!("{name}-{}", self.number))?;
        for locale in &self.site.locales {
            host.sh(&install_locale(locale))?;
        }
        let peer = format!("{}:{GRPC_PORT}", host.address());
        self.site.hosts[self.member] = host;
        self.site.ctl(
            self.primary,
            &format!("members replace {name} --peer {peer} --reason 'disk lost'"),
        )?;
        self.site.join(self.member, self.primary)
    }

    fn edit_all_and_reload(&self, script: &str) -> Result<()> {
        for host in &self.site.hosts {
            host.sh(&format!("mkdir -p {DROP_INS}; cd /etc/clusterd; {script}"))?;
        }
        self.ctl("reload")
    }

    fn rotate_admin_token(&self) -> Result<()> {
        self.edit_all_and_reload(&format!(
            "cp -p admin-token /root/old-token; cp -p admin-token next-token
             echo admin-token-of-step-{} >next-token
             echo 'security.alternate_admin_token_file = \"/etc/clusterd/next-token\"' >{DROP_INS}/token.toml",
            self.number
        ))?;
        self.edit_all_and_reload(&format!(
            "mv next-token admin-token; rm {DROP_INS}/token.toml"
        ))?;
        for host in &self.site.hosts {
            let code =
                host.sh("clusterctl --token-file /root/old-token token list >&2 || echo $?")?;
            ensure!(
                code.trim() == "6",
                "{} does not refuse the old token",
                host.name()
            );
        }
        Ok(())
    }

    fn add_locale(&mut self) -> Result<()> {
        let locale = format!("eo_X{}.utf8", self.number);
        for host in self.site.hosts.iter().chain([&self.site.outside]) {
            host.sh(&install_locale(&locale))?;
        }
        self.site.locales.push(locale.clone());
        self.site.create_database(self.primary, "extra", &locale)
    }

    /// Keeps at most two slots, so that a long run does not exhaust them.
    fn declare_slot(&mut self) -> Result<()> {
        if self.site.slots.len() == 2 {
            let oldest = self.site.slots.remove(0);
            self.ctl(&format!("settings set slots.{oldest}="))?;
        }
        let slot = format!("cdc_{}", self.number);
        self.ctl(&format!(
            "settings set 'slots.{slot}=logical app test_decoding'"
        ))?;
        let created = format!(
            "SELECT count(confirmed_flush_lsn) FROM pg_replication_slots WHERE slot_name = '{slot}';"
        );
        self.site.slots.push(slot);
        wait_for_answer("the slot is created", "1", || {
            self.site.admin_sql(self.primary, &created)
        })
    }

    fn subscribe(&mut self) -> Result<()> {
        let publisher = &self.site.outside;
        if !self.site.is_subscribed {
            psql(
                publisher,
                "dbname=postgres",
                "ALTER SYSTEM SET wal_level = logical; ALTER SYSTEM SET listen_addresses = '*';
                 CREATE TABLE feed (mark text); CREATE PUBLICATION feed FOR TABLE feed;",
            )?;
            publisher.sh(
                "cd /etc/postgresql/*/main; echo 'host all all samenet trust' >>pg_hba.conf
                 systemctl restart 'postgresql@*'",
            )?;
            self.sql("SET ROLE app; CREATE TABLE feed (mark text);")?;
        }
        self.site.is_subscribed = true;
        self.sql(&format!(
            "DROP SUBSCRIPTION IF EXISTS feed; TRUNCATE feed;
             CREATE SUBSCRIPTION feed CONNECTION 'host={} dbname=postgres' PUBLICATION feed;",
            publisher.address()
        ))
    }
}
