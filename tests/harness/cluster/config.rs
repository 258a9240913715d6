//! Generates a member's `clusterd.toml`.

use std::path::Path;

use crate::cluster::member::{GRPC_PORT, HTTP_PORT, POSTGRES_PORT};

/// The admin token.
pub const TOKEN: &str = "a-token-of-the-tests-only-0123456789";
/// The cluster secret.
pub const SECRET: &str = "a-secret-of-the-tests-only-0123456789";
/// Password of every PostgreSQL role the tests use.
pub const PASSWORD: &str = "only-for-tests";

/// The line of `[security]` that keeps a new cluster from using TLS.
pub const PLAIN_TEXT: &str = "builtin_tls = false\n";

/// The socket of the guard's systemd unit.
pub const GUARD_SOCKET: &str = "/run/clusterd/guard.sock";

/// The values in one member's configuration.
#[derive(Debug)]
pub struct ConfigOptions<'a> {
    /// Name of the cluster.
    pub cluster: &'a str,
    /// Name of the member.
    pub member: &'a str,
    /// The member's address.
    pub address: &'a str,
    /// All members: name and address.
    pub members: &'a [(String, String)],
    /// The names of the witnesses.
    pub witnesses: &'a [String],
    /// The timing preset: `fast`, `lan` or `wan`.
    pub preset: &'a str,
    /// The listen address for gRPC and HTTP.
    pub listen: &'a str,
    /// The daemon's state directory.
    pub state_dir: &'a Path,
    /// The data directory.
    pub data_dir: &'a Path,
    /// Whether systemd starts the guard, as with the packaged units.
    pub has_guard_unit: bool,
    /// The directory of the PostgreSQL binaries.
    pub bin: &'a Path,
    /// Additional lines of `[security]`.
    pub security: &'a str,
    /// The lines of `[postgres]` that control access.
    pub access: &'a str,
}

/// Renders the configuration file.
pub fn clusterd_toml(options: &ConfigOptions<'_>) -> String {
    let ConfigOptions {
        cluster,
        member,
        address,
        preset,
        security,
        access,
        listen,
        ..
    } = options;
    let (state_dir, data_dir) = (options.state_dir.display(), options.data_dir.display());
    let bin = options.bin.display();
    let kind = |name: &str| {
        if options.witnesses.iter().any(|witness| witness == name) {
            "witness"
        } else {
            "database"
        }
    };
    let mut text = format!(
        r#"cluster = "{cluster}"
name = "{member}"
kind = "{}"
state_dir = "{state_dir}"
preset = "{preset}"

[listen]
grpc = "{listen}:{GRPC_PORT}"
http = "{listen}:{HTTP_PORT}"

[security]
cluster_secret = "{SECRET}"
admin_token = "{TOKEN}"
{security}"#,
        kind(member)
    );
    if let Ok(level) = std::env::var("MATRIARCH_LOG") {
        text.push_str(&format!("\n[log]\nlevel = \"{level}\"\n"));
    }
    if kind(member) == "database" {
        text.push_str(&format!(
            r#"
[postgres]
bin_dir = "{bin}"
data_dir = "{data_dir}"
listen = ["{address}"]
port = {POSTGRES_PORT}
os_user = "postgres"
superuser_password = "{PASSWORD}"
replication_password = "{PASSWORD}"
rewind_password = "{PASSWORD}"
{access}

[postgres.parameters]
# Killed servers must leave no shared memory outside their folders.
dynamic_shared_memory_type = "mmap"
"#
        ));
        if options.has_guard_unit {
            text.push_str(&format!(
                "\n[guard]\nstarted_by = \"service\"\nsocket = \"{GUARD_SOCKET}\"\n"
            ));
        }
    }
    for (name, address) in options.members {
        text.push_str(&format!(
            "\n[[members]]\nname = \"{name}\"\nkind = \"{}\"\npeer = \"{address}:{GRPC_PORT}\"\n",
            kind(name)
        ));
    }
    text.push('\n');
    text
}
