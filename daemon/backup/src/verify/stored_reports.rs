//! Stores verification reports as immutable objects named
//! `<database>/verification/<time>-<id>.json`.

use super::Report;
use super::report::FORMAT;
use crate::format::time::format_time;
use crate::storage::identity;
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
    match repository.put_json(&name, report).await? {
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
    for database in identity::databases(repository).await? {
        for name in repository.list(&folder(database)).await? {
            match repository.get_json::<Report>(&name).await? {
                Some(Report { format, .. }) if format != FORMAT => {
                    let reason =
                        format!("unsupported format {format}; this version supports {FORMAT}");
                    return Err(Error::BadDocument { name, reason });
                }
                report => found.extend(report),
            }
        }
    }
    found.sort_by_key(|report: &Report| report.began_unix_ms);
    Ok(found)
}
