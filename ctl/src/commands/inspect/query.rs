//! `query`: executes psql against the selected member. psql connects directly and sets the exit
//! code.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use cluster_core::model::cluster::address::Address;

use super::info;
use crate::cli::{Format, Query};
use crate::commands::Context;
use crate::exit::{CliError, ExitKind};

/// Replaces this process with psql. Returns only on failure.
///
/// # Errors
/// No member responds, the member does not exist, or psql is not installed.
pub async fn run(context: &Context, args: &Query) -> Result<(), CliError> {
    let conninfo = match &args.member {
        Some(name) => member_conninfo(context, name).await?,
        None => info::dsn_for_role(context, args.role).await?.dsn,
    };
    let mut psql = Command::new("psql");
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
    if let Some(file) = &args.file {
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

fn connection(conninfo: &str, args: &Query) -> String {
    let quoted = |text: &str| text.replace('\\', "\\\\").replace('\'', "\\'");
    let user = args.username.as_deref();
    let user = user.map(|user| format!(" user='{}'", quoted(user)));
    format!(
        "{conninfo} dbname='{}'{}",
        quoted(&args.dbname),
        user.unwrap_or_default()
    )
}

async fn member_conninfo(context: &Context, name: &str) -> Result<String, CliError> {
    let status = context.status().await?;
    let member = status.member(name);
    let address = member.and_then(|member| member.addresses().postgres.parse::<Address>().ok());
    match address {
        Some(address) => Ok(format!("host={} port={}", address.host(), address.port())),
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
            role: crate::cli::DsnRole::Primary,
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
