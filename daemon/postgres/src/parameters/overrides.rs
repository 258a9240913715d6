//! Finds what keeps the running server from using the configured parameters.

use std::collections::BTreeMap;

use cluster_core::features::settings::parameters::managed;
use cluster_core::features::settings::secrets::mask_value;

use crate::datadir::state::AUTO_CONF;
use crate::session::Text;
use crate::{ConfigInputs, ENDPOINT_GROUP, Error, Postgres, limits};

/// The values that take precedence over our file ($1), and their sources: another file, a file that
/// has lost the line but was not reloaded, or a role other than the members' ($2) and the poolers'
/// ($3), or a database.
/// `pg_settings` alone would not do: it hides custom parameters and those that our session sets.
/// An empty name stands for an error with which PostgreSQL ignores all files.
const SOURCES: &str = "\
WITH files AS (SELECT * FROM pg_file_settings), \
other AS (SELECT * FROM (SELECT DISTINCT ON (1) lower(name) AS name, setting, sourcefile \
  FROM files WHERE name IS NOT NULL ORDER BY 1, seqno DESC) last WHERE sourcefile <> $1) \
SELECT name, setting, sourcefile FROM other \
UNION ALL SELECT lower(name), current_setting(name), sourcefile || ' (until a reload)' FROM pg_settings \
  WHERE sourcefile <> $1 AND NOT pending_restart AND lower(name) NOT IN (SELECT name FROM other) \
UNION ALL SELECT lower(split_part(item, '=', 1)), substr(item, strpos(item, '=') + 1), \
    'ALTER ' || coalesce(nullif(concat_ws(' IN ', 'ROLE ' || quote_ident(rolname), \
      'DATABASE ' || quote_ident(datname)), ''), 'ROLE ALL') \
  FROM pg_db_role_setting CROSS JOIN LATERAL unnest(setconfig) item \
    LEFT JOIN pg_authid r ON r.oid = setrole LEFT JOIN pg_database d ON d.oid = setdatabase \
  WHERE coalesce(rolname::text, '') <> ALL ($2::text[]) \
    AND NOT starts_with(coalesce(rolname::text, ''), $3) \
UNION ALL SELECT '', '', concat(sourcefile, ' line ', sourceline) FROM files \
  WHERE error IS NOT NULL AND NOT EXISTS (SELECT FROM files WHERE applied) \
ORDER BY 3";

/// How many sources are named for one parameter. There can be one for each role.
const MAX_SOURCES: usize = 3;

/// The values that do not come from the settings.
#[derive(Debug, Default)]
pub struct Overrides {
    /// What overrides each of the expected parameters, with secrets masked.
    pub causes: BTreeMap<String, String>,
    /// Everything that is set with `ALTER SYSTEM`.
    pub altered: BTreeMap<String, String>,
}

impl Postgres {
    /// Compares the server with `expected`, in which `None` stands for a parameter that is not set.
    ///
    /// # Errors
    /// The server does not respond.
    pub async fn overrides(
        &self,
        expected: &BTreeMap<String, Option<String>>,
    ) -> Result<Overrides, Error> {
        let options = self.options();
        let own = self.state_dir().join("postgresql.conf");
        // PostgreSQL reports the path without redundant separators.
        let own: std::path::PathBuf = own.components().collect();
        let own = own.display().to_string();
        let roles = vec![options.replication.name.as_str(), &options.rewind.name];
        let rows = self
            .sessions()
            .query(limits::STATEMENT, SOURCES, &[&own, &roles, &ENDPOINT_GROUP])
            .await?;
        let mut found = Overrides::default();
        let mut sources = Vec::new();
        // The hold on scheduled jobs is temporary, and has a finding of its own.
        let inputs = ConfigInputs {
            holds_jobs: false,
            ..self.config().inputs()
        };
        let mut written = self.config().wanted_parameters(&inputs);
        // These lists are combined, so neither overrides the other.
        written.remove(cluster_core::features::settings::libraries::PARAMETER);
        for (name, value) in written {
            if options.parameters.get(&name) == Some(&value) {
                sources.push([name, value, "[postgres.parameters]".to_owned()]);
            } else if matches!(expected.get(&name), Some(Some(_))) {
                sources.push([name, value, "clusterd's minimum".to_owned()]);
            }
        }
        for row in rows {
            let [name, value, mut source] = [0, 1, 2].map(|at| row.get::<usize, Text>(at).0);
            if source.ends_with(AUTO_CONF) && managed(&name).is_none() {
                found.altered.insert(name.clone(), value.clone());
                source = "ALTER SYSTEM".to_owned();
            }
            sources.push([name, value, source]);
        }
        for (name, wanted) in expected {
            let describe = |[other, value, source]: &[String; 3]| {
                if other.is_empty() {
                    return Some(format!("an error in {source} prevents reloads"));
                }
                (other.eq_ignore_ascii_case(name) && Some(value) != wanted.as_ref())
                    .then(|| format!("{source} sets it to {:.60}", mask_value(name, value)))
            };
            let mut causes: Vec<String> = sources.iter().filter_map(describe).collect();
            if causes.len() > MAX_SOURCES {
                let more = causes.split_off(MAX_SOURCES).len();
                causes.push(format!("and {more} more"));
            }
            if !causes.is_empty() {
                found.causes.insert(name.clone(), causes.join(", "));
            }
        }
        Ok(found)
    }
}
