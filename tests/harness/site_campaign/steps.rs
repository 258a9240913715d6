//! Carries out the steps, with the commands of the guides and runbooks.

use anyhow::{Result, ensure};

use super::load::SLOT;
use super::plan::{Promotion, Step, Survivor};
use super::{Run, eventually};
use crate::Cut;
use crate::debian::Machine;
use crate::debian::admin::{ctl, psql};

const HANDOFF: &str = "handoff database --reason 'site lost' --timeout 2min";
/// The number of rows by which the primary gets ahead of a server that is cut off.
const LEAD_ROWS: usize = 20;

impl Run {
    pub(super) fn apply(&mut self, step: Step) -> Result<()> {
        self.may_lose_slot = true;
        match step {
            Step::Switchover => {
                let plan = self.pair.active.ctl("site switchover --dry-run 2>&1")?;
                self.may_lose_slot = plan.contains(SLOT);
                self.pair.active.ctl("site switchover --timeout 2min")?;
                self.pair.exchange_roles();
            }
            Step::DemoteAndPromote => {
                let to = self.pair.passive.addresses();
                self.pair
                    .active
                    .ctl(&format!("demote-cluster --to {to}:5432"))?;
                self.pair.passive.ctl("promote-cluster")?;
                self.pair.exchange_roles();
            }
            Step::LoseSite(promotion) => self.lose_site(promotion)?,
            Step::LoseQuorum(survivor) => self.lose_quorum(survivor)?,
            Step::ChangePassword => {
                self.may_lose_slot = false;
                let password = format!("password-{}", self.number);
                let alter = format!("ALTER ROLE app PASSWORD '{password}';");
                psql(self.pair.active.primary_host()?, "dbname=app", &alter)?;
                self.load.clients().app_password.clone_from(&password);
                self.pair.passwords.push(password);
            }
            Step::ReplaceMember { is_active, member } => {
                self.may_lose_slot = false;
                self.replace_member(is_active, member)?;
            }
        }
        Ok(())
    }

    fn lose_site(&mut self, promotion: Promotion) -> Result<()> {
        let lost = self.pair.active.hosts.clone();
        // The link fails first, so that the site returns with commits that the other lacks.
        let others = self.pair.passive.hosts.iter();
        let link = Cut::Peers(others.map(|host| host.address().to_owned()).collect());
        lost.iter().try_for_each(|host| host.cut(&link))?;
        self.await_writes(LEAD_ROWS)?;
        lost.iter().try_for_each(Machine::power_off)?;
        lost.iter().try_for_each(Machine::heal)?;
        self.record_survivors(&self.pair.passive.hosts.clone())?;
        self.pair.passive.ctl(match promotion {
            Promotion::Handoff => HANDOFF,
            Promotion::Forced => "promote-cluster --reason 'site lost'",
        })?;
        self.pair.exchange_roles();
        self.await_writes(1)?;
        self.note("promoted");
        lost.iter().try_for_each(Machine::power_on)
    }

    fn lose_quorum(&mut self, kind: Survivor) -> Result<()> {
        let site = &self.pair.active;
        let (members, primary) = (site.members, site.primary()?);
        let survivor = (primary + usize::from(kind != Survivor::Primary)) % members.len();
        let host = site.hosts[survivor].clone();
        if kind == Survivor::LaggingStandby {
            host.cut(&Cut::Port(5432))?;
            self.await_writes(LEAD_ROWS)?;
        }
        // The primary goes first, so that it cannot step down in order.
        let lost = (0..members.len()).map(|offset| (primary + offset) % members.len());
        let lost: Vec<usize> = lost.filter(|member| *member != survivor).collect();
        for member in &lost {
            site.hosts[*member].destroy()?;
        }
        host.heal()?;
        // A surviving primary has every acknowledged row.
        if kind != Survivor::Primary {
            let hosts = [&self.pair.passive.hosts[..], std::slice::from_ref(&host)].concat();
            self.record_survivors(&hosts)?;
        }
        eventually("the status advises `recover` or `handoff`", || {
            let status = ctl(&host, "status 2>&1 || true")?;
            let advice = ["clusterctl recover", "clusterctl handoff"];
            ensure!(advice.iter().any(|it| status.contains(it)), "{status}");
            Ok(())
        })?;
        let names: Vec<&str> = lost.iter().map(|member| members[*member]).collect();
        let recover = format!("recover --lost {} --fenced", names.join(","));
        let is_active = match ctl(&host, &recover) {
            Ok(_) => true,
            Err(error) if format!("{error:#}").contains("clusterctl handoff") => {
                self.note("`recover` names the handoff");
                self.pair.passive.ctl(HANDOFF)?;
                self.pair.exchange_roles();
                ctl(&host, &recover)?;
                false
            }
            Err(error) => return Err(error),
        };
        self.await_writes(1)?;
        self.note("recovered");
        for member in lost {
            self.add_host(is_active, member)?;
            self.site(is_active).join(member, survivor)?;
        }
        Ok(())
    }

    fn replace_member(&mut self, is_active: bool, member: usize) -> Result<()> {
        let site = self.site(is_active);
        let (name, other) = (site.members[member], (member + 1) % site.hosts.len());
        if is_active && site.primary()? == member {
            site.ctl("switchover")?;
        }
        site.hosts[member].destroy()?;
        let host = self.add_host(is_active, member)?;
        let (site, address) = (self.site(is_active), host.address());
        // The lost member may have been the Raft leader.
        eventually("the site has a quorum", || {
            ctl(
                &site.hosts[other],
                &format!("members replace {name} --peer {address}:8009 --dry-run"),
            )
        })?;
        let replace = format!("members replace {name} --peer {address}:8009 --reason 'disk lost'");
        ctl(&site.hosts[other], &replace)?;
        site.join(member, other)
    }

    /// Boots a new host for a member, and gives the clients its address.
    fn add_host(&mut self, is_active: bool, member: usize) -> Result<Machine> {
        let name = format!("{}-{}", self.site(is_active).members[member], self.number);
        let host = self.pair.machines.add(&name)?;
        let pair = &mut self.pair;
        let site = if is_active {
            &mut pair.active
        } else {
            &mut pair.passive
        };
        site.hosts[member] = host.clone();
        self.load.clients().servers = self.pair.servers();
        Ok(host)
    }

    /// After the primary is lost: of the rows written so far, only those on `hosts` must survive.
    fn record_survivors(&mut self, hosts: &[Machine]) -> Result<()> {
        for host in hosts {
            let rows = eventually("a surviving member can be read", || {
                self.pair.rows(host, self.pair.password())
            })?;
            self.required.extend(rows);
        }
        self.at_risk_below = self.load.clients().next_id;
        Ok(())
    }
}
