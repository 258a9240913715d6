//! What every command needs: the client, the global options and `--watch`.

use std::io::IsTerminal as _;
use std::time::Duration;

use cluster_proto::v1;

use crate::client::Client;
use crate::client::config::ClientConfig;
use crate::exit::CliError;
use crate::options::{Format, Global, WatchArgs};
use crate::output::{Paint, Report};

/// State shared by all commands.
pub struct Context {
    /// The cluster client.
    pub client: Client,
    /// The global options.
    pub global: Global,
    /// Color settings for stdout.
    pub paint: Paint,
}

impl Context {
    pub(crate) fn new(global: Global) -> Result<Self, CliError> {
        let client = Client::new(ClientConfig::load(&global)?);
        Ok(Self {
            client,
            global,
            paint: Paint::for_stdout(),
        })
    }

    /// The cluster as seen by a member that has a quorum, if there is one.
    pub(crate) async fn status(&self) -> Result<v1::Status, CliError> {
        self.client.status().await
    }

    pub(crate) fn write(&self, report: &Report) -> Result<(), CliError> {
        report.write(self.global.output)
    }

    /// Shows a report once, or repeatedly with `--watch`.
    pub(crate) async fn show<F>(&self, watch: WatchArgs, report: F) -> Result<(), CliError>
    where
        F: AsyncFn(&Self) -> Result<Report, CliError>,
    {
        let Some(seconds) = watch.watch else {
            return self.write(&report(self).await?);
        };
        let is_screen = self.global.output == Format::Table && std::io::stdout().is_terminal();
        loop {
            let result = report(self).await;
            if is_screen {
                let _ = console::Term::stdout().clear_screen();
            }
            match result {
                Ok(report) => self.write(&report)?,
                // Keep going: watching matters most during an outage.
                Err(error) => eprintln!("clusterctl: {error}"),
            }
            tokio::time::sleep(Duration::from_secs(seconds.into())).await;
        }
    }
}
