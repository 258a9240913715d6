//! Validates `standby_cluster.ssl_ca`.

use cluster_postgres::{PostgresOptions, SourceAuthority};

use super::super::file::ConfigFile;
use super::Validator;
use crate::sys::tls::SourceCas;

const KEY: &str = "standby_cluster.ssl_ca";

impl Validator<'_> {
    /// Returns the file's CAs, and makes replication from the other cluster trust them.
    pub(super) fn source_authority(
        &mut self,
        file: &ConfigFile,
        postgres: Option<&mut PostgresOptions>,
    ) -> SourceCas {
        let table = file.standby_cluster.as_ref();
        let path = table.and_then(|table| table.ssl_ca.as_deref());
        let Some(path) = path.filter(|path| self.absolute(KEY, path)) else {
            return SourceCas::default();
        };
        let cas = match SourceCas::load(KEY, path) {
            Ok(cas) => cas,
            Err(error) => {
                self.problems.extend(error.problems);
                return SourceCas::default();
            }
        };
        if let Some(options) = postgres {
            let replication = &mut options.replication_tls;
            // A built-in CA issues server certificates only to its members, whose addresses may be
            // translated on the way.
            let checks_names =
                !cas.are_builtin() && replication.sslmode.as_deref() != Some("verify-ca");
            replication.source = Some(SourceAuthority {
                file: path.to_owned(),
                checks_names,
            });
        }
        cas
    }
}
