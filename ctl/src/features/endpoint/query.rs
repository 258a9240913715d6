//! `query`: executes psql against the selected member. psql connects directly and sets the exit
//! code.

use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use cluster_core::base::address::Address;
use cluster_host::shared_secrets::{self, Kind};

use super::args::{DsnRole, Query};
use super::info;
use crate::client::config::read_token;
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::host::{Existing, files, process};
use crate::options::Format;

/// The variables with which a user chooses a login for psql.
const LOGIN_VARIABLES: [&str; 4] = ["PGUSER", "PGPASSWORD", "PGPASSFILE", "PGSERVICE"];
/// The part of root's environment that PostgreSQL's user receives.
const INHERITED: [&str; 5] = ["TERM", "LANG", "LC_ALL", "PAGER", "PGOPTIONS"];

/// How root, which has no role of its own, logs in from a member's host.
enum Login {
    /// As the superuser, by peer authentication.
    Socket {
        os_user: String,
        program: PathBuf,
        conninfo: String,
    },
    /// As the application's role.
    Password { user: String, password: String },
    /// A witness has no credentials, and a prompt for the password of `root` would mislead.
    NoPrompt,
}

/// Replaces this process with psql. Returns only on failure.
///
/// # Errors
/// No member responds, the member does not exist, or psql is not installed.
pub async fn run(context: &Context, args: &Query) -> Result<(), CliError> {
    let mut conninfo = match &args.member {
        Some(name) => member_conninfo(context, name).await?,
        None => info::dsn_for_role(context, args.role).await?,
    };
    let mut psql = Command::new("psql");
    let mut file = args.file.clone();
    match root_login(context, args).await? {
        None => {}
        Some(Login::NoPrompt) => {
            psql.arg("--no-password");
        }
        Some(Login::Password { user, password }) => {
            psql.env("PGUSER", user).env("PGPASSWORD", password);
        }
        Some(Login::Socket {
            os_user,
            program,
            conninfo: socket,
        }) => {
            (psql, conninfo) = (process::command_as(&os_user, program)?, socket);
            let inherited = INHERITED.map(|name| Some((name, std::env::var_os(name)?)));
            psql.env_remove("LC_ALL")
                .envs(inherited.into_iter().flatten());
            // That user may not be able to read root's file.
            if let Some(path) = args.file.as_ref().filter(|path| path.as_os_str() != "-") {
                psql.stdin(File::open(path).map_err(|cause| files::error("read", path, cause))?);
                file = Some("-".into());
            }
        }
    }
    // Otherwise a script exits with 0 after a statement has failed.
    psql.arg("--set=ON_ERROR_STOP=1");
    match context.global.output {
        Format::Table => {}
        Format::Tsv => drop(psql.args(["--no-align", "--field-separator=\t"])),
        Format::Json | Format::Yaml => {
            let message = "query supports only the table and tsv formats, because psql cannot write JSON \
             or YAML";
            return Err(CliError::new(ExitKind::Usage, message));
        }
    }
    if let Some(sql) = &args.command {
        psql.arg("--command").arg(sql);
    }
    if let Some(file) = file {
        psql.arg("--file").arg(file);
    }
    // The last value of a parameter wins, in psql as in libpq.
    psql.arg("--dbname").arg(connection(&conninfo, args));
    let error = psql.exec();
    Err(CliError::new(
        ExitKind::Usage,
        format!("could not run psql ({error}); install the PostgreSQL client"),
    ))
}

/// `None` leaves the login to psql: the caller has chosen one, or is not root on a member's host.
async fn root_login(context: &Context, args: &Query) -> Result<Option<Login>, CliError> {
    let has_login = LOGIN_VARIABLES
        .iter()
        .any(|name| std::env::var_os(name).is_some())
        || std::env::home_dir().is_some_and(|home| home.join(".pgpass").exists());
    if has_login || !nix::unistd::Uid::effective().is_root() {
        return Ok(None);
    }
    let Ok(Some(Existing {
        name, peer, config, ..
    })) = Existing::read()
    else {
        return Ok(None);
    };
    let status = context.client.topology().await?;
    // The endpoints may be those of another cluster, which must not receive this one's password.
    let own = status
        .member(&name)
        .filter(|own| own.addresses().peer == peer);
    let (own, postgres) = match (own, config.postgres) {
        (Some(own), Some(postgres)) => (own, postgres),
        (Some(_), None) if args.username.is_none() => {
            eprintln!(
                "clusterctl: a witness has no database login; run this as root on the server's \
                 host, or pass --username"
            );
            return Ok(Some(Login::NoPrompt));
        }
        _ => return Ok(None),
    };
    let is_local = match (&args.member, args.role) {
        (Some(member), _) => *member == name,
        (None, DsnRole::Primary) => own.is_primary(),
        (None, DsnRole::Replica) => own.state == "streaming",
        (None, DsnRole::Any) => own.is_primary() || own.state == "streaming",
    };
    let may_be = |user: &str| args.username.as_deref().is_none_or(|given| given == user);
    let superuser = postgres.superuser.as_deref().unwrap_or("postgres");
    if may_be(superuser) {
        if is_local {
            let socket_dir = postgres
                .socket_dir
                .clone()
                .unwrap_or_else(|| config.state_dir.join("socket"));
            let (host, user) = (quoted(&socket_dir.to_string_lossy()), quoted(superuser));
            return Ok(Some(Login::Socket {
                os_user: postgres.user().to_owned(),
                program: postgres.bin_dir.join("psql"),
                conninfo: format!("host='{host}' port={} user='{user}'", postgres.port),
            }));
        }
        let primary = status
            .primary()
            .filter(|_| !matches!(args.role, DsnRole::Replica));
        let host = args.member.as_deref().or(primary).unwrap_or("another host");
        eprintln!(
            "clusterctl: the server is on {host}; run this there to log in as {superuser} \
             without a password"
        );
    }
    match (postgres.app_user, postgres.app_password_file) {
        (Some(user), Some(file)) if may_be(&user) => {
            eprintln!("clusterctl: logging in as {user}");
            let password =
                shared_secrets::current(&config.state_dir, Kind::AppPassword, read_token(&file)?);
            Ok(Some(Login::Password { user, password }))
        }
        _ => Ok(None),
    }
}

fn quoted(text: &str) -> String {
    text.replace('\\', "\\\\").replace('\'', "\\'")
}

fn connection(conninfo: &str, args: &Query) -> String {
    let user = args.username.as_deref();
    let user = user.map(|user| format!(" user='{}'", quoted(user)));
    format!(
        "{conninfo} dbname='{}'{}",
        quoted(&args.dbname),
        user.unwrap_or_default()
    )
}

async fn member_conninfo(context: &Context, name: &str) -> Result<String, CliError> {
    let status = context.client.topology().await?;
    let member = status.member(name);
    let address = member.and_then(|member| member.addresses().postgres.parse::<Address>().ok());
    match address {
        Some(address) => Ok(format!(
            "host={} port={} connect_timeout=5",
            address.host(),
            address.port()
        )),
        None => Err(CliError::new(
            ExitKind::Refused,
            format!(
                "member `{name}` does not exist or does not run PostgreSQL (see `clusterctl list`)"
            ),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_break_out_of_the_connection_string() {
        let args = Query {
            command: None,
            file: None,
            role: DsnRole::Primary,
            member: None,
            dbname: "a'b".to_owned(),
            username: Some("c d".to_owned()),
        };
        assert_eq!(
            connection("host=db1 port=5432", &args),
            "host=db1 port=5432 dbname='a\\'b' user='c d'"
        );
    }
}
