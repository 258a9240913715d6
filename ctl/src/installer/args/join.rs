//! Arguments of `join` and `invite`.

use std::time::Duration;

use clap::Args;

use crate::host::args::HostArgs;
use crate::units::parse_duration;

/// Arguments of `join`.
#[derive(Clone, Debug, Args)]
pub struct Join {
    /// The string that `init` or `invite` printed. Omit it to paste or pipe it, because other users can see arguments
    #[arg(value_name = "STRING", default_value = "-", hide_default_value = true)]
    pub join_string: String,
    /// Join as a witness, which votes but runs no PostgreSQL
    #[arg(long, conflicts_with_all = ["bin_dir", "data_dir"])]
    pub witness: bool,
    /// Keep the data of the streaming standby on this host, with one restart
    #[arg(long, conflicts_with = "witness")]
    pub adopt: bool,
    /// The options shared with `init`.
    #[command(flatten)]
    pub host: HostArgs,
}

/// Arguments of `invite`.
#[derive(Clone, Debug, Args)]
pub struct Invite {
    /// Invite the first host of a passive site, which runs `init --follow`
    #[arg(long)]
    pub site: bool,
    /// Let the string expire after this time, at most 7d
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "1h")]
    pub expires_in: Duration,
}
