//! An error of the client library, whose text never quotes the user's data. Errors reach the status,
//! the history and webhooks.

use std::fmt;
use std::ops::Deref;

use cluster_core::features::settings::secrets::{may_quote_rows, withheld};

/// A failed connection attempt or statement.
pub struct SqlError(Box<tokio_postgres::Error>);

impl SqlError {
    /// What replaces the server's message, if that may quote rows.
    fn replacement(&self) -> Option<String> {
        let error = self.0.as_db_error()?;
        let state = error.code().code();
        may_quote_rows(state, error.where_().is_some()).then(|| withheld(state))
    }

    /// The server's message if it sent one, otherwise the library's.
    pub(crate) fn message(&self) -> String {
        self.replacement()
            .unwrap_or_else(|| match self.0.as_db_error() {
                Some(error) => error.message().to_owned(),
                None => self.0.to_string(),
            })
    }

    /// The error as PostgreSQL would log it, with its SQLSTATE.
    pub(crate) fn server_message(&self) -> String {
        match self.0.as_db_error() {
            Some(error) if self.replacement().is_none() => {
                let (severity, state) = (error.severity(), error.code().code());
                format!("{severity}: {} (SQLSTATE {state})", error.message())
            }
            Some(_) | None => self.message(),
        }
    }
}

impl From<tokio_postgres::Error> for SqlError {
    fn from(error: tokio_postgres::Error) -> SqlError {
        SqlError(Box::new(error))
    }
}

impl Deref for SqlError {
    type Target = tokio_postgres::Error;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl fmt::Display for SqlError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.replacement().unwrap_or_else(|| self.0.to_string()))
    }
}

impl fmt::Debug for SqlError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.server_message())
    }
}

impl std::error::Error for SqlError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0.source().filter(|_| self.replacement().is_none())
    }
}
