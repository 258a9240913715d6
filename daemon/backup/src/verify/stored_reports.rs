//! Stores verification reports as immutable objects named
//! `<database>/verification/<time>-<id>.json`.

use bytes::Bytes;

use super::Report;
use super::report::FORMAT;
use crate::format::time::format_time;
use crate::{Error, Put, Repository};

fn folder(database: u64) -> String {
    format!("{database}/verification")
}

/// Stores a report and returns its object name.
///
/// # Errors
/// Fails on a store error, or if the name exists.
pub async fn store(repository: &Repository, report: &Report) -> Result<String, Error> {
    let second = report.began_unix_ms - report.began_unix_ms.rem_euclid(1000);
    let time = format_time(second).replace(['-', ':'], "");
    let name = format!("{}/{time}-{}.json", folder(report.database), report.id);
    let text = serde_json::to_vec_pretty(report).map_err(|error| Error::BadDocument {
        name: name.clone(),
        reason: error.to_string(),
    })?;
    match repository.put_new(&name, Bytes::from(text)).await? {
        Put::Stored => Ok(name),
        Put::AlreadyExists => Err(Error::Refused(format!("{name} already exists"))),
    }
}

/// Lists all stored reports, oldest first.
///
/// # Errors
/// Fails on a store error or an unreadable report.
pub async fn list(repository: &Repository) -> Result<Vec<Report>, Error> {
    let mut found = Vec::new();
    for database in repository.folders("").await? {
        let Ok(database) = database.parse() else {
            continue;
        };
        for name in repository.list(&folder(database)).await? {
            if let Some(text) = repository.get(&name).await? {
                found.push(parse(&name, &text)?);
            }
        }
    }
    found.sort_by_key(|report: &Report| report.began_unix_ms);
    Ok(found)
}

fn parse(name: &str, text: &[u8]) -> Result<Report, Error> {
    let invalid = |reason: String| Error::BadDocument {
        name: name.to_owned(),
        reason,
    };
    let report: Report =
        serde_json::from_slice(text).map_err(|error| invalid(error.to_string()))?;
    match report.format {
        FORMAT => Ok(report),
        other => Err(invalid(format!(
            "unsupported format {other}; this version supports {FORMAT}"
        ))),
    }
}
