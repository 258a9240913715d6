//! `query`: psql, led to the right member. It speaks to PostgreSQL itself, and ends with its own exit code.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use cluster_core::model::address::Address;

use super::{Context, other};
use crate::args::{Format, Query};
use crate::exit::{Kind, Stop};

/// Returns only when psql could not be begun.
///
/// # Errors
/// Nobody answered, there is no such member, or psql is not installed.
pub async fn run(context: &Context, args: &Query) -> Result<(), Stop> {
    let place = match &args.member {
        Some(name) => place_of(context, name).await?,
        None => other::leading_to(context, args.role).await?.dsn,
    };
    let mut psql = Command::new("psql");
    match context.global.output {
        Format::Table => {}
        Format::Tsv => drop(psql.args(["--no-align", "--field-separator=\t"])),
        Format::Json | Format::Yaml => {
            let why = "query writes tables and tsv (psql writes no such documents)";
            return Err(Stop::new(Kind::Usage, why));
        }
    }
    if let Some(sql) = &args.command {
        psql.arg("--command").arg(sql);
    }
    if let Some(file) = &args.file {
        psql.arg("--file").arg(file);
    }
    // What is said last counts, in psql as in libpq.
    psql.arg("--dbname").arg(connection(&place, args));
    let error = psql.exec();
    Err(Stop::new(
        Kind::Usage,
        format!("could not run psql ({error}): install PostgreSQL's client"),
    ))
}

fn connection(place: &str, args: &Query) -> String {
    let quoted = |text: &str| text.replace('\\', "\\\\").replace('\'', "\\'");
    let user = args.username.as_deref();
    let user = user.map(|user| format!(" user='{}'", quoted(user)));
    format!(
        "{place} dbname='{}'{}",
        quoted(&args.dbname),
        user.unwrap_or_default()
    )
}

async fn place_of(context: &Context, name: &str) -> Result<String, Stop> {
    let status = context.status().await?;
    let member = status.member(name);
    let address = member.and_then(|member| member.postgres.parse::<Address>().ok());
    match address {
        Some(address) => Ok(format!("host={} port={}", address.host(), address.port())),
        None => Err(Stop::new(
            Kind::Refused,
            format!("there is no member `{name}` with a PostgreSQL (see `clusterctl list`)"),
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
            role: crate::args::DsnRole::Primary,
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
