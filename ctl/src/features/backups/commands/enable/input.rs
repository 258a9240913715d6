//! Turns the arguments of `backup enable` into settings, and the secrets that stay out of them.

use std::path::Path;

use cluster_core::features::backups::state::repository::{
    BackupSetup, Destination, Store, recipient,
};
use cluster_proto::v1;

use crate::exit::{CliError, ExitKind};
use crate::features::backups::args::EnableBackups;

/// Applies the arguments to the `current` configuration. What they do not mention is kept.
pub(super) fn read(
    args: &EnableBackups,
    current: &BackupSetup,
) -> Result<(BackupSetup, Vec<v1::StoreSecrets>), CliError> {
    let (mut setup, mut secrets) = (current.clone(), Vec::new());
    let mut store = |text: &str, credentials: Option<&Path>, uses_host_role: bool| {
        let mut store: Store = text.parse().map_err(usage)?;
        let mut known = current.stores();
        let is_bare = store.options.is_empty() && !store.uses_host_role;
        if let Some(known) = known.find(|known| is_bare && known.is_at(&store.location)) {
            store = known.clone();
        }
        if !store.is_object_store() && (credentials.is_some() || uses_host_role) {
            return Err(usage(format!(
                "{text} is not an object store and takes no credentials"
            )));
        }
        if let Some(file) = credentials {
            let found = split_credentials(file, &mut store)?;
            if !found.options.is_empty() {
                if uses_host_role {
                    return Err(usage(
                        "with --host-role, the file may only have an endpoint, a region and similar options",
                    ));
                }
                store.uses_host_role = false;
                secrets.push(found);
            }
        }
        store.uses_host_role |= uses_host_role;
        Ok(store)
    };
    let main = store(
        &args.repository,
        args.credentials.as_deref(),
        args.host_role,
    )?;
    // A copy can take the place of a lost repository.
    setup.copies.retain(|copy| !copy.is_at(&main.location));
    setup.repository = Destination::Store(main);
    if let Some(text) = &args.copy {
        if text.contains(',') {
            return Err(usage("the location of a copy cannot contain a comma"));
        }
        let copy = store(text, args.copy_credentials.as_deref(), false)?;
        match setup
            .copies
            .iter_mut()
            .find(|known| known.is_at(&copy.location))
        {
            Some(known) => *known = copy,
            None => setup.copies.push(copy),
        }
    }
    if !args.recipient.is_empty() {
        let keys = args
            .recipient
            .iter()
            .map(|key| recipient(key).map_err(usage));
        setup.recipients = keys.collect::<Result<_, _>>()?;
    }
    Ok((setup, secrets))
}

/// Reads `--identity`. Without `--recipient`, adds the public keys that it names to `setup`.
pub(super) fn identity(args: &EnableBackups, setup: &mut BackupSetup) -> Result<String, CliError> {
    let Some(file) = &args.identity else {
        return Ok(String::new());
    };
    // The path is omitted, in case the key itself was given.
    let text = cluster_host::text::read(file)
        .map_err(|error| usage(format!("--identity: could not read the file: {error}")))?;
    if !text.contains("AGE-SECRET-KEY-") {
        return Err(usage(
            "--identity: the file has no private key (see `clusterd-backup key generate`)",
        ));
    }
    let named = text
        .lines()
        .filter_map(|line| line.strip_prefix("# public key:"));
    for key in named.filter(|_| args.recipient.is_empty()) {
        let key = recipient(key.trim()).map_err(usage)?;
        if !setup.recipients.contains(&key) {
            setup.recipients.push(key);
        }
    }
    if setup.recipients.is_empty() {
        return Err(usage(
            "--identity: the file does not name its public key; add --recipient",
        ));
    }
    Ok(text.to_owned())
}

/// Adds the file's public options to `store`, and returns the others.
fn split_credentials(file: &Path, store: &mut Store) -> Result<v1::StoreSecrets, CliError> {
    let name = file.display();
    let text = cluster_host::text::read(file)
        .map_err(|error| usage(format!("could not read {name}: {error}")))?;
    // The parser's message would quote a secret.
    let invalid = || {
        usage(format!(
            "{name}: expected lines of the form option = \"value\""
        ))
    };
    let table: toml::Table = toml::from_str(&text).map_err(|_| invalid())?;
    let mut secrets = v1::StoreSecrets {
        location: store.location.clone(),
        ..v1::StoreSecrets::default()
    };
    for (option, value) in table {
        let value = match value {
            toml::Value::String(text) => text,
            toml::Value::Integer(number) => number.to_string(),
            toml::Value::Boolean(switch) => switch.to_string(),
            _ => return Err(invalid()),
        };
        let option = option.to_ascii_lowercase();
        if Store::is_public_option(&option, &value) {
            store.options.insert(option, value);
        } else {
            secrets.options.insert(option, value);
        }
    }
    Ok(secrets)
}

fn usage(problem: impl ToString) -> CliError {
    CliError::new(ExitKind::Usage, problem.to_string())
}
