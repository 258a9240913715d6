//! Keeps the subscriptions of outdated data from connecting before they can be disabled.
//!
//! Their workers start at the promotion, and the catalog cannot be changed earlier. No reloadable
//! parameter stops them, but each must load `libpqwalreceiver`. An empty file of that name, first in
//! `dynamic_library_path`, makes that fail and affects no other library.

use std::collections::BTreeMap;

use crate::session::Text;
use crate::{ConfigFiles, Error, Postgres, durable_file, limits};

const DIRECTORY: &str = "subscriptions-on-hold";
const LIBRARY: &str = "libpqwalreceiver.so";

/// `ALTER SUBSCRIPTION` would wait for a worker whose commit waits for the first synchronous standby.
const DISABLE: &str =
    "UPDATE pg_subscription SET subenabled = false WHERE subenabled RETURNING subname::text";

impl ConfigFiles {
    /// Sets or lifts the hold. Setting it takes effect with the next reload.
    ///
    /// # Errors
    /// The file could not be written or removed.
    pub fn hold_subscriptions(&self, is_held: bool) -> Result<(), Error> {
        let directory = self.state_dir.join(DIRECTORY);
        let library = directory.join(LIBRARY);
        if is_held {
            durable_file::make_directory(&directory, self.owner)?;
            durable_file::write(&library, b"", self.owner)?;
        } else if library.exists() {
            durable_file::remove(&library)?;
        }
        Ok(())
    }

    /// Only for a server without an upstream, because a WAL receiver needs the library too.
    pub(super) fn add_subscription_hold(&self, parameters: &mut BTreeMap<String, String>) {
        let directory = self.state_dir.join(DIRECTORY);
        if directory.join(LIBRARY).exists() {
            let path = parameters.entry("dynamic_library_path".to_owned());
            path.or_insert_with(|| "$libdir".to_owned())
                .insert_str(0, &format!("{}:", directory.display()));
        }
    }
}

impl Postgres {
    /// Disables the enabled subscriptions of all databases, lifts the hold, and returns their names.
    pub async fn disable_subscriptions(&self) -> Result<Vec<String>, Error> {
        let rows = self
            .sessions()
            .query(limits::STATEMENT, DISABLE, &[])
            .await?;
        self.config().hold_subscriptions(false)?;
        Ok(rows.iter().map(|row| row.get::<_, Text>(0).0).collect())
    }
}
