//! Keeps a takeover from admitting clients that could not reach the old server. Its
//! `listen_addresses` may be all that protects a rule, and the members need another address.

use std::net::IpAddr;

use cluster_core::features::settings::hba_rule::Rule;

use super::{AssessmentInput, Findings, add_blocker};

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|it| it.is_loopback())
}

fn covers(listed: &str, host: &str) -> bool {
    let (wildcard, address) = (listed.parse::<IpAddr>(), host.parse::<IpAddr>());
    let has_family = match (wildcard, address) {
        (Ok(wildcard), Ok(address)) => {
            wildcard.is_unspecified() && wildcard.is_ipv4() == address.is_ipv4()
        }
        // Rules for the other family are rare, and were written to be used.
        (Ok(wildcard), Err(_)) => wildcard.is_unspecified(),
        (Err(_), _) => false,
    };
    listed == "*" || listed == host || has_family
}

fn split(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|it| !it.is_empty())
}

pub(super) fn check(input: &AssessmentInput<'_>, findings: &mut Findings) {
    let value = |name| {
        let mut parameters = input.facts.parameters.iter();
        parameters
            .find(|it| it.name == name)
            .map(|it| it.value.as_str())
    };
    let mode = value("unix_socket_permissions").and_then(|it| u32::from_str_radix(it, 8).ok());
    if let Some(mode) = mode.filter(|old| input.postgres.socket_mode & !old & 0o022 != 0) {
        add_blocker(
            &mut findings.blockers,
            format!(
                "the old server's socket has mode {mode:04o}, but the new one would admit more users"
            ),
            format!(
                "set postgres.socket_mode = \"{mode:04o}\", and postgres.socket_group if it has one"
            ),
        );
    }
    let old = value("listen_addresses").unwrap_or("localhost");
    let mut added = input
        .postgres
        .listen_addresses
        .iter()
        .flat_map(|it| split(it));
    let is_new = |host: &&str| !is_loopback(host) && !split(old).any(|it| covers(it, host));
    let Some(added) = added.find(is_new) else {
        return;
    };
    if split(old).all(is_loopback) {
        return restrict_to_loopback(findings);
    }
    let rules = findings
        .imported
        .hba
        .iter()
        .filter_map(|it| Rule::parse(it));
    for rule in rules.filter(Rule::trusts_other_hosts) {
        add_blocker(
            &mut findings.blockers,
            format!(
                "`{}` needs no password, and the server would also listen on {added}",
                rule.without_options()
            ),
            format!(
                "require a password in that rule, or add {added} to listen_addresses and restart the old server"
            ),
        );
    }
}

fn restrict_to_loopback(findings: &mut Findings) {
    for line in std::mem::take(&mut findings.imported.hba) {
        let Some(rule) = Rule::parse(&line) else {
            findings.imported.hba.push(line);
            continue;
        };
        let Some(lines) = rule.for_loopback() else {
            findings.imported.hba.push(line);
            continue;
        };
        findings.warnings.push(format!(
            "`{}` will admit no other host, because none could reach the old server; to admit them, \
             add the rule to the setting hba",
            rule.without_options()
        ));
        findings.imported.hba.extend(lines);
    }
}
