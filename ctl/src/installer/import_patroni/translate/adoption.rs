//! The conversions that differ for `init` and `join`, which bring their own members, roles and TLS,
//! and import the access rules from the running server.

use super::member::required_name;
use super::translated::Translated;
use crate::installer::import_patroni::host::Host;
use crate::installer::import_patroni::source::Source;

impl Translated {
    /// Converts the names and the superuser. Patroni's other roles are left as they are, because its
    /// standbys use them until they have joined.
    pub(super) fn identity(&mut self, file: &mut Source, postgresql: &mut Source, host: &Host) {
        for (key, ours, kind) in [("scope", "cluster", "cluster"), ("name", "name", "member")] {
            if let Some(name) = required_name(file, postgresql, key, kind) {
                self.put("", ours, name);
            }
        }
        let mut roles = postgresql.map("authentication");
        let mut superuser = roles.map("superuser");
        let name = superuser.text("username");
        self.put(
            "postgres",
            "superuser",
            name.as_deref().unwrap_or("postgres"),
        );
        superuser.ignore(&superuser.keys());
        let mut replication = roles.map("replication");
        replication.ignore(&["username", "password"]);
        self.connection_options(&mut replication, host);
        roles.ignore(&["rewind"]);
    }
}

pub(super) fn rest_security(restapi: &mut Source, file: &mut Source) {
    restapi.skip(
        "certfile",
        "HTTPS uses the built-in CA, /etc/clusterd/ca.crt; health checks also work over HTTP",
    );
    for key in ["allowlist", "allowlist_include_members"] {
        restapi.skip(
            key,
            "set security.write_allowlist once all hosts have joined",
        );
    }
    restapi.skip_rest("changes need TLS and the admin token; see docs/guides/access-control.md");
    file.ignore(&["ctl"]);
}

/// The takeover imports the lines that are in effect.
pub(super) fn skip_imported(sources: [&mut Source; 3]) {
    for source in sources {
        source.ignore(&["pg_hba", "pg_ident"]);
    }
}
