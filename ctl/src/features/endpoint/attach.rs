//! `endpoint invite`, `attach` and `detach`: set up PgBouncer on an application host.

use std::path::Path;

use cluster_core::features::endpoint::dsn::{Dsn, Target};
use cluster_core::features::endpoint::state::pool_mode::PoolMode;
use cluster_core::features::endpoint::state::setting::DEFAULT_PORT;
use cluster_core::features::security::state::access::{Role, check_token_name};
use cluster_pooler::config::LOCAL_POOL_SIZE;
use cluster_pooler::services::has_systemd;
use cluster_proto::v1::{self, access_client::AccessClient};
use clusterd_guard::privileges::Account;
use serde_json::json;

use super::args::{Attach, Detach, InviteHost};
use super::attachment::{
    self, CLUSTER_FILE, KnownCluster, Login, OPTIONS_FILE, PoolerOptions, RUN_DIR, STATE_DIR,
};
use super::cluster::{connection_strings, fetch, warn_or_ask};
use super::logins::{rehearse, verify};
use super::serve;
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::host::systemd::{self, ATTACH, systemctl};
use crate::host::{files, pgbouncer, process, refused, usage};
use crate::installer::invite::find_endpoints;
use crate::installer::join::authority;
use crate::installer::join_string::{JoinString, Purpose};
use crate::options::Global;
use crate::output::Report;
use crate::request::requester;

/// The users that PgBouncer's packages create.
const USERS: [&str; 2] = ["pgbouncer", "postgres"];

pub(super) async fn invite(context: &Context, args: &InviteHost) -> Result<(), CliError> {
    let name = format!("endpoint-{}", args.name);
    check_token_name(&name).map_err(usage)?;
    let (endpoints, authority) = Box::pin(find_endpoints(&context.client)).await?;
    let message = v1::CreateTokenRequest {
        name: name.clone(),
        role: Role::Viewer.to_string(),
        lifetime_ms: None,
        by: requester(Some("application host")),
        dry_run: false,
    };
    let call = AccessClient::create_token;
    let token = Box::pin(context.client.change(None, message, call))
        .await?
        .token;
    let string = JoinString {
        endpoints,
        authority,
        token,
    }
    .encode(Purpose::Application)?;
    eprintln!(
        "Run `{}` on each host of the application. The string has the viewer role until you run \
         `clusterctl token revoke {name}`.",
        Purpose::Application.command()
    );
    context.write(&Report::single("join_string", &string))
}

fn require_root() -> Result<(), CliError> {
    if !nix::unistd::Uid::effective().is_root() || !has_systemd() {
        return Err(usage(
            "this command manages a service; run it as root, on a host with systemd",
        ));
    }
    Ok(())
}

fn not_attached() -> CliError {
    usage(
        "this host is not attached yet; give the string from `clusterctl endpoint invite`, and --passfile",
    )
}

/// What the operator has given, besides the options. It has no `Debug`, because it contains secrets.
pub(crate) struct Credentials {
    /// The output of `endpoint invite`.
    pub string: Option<JoinString>,
    /// The roles to admit.
    pub logins: Option<Vec<Login>>,
}

impl Credentials {
    /// Reads the string and the password file that `args` name.
    pub fn read(args: &Attach) -> Result<Credentials, CliError> {
        let string = args.string.as_ref();
        let string = string.map(|text| JoinString::read(text, Purpose::Application));
        let logins = args.passfile.as_deref().map(|path| {
            let text = cluster_host::text::read(path);
            attachment::parse_passfile(
                &text.map_err(|cause| usage(format!("--passfile: {cause}")))?,
            )
        });
        Ok(Credentials {
            string: string.transpose()?,
            logins: logins.transpose()?,
        })
    }

    /// The options that result from `args`. One that is not given keeps its `stored` value.
    fn options(
        &self,
        args: &Attach,
        stored: Option<&PoolerOptions>,
    ) -> Result<PoolerOptions, CliError> {
        let chosen = args.pooling.chosen();
        let chosen = chosen.map_err(|error| usage(error.for_flags()))?;
        let pool_mode = chosen.or(stored.map(|it| it.pool_mode.clone()));
        let pool_mode = pool_mode.unwrap_or(PoolMode::SESSION);
        let passwords = self.logins.as_ref().map(|all| {
            all.iter()
                .map(|it| (it.role.clone(), it.password.clone()))
                .collect()
        });
        let token = self.string.as_ref().map(|it| &it.token);
        let listen = args.listen.or(stored.map(|it| it.listen));
        let options = PoolerOptions {
            port: args
                .port
                .or(stored.map(|it| it.port))
                .unwrap_or(DEFAULT_PORT),
            listen: listen.unwrap_or_else(attachment::loopback),
            pool_size: args
                .pool_size
                .or_else(|| kept_pool_size(stored?, &pool_mode)),
            pool_mode,
            token: token
                .or(stored.map(|it| &it.token))
                .ok_or_else(not_attached)?
                .clone(),
            passwords: passwords
                .or(stored.map(|it| it.passwords.clone()))
                .ok_or_else(not_attached)?,
        };
        let mut named = args.pooling.transaction_role.iter();
        match named.find(|it| !options.passwords.contains_key(*it)) {
            Some(role) => Err(usage(format!(
                "--transaction-role: the password file has no role {role}"
            ))),
            None => Ok(options),
        }
    }

    /// Finds the cluster, and tests the token and the logins.
    async fn test(
        &self,
        options: &PoolerOptions,
        owner: &Account,
    ) -> Result<KnownCluster, CliError> {
        let client = match &self.string {
            Some(string) => Box::pin(authority::connect(string)).await?,
            None => attachment::load::<KnownCluster>(CLUSTER_FILE)?
                .ok_or_else(not_attached)?
                .client(&options.token),
        };
        let cluster = KnownCluster::of(fetch(&client).await?)
            .ok_or_else(|| refused("the cluster has no built-in CA"))?;
        let who = AccessClient::who_am_i;
        if !Box::pin(client.read(v1::WhoAmIRequest {}, who))
            .await?
            .actor
            .starts_with("token:")
        {
            let text =
                "the token has been revoked; get a new string with `clusterctl endpoint invite`";
            return Err(CliError::new(ExitKind::NotAllowed, text));
        }
        if let Some(logins) = &self.logins {
            let options = PoolerOptions {
                listen: attachment::loopback(),
                ..options.clone()
            };
            let config = options.pooler_config(options.port, &cluster);
            Box::pin(rehearse(&client, config, logins, owner)).await?;
        }
        Ok(cluster)
    }
}

fn store(name: &str, value: &impl serde::Serialize, owner: &Account) -> Result<(), CliError> {
    files::write_state(Path::new(STATE_DIR), name, &json!(value).to_string(), owner)
}

/// Runs the pooler in this process. A supervisor repeats the same command line, so options that are
/// not given have their defaults, and an unchanged pooler starts while the cluster is down.
pub(crate) async fn run_in_foreground(
    args: &Attach,
    mut given: Credentials,
) -> Result<(), CliError> {
    let owner = process::own_account()?;
    if owner.uid.is_root() {
        return Err(usage("PgBouncer does not run as root; use another user"));
    }
    if given.string.is_none() || given.logins.is_none() {
        return Err(usage(
            "--foreground needs the string and --passfile at every start",
        ));
    }
    let options = given.options(args, None)?;
    pgbouncer::check_version()?;
    pgbouncer::check_port(options.port)?;
    for directory in [STATE_DIR, RUN_DIR].map(Path::new) {
        tempfile::tempfile_in(directory)
            .map_err(|cause| files::error("write to", directory, cause))?;
    }
    let stored: Option<PoolerOptions> = attachment::load(OPTIONS_FILE)?;
    if stored.as_ref() != Some(&options) {
        // The string names the members and the CA of its time.
        given
            .string
            .take_if(|_| stored.as_ref().is_some_and(|it| it.token == options.token));
        let cluster = Box::pin(given.test(&options, &owner)).await?;
        for cost in options
            .pool_mode
            .costs(stored.as_ref().map(|it| &it.pool_mode))
        {
            warn_or_ask(true, "endpoint attach", &cost)?;
        }
        store(CLUSTER_FILE, &cluster, &owner)?;
        store(OPTIONS_FILE, &options, &owner)?;
    }
    // The driver takes existing files for those of a running PgBouncer.
    files::list(Path::new(RUN_DIR))?
        .iter()
        .try_for_each(|file| files::remove(file))?;
    Box::pin(serve::run()).await
}

/// Runs a query through this host's pooler.
pub(crate) async fn probe(database: Option<String>) -> Result<(), CliError> {
    let options: PoolerOptions = attachment::load(OPTIONS_FILE)?.ok_or_else(not_attached)?;
    let login = options.logins().pop().ok_or_else(not_attached)?;
    let verified = Box::pin(verify(&options.address()?, &Login { database, ..login })).await;
    verified.map_err(|cause| CliError::new(ExitKind::NotReady, cause))
}

pub(super) async fn attach(global: &Global, args: &Attach) -> Result<(), CliError> {
    let given = Credentials::read(args)?;
    if args.foreground {
        return Box::pin(run_in_foreground(args, given)).await;
    }
    // An invalid option is reported on any host.
    args.pooling
        .chosen()
        .map_err(|error| usage(error.for_flags()))?;
    require_root()?;
    let stored: Option<PoolerOptions> = attachment::load(OPTIONS_FILE)?;
    let options = given.options(args, stored.as_ref())?;
    let old_mode = stored.as_ref().map(|it| &it.pool_mode);
    pgbouncer::check_version()?;
    let owner = USERS.iter().find_map(|name| Account::by_name(name).ok());
    let owner = owner.ok_or_else(|| refused("this host has no user pgbouncer or postgres"))?;
    let binary_dir = systemd::binary_dir()?;
    if let Some(problem) = systemd::binary_dir_problem(&binary_dir) {
        return Err(refused(format!(
            "{problem}; install clusterctl in /usr/local/bin"
        )));
    }
    let is_running = systemd::is_active(ATTACH)?;
    if !is_running || stored.as_ref().is_none_or(|it| it.port != options.port) {
        pgbouncer::check_port(options.port)?;
    }
    let cluster = Box::pin(given.test(&options, &owner)).await?;
    let address = options.address()?;
    // The service follows changes of the passwords and the pool size without a restart.
    // That of an earlier release could not report that its pool mode is confirmed.
    let restarts = stored.as_ref().is_some_and(|it| {
        (it.listen, it.port) != (options.listen, options.port)
            || (&it.token, &it.pool_mode) != (&options.token, &options.pool_mode)
    });
    let mut costs = options.pool_mode.costs(old_mode);
    if restarts && old_mode.is_some_and(|it| it.effective() == options.pool_mode.effective()) {
        costs.push("PgBouncer restarts, which ends its connections".to_owned());
    }
    for cost in &costs {
        warn_or_ask(global.yes || args.dry_run, "endpoint attach", cost)?;
    }
    if args.dry_run {
        let text = format!("Would run PgBouncer at {address} in {ATTACH}. Nothing was changed.");
        return Report::single("text", &text).write(global.output);
    }
    pgbouncer::retire_unused_service()?;
    if restarts {
        systemctl(&["stop", ATTACH])?;
    }
    if restarts || !is_running {
        store(CLUSTER_FILE, &cluster, &owner)?;
    }
    store(OPTIONS_FILE, &options, &owner)?;
    systemd::install_attach_unit(&binary_dir, &owner.name)?;
    systemctl(&["enable", "--now", ATTACH])?;
    for login in given.logins.unwrap_or_else(|| options.logins()) {
        Box::pin(verify(&address, &login)).await.map_err(|cause| {
            let text = format!(
                "{ATTACH} is installed, but {cause}. See `journalctl -u {ATTACH}`, and then repeat this command"
            );
            CliError::new(ExitKind::Failed, text)
        })?;
    }
    let dsn = Dsn::new(vec![address.clone()], Target::Pooler);
    let human = format!(
        "PgBouncer follows the primary at {address}.\nPool mode: {}\n\n{}",
        options.pool_mode,
        connection_strings("Connection strings", &dsn)
    );
    let data = json!({ "dsn": dsn.libpq(), "url": dsn.url(), "jdbc": dsn.jdbc() });
    Report::record(human, data, ["dsn"], [&dsn.libpq()]).write(global.output)
}

/// Releases up to 0.4.0 also stored their default size, which is too small for sessions.
fn kept_pool_size(stored: &PoolerOptions, mode: &PoolMode) -> Option<u16> {
    let gains_sessions = stored.pool_mode.effective() == PoolMode::Transaction
        && mode.effective() != PoolMode::Transaction;
    stored
        .pool_size
        .filter(|size| !gains_sessions || *size != LOCAL_POOL_SIZE)
}

pub(super) fn detach(global: &Global, args: &Detach) -> Result<(), CliError> {
    require_root()?;
    let unit = systemd::local_unit(ATTACH);
    let text = if !unit.exists() && !Path::new(STATE_DIR).exists() {
        "This host is not attached.".to_owned()
    } else if args.dry_run {
        format!("Would stop and remove {ATTACH}, and remove {STATE_DIR}. Nothing was changed.")
    } else {
        warn_or_ask(
            global.yes,
            "endpoint detach",
            "PgBouncer stops, and applications that use it cannot connect",
        )?;
        if unit.exists() {
            systemctl(&["disable", "--now", "--no-reload", ATTACH])?;
            files::remove(&unit)?;
            systemctl(&["daemon-reload"])?;
        }
        let removed = cluster_host::files::remove_tree(Path::new(STATE_DIR));
        removed.map_err(|cause| files::error("remove", Path::new(STATE_DIR), cause))?;
        "This host is detached. Its token stays valid until `clusterctl token revoke`.".to_owned()
    };
    Report::single("text", &text).write(global.output)
}
