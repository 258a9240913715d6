//! The access rules with which a new cluster admits its clients. They are ordinary settings.

use cluster_core::features::settings::access::{INITIAL_NUMBERS, initial_network, initial_rule};
use ipnet::IpNet;
use toml::{Table, Value};

use crate::exit::CliError;
use crate::host::config::Candidate;
use crate::host::{Member, Secrets, network, usage};

/// The rules for the values of `--allow`.
pub fn rules(networks: &[String]) -> Result<Vec<String>, CliError> {
    let rule = |text: &String| match network::parse_network(text) {
        Some(network) => Ok(initial_rule(&network)),
        None => Err(usage(format!(
            "--allow: `{text}` is not an IP address or a network such as 10.0.0.0/24"
        ))),
    };
    networks.iter().map(rule).collect()
}

/// The rules without `--allow`: the subnet of `address`.
pub fn default_rules(address: &str) -> Result<Vec<String>, CliError> {
    let subnet = network::subnet(address)?;
    if subnet
        .parse::<IpNet>()
        .is_ok_and(|it| it.prefix_len() == it.max_prefix_len())
    {
        eprintln!(
            "clusterctl: warning: this host's address is {subnet}, so no client on another host is \
             admitted.\nName the clients' network with --allow in the first `init`, or afterwards \
             run:\n    clusterctl settings set 'hba.10={}'",
            initial_rule("NETWORK/LENGTH")
        );
    }
    rules(&[subnet])
}

/// Makes `rules` initial settings of `member`. `inherited` are the rows of the settings that the
/// cluster takes from a backup or another site.
pub fn admit(
    member: &mut Member,
    rules: &[String],
    inherited: &[(String, String)],
) -> Result<(), CliError> {
    let lines = numbered(rules, inherited)?;
    if lines.is_empty() {
        return Ok(());
    }
    // Settings come first, and would admit clients whom the operator's own list refuses.
    let effective = Candidate::new(member, &Secrets::generate())?.effective()?;
    let both = effective.postgres.as_ref().zip(member.database.as_ref());
    if both.is_some_and(|(effective, generated)| effective.hba != generated.hba) {
        eprintln!(
            "clusterctl: warning: a drop-in sets postgres.hba, which replaces the rules for --allow \
             and for this host's subnet"
        );
        return Ok(());
    }
    eprintln!(
        "Access rules for clients, which `clusterctl settings show` lists and `settings set` changes:"
    );
    for (number, line) in &lines {
        eprintln!("    hba.{number} = {line}");
    }
    let settings = member
        .keys
        .entry("settings")
        .or_insert(Value::Table(Table::new()));
    if let Value::Table(settings) = settings {
        settings.insert("hba".to_owned(), Value::Table(lines));
    }
    Ok(())
}

fn numbered(rules: &[String], inherited: &[(String, String)]) -> Result<Table, CliError> {
    let is_free = |number: &u32| {
        inherited
            .iter()
            .all(|(key, _)| *key != format!("hba.{number}"))
    };
    let (mut numbers, mut lines) = (INITIAL_NUMBERS.filter(is_free), Table::new());
    for (index, rule) in rules.iter().enumerate() {
        let is_inherited = inherited.iter().any(|(key, line)| {
            key.starts_with("hba.") && initial_network(line) == initial_network(rule)
        });
        if !is_inherited && !rules[..index].contains(rule) {
            let number = numbers
                .next()
                .ok_or_else(|| usage("--allow: too many networks"))?;
            lines.insert(number.to_string(), rule.as_str().into());
        }
    }
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_rules_neither_replace_nor_repeat_inherited_ones() {
        let [old, new] = ["10.0.0.0/24", "10.1.0.0/24"].map(initial_rule);
        let inherited = [("hba.9000".to_owned(), old.clone())];
        let lines = numbered(&[old, new.clone(), new.clone()], &inherited).expect("few rules");
        assert_eq!(lines.len(), 1);
        assert_eq!(lines["9001"].as_str(), Some(new.as_str()));
    }
}
