//! Translates `pg_hba.conf` for the endpoint. PostgreSQL sees only a pooler's address, so the pooler
//! must apply the rules to its clients.
//!
//! The pooler always requires a SCRAM password, which satisfies every password method. So a rule with
//! such a method may be narrowed or left out. Any other rule becomes `reject`, and may only be widened.

use crate::features::settings::hba_rule::{Address, Name, Rule, Transport};

const METHOD: &str = "scram-sha-256";

/// The remedy for [`Translation::problems`].
pub const REMEDY: &str = "list the rule's databases, roles and networks explicitly, or move it after the \
    rules that admit the endpoint's clients";

/// The rules for PgBouncer's `auth_hba_file`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Translation {
    /// The lines, in matching order.
    pub lines: Vec<String>,
    /// The rules that had to be widened, so that they reject clients whom PostgreSQL admits.
    pub problems: Vec<String>,
    /// The rules whose clients cannot use the endpoint.
    pub notes: Vec<String>,
}

/// A field in the syntax that PgBouncer and PostgreSQL share.
struct Field {
    /// The entries that can be expressed.
    text: String,
    /// Whether there are no others.
    is_exact: bool,
}

impl Field {
    fn of_names(names: &[Name]) -> Field {
        let (mut entries, mut is_exact) = (Vec::new(), true);
        for name in names {
            match name {
                Name::All => entries.push("all".to_owned()),
                Name::Literal(name) => entries.push(format!("\"{name}\"")),
                Name::Pattern(keyword) if keyword == "sameuser" => entries.push(keyword.clone()),
                Name::Pattern(_) => is_exact = false,
                // The pooler refuses physical replication, because no line admits it.
                Name::Replication => {}
            }
        }
        let text = entries.join(",");
        Field { text, is_exact }
    }

    fn of_address(address: Option<&Address>) -> Field {
        let text = match address {
            Some(Address::All) => "all".to_owned(),
            // PgBouncer matches nothing if host bits are set.
            Some(Address::Network(network)) => network.trunc().to_string(),
            Some(Address::Named(_)) | None => String::new(),
        };
        let is_exact = !text.is_empty();
        Field { text, is_exact }
    }

    fn widened(&self) -> &str {
        if self.is_exact { &self.text } else { "all" }
    }
}

/// A rule that can match a client of the pooler.
struct PoolerRule {
    kind: &'static str,
    /// The database, the user and the address.
    fields: [Field; 3],
    takes_password: bool,
}

impl PoolerRule {
    fn of(rule: &Rule) -> Option<PoolerRule> {
        let matches = |transport| rule.transports.contains(&transport);
        let kind = match (matches(Transport::Plain), matches(Transport::Ssl)) {
            (true, true) => "host",
            (true, false) => "hostnossl",
            (false, true) => "hostssl",
            (false, false) => return None,
        };
        let fields = [
            Field::of_names(&rule.databases),
            Field::of_names(&rule.users),
            Field::of_address(rule.address.as_ref()),
        ];
        let takes_password = matches!(&rule.method[..],
            [method] if [METHOD, "md5", "password", "trust"].contains(&method.as_str()));
        let matches_nothing = fields.iter().any(|field| field.widened().is_empty());
        (!matches_nothing).then_some(PoolerRule {
            kind,
            fields,
            takes_password,
        })
    }

    fn admits(&self) -> bool {
        self.takes_password && self.fields.iter().all(|field| !field.text.is_empty())
    }
}

/// Translates the lines that the primary has for its clients.
pub fn translate(lines: &[String]) -> Translation {
    let mut result = Translation::default();
    // A widened rule does harm only if a later one admits clients.
    let mut widened = Vec::new();
    for line in lines.iter().map(|line| line.trim()) {
        let Some(rule) = Rule::parse(line) else {
            if !line.is_empty() && !line.starts_with('#') {
                result.lines.push("host all all all reject".to_owned());
                widened.push(
                    "PgBouncer cannot apply an include directive or an incomplete line".to_owned(),
                );
            }
            continue;
        };
        let Some(pooled) = PoolerRule::of(&rule) else {
            continue;
        };
        // Options can contain passwords.
        let shown = format!("`{}`", rule.with_options("").trim_end());
        let (kind, [databases, users, address]) = (pooled.kind, &pooled.fields);
        let is_exact = pooled.fields.iter().all(|field| field.is_exact);
        if pooled.admits() {
            let selectors = format!("{} {} {}", databases.text, users.text, address.text);
            result.lines.push(format!("{kind} {selectors} {METHOD}"));
            result.problems.append(&mut widened);
        } else if !pooled.takes_password {
            let selectors = [databases, users, address].map(Field::widened).join(" ");
            result.lines.push(format!("{kind} {selectors} reject"));
            widened.extend((!is_exact).then(|| format!("PgBouncer cannot match {shown}")));
        }
        if !pooled.takes_password && !rule.rejects() {
            let cause = "the endpoint accepts only passwords";
            result
                .notes
                .push(format!("{shown} admits no client: {cause}"));
        } else if pooled.takes_password && !is_exact {
            let cause = "PgBouncer cannot match groups, files, patterns or host names";
            result
                .notes
                .push(format!("{shown} does not fully apply: {cause}"));
        }
    }
    if !result.lines.iter().any(|line| line.ends_with(METHOD)) {
        let text = "no rule that PgBouncer can apply admits a client with a password";
        result.problems.push(text.to_owned());
    }
    result
}

/// The poolers, as a server sees them.
pub struct Poolers<'a> {
    /// Their networks.
    pub hosts: &'a [String],
    /// The server's superuser, quoted. No pooler logs in as it.
    pub superuser: &'a str,
    /// Whether the server is known to offer TLS, which a pooler then uses for every client.
    pub use_tls: bool,
}

/// Adds lines for the poolers' own connections, for the databases and roles that they admit. These
/// come as late as possible, so that direct clients keep their rules: before the next `reject`, or at
/// the end. Other programs on the poolers' hosts match them too, so they admit as little as they can.
pub fn admit_poolers(lines: Vec<String>, poolers: &Poolers) -> Vec<String> {
    let admits = |line: &String| Rule::parse(line).is_some_and(|rule| !rule.rejects());
    let last_admitting = lines.iter().rposition(admits);
    let (mut result, mut pending) = (Vec::new(), Vec::new());
    for (index, line) in lines.into_iter().enumerate() {
        let rule = Rule::parse(&line);
        if rule.as_ref().is_some_and(Rule::rejects) {
            result.append(&mut pending);
        }
        let pooled = rule.as_ref().and_then(PoolerRule::of);
        if let Some(pooled) = pooled.filter(PoolerRule::admits) {
            let [databases, users, _] = &pooled.fields;
            let kind = match poolers.use_tls || pooled.kind == "hostssl" {
                true => "hostssl",
                false => "host",
            };
            for host in poolers.hosts {
                let copy = format!("{kind} {} {} {host} {METHOD}", databases.text, users.text);
                if !pending.contains(&copy) {
                    pending.push(copy);
                }
            }
        }
        result.push(line);
        // Before this line, a rejection could hide a rule that admits the superuser.
        if Some(index) == last_admitting && !pending.is_empty() {
            let reject = |host| format!("host all {} {host} reject", poolers.superuser);
            result.extend(poolers.hosts.iter().map(reject));
        }
    }
    result.append(&mut pending);
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(text: &str) -> Vec<String> {
        text.split(';').map(|line| line.trim().to_owned()).collect()
    }

    #[test]
    fn a_rule_never_admits_more_at_the_pooler() {
        for (rule, expected) in [
            (
                "host all all 10.0.0.7/24 trust",
                "host all all 10.0.0.0/24 scram-sha-256",
            ),
            (
                "hostssl sameuser a,+b all md5",
                r#"hostssl sameuser "a" all scram-sha-256"#,
            ),
            (
                r#"hostnogssenc "all" a ::1 ffff:: password"#,
                r#"host "all" "a" ::/16 scram-sha-256"#,
            ),
            (
                "hostssl all a all scram-sha-256 clientcert=verify-ca",
                r#"hostssl all "a" all reject"#,
            ),
            (
                "hostnossl b +c 10.0.0.0/8 ldap",
                r#"hostnossl "b" all 10.0.0.0/8 reject"#,
            ),
            (
                "host samerole a .example.com reject",
                r#"host all "a" all reject"#,
            ),
            ("host all /^a all reject", "host all all all reject"),
            ("include more.conf", "host all all all reject"),
            ("host all all samenet scram-sha-256", ""),
            ("host replication all all trust", ""),
            ("hostgssenc all all all gss", ""),
            ("local all all peer", ""),
            ("# host all all all trust", ""),
        ] {
            assert_eq!(translate(&lines(rule)).lines.concat(), expected, "{rule}");
        }
    }

    #[test]
    fn a_widened_rule_is_a_problem_only_before_one_that_admits() {
        let (wide, admits) = (
            "host all +a all ldap ldapbindpasswd=hush",
            "host all all all md5",
        );
        let before = translate(&lines(&format!("{wide}; {admits}")));
        assert_eq!(
            before.problems,
            ["PgBouncer cannot match `host all +a all ldap`"]
        );
        let after = translate(&lines(&format!("{admits}; {wide}")));
        assert_eq!((after.problems.len(), after.notes.len()), (0, 1));
        assert_eq!(translate(&lines(wide)).problems.len(), 1);
    }

    #[test]
    fn poolers_are_admitted_after_the_rules_of_direct_clients_and_before_a_later_reject() {
        let rules =
            "host all a all reject; hostssl b all 10.1.0.0/16 md5; host all all 10.0.0.0/24 trust";
        let last = "host all all all reject";
        for (use_tls, kind) in [(false, "host"), (true, "hostssl")] {
            let added = format!(
                r#"host all boss 10.0.0.1/32 reject; hostssl "b" all 10.0.0.1/32 scram-sha-256;
                   {kind} all all 10.0.0.1/32 scram-sha-256"#
            );
            let poolers = Poolers {
                hosts: &lines("10.0.0.1/32"),
                superuser: "boss",
                use_tls,
            };
            let found = admit_poolers(lines(&format!("{rules}; {last}")), &poolers);
            assert_eq!(found, lines(&format!("{rules}; {added}; {last}")));
        }
    }
}
