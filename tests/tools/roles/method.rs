//! The fixed method: what is compared, and the configuration and timing that all systems share.
//! Results are comparable only while these values stay the same.

use std::time::Duration;

use clap::ValueEnum;

/// The release series of Patroni.
pub const PATRONI_VERSION: &str = "4.1";

/// The number of writers, which measure the outage.
pub const WRITERS: u32 = 8;
/// A writer's pause between rows, which keeps the small size from saturating the CPUs.
pub const PAUSE: Duration = Duration::from_millis(5);
/// A pooled session's pause after a row or an error. It spreads their logins, because two cores
/// cannot complete 1,000 within the connect timeout.
pub const POOLED_PAUSE: Duration = Duration::from_secs(10);
/// Every other client's pause after an error.
pub const RETRY_DELAY: Duration = Duration::from_millis(10);
/// The clients' connection options. Two seconds is the shortest connect timeout before libpq 17.
pub const CONNECTION_OPTIONS: &str = "target_session_attrs=read-write connect_timeout=2 \
     keepalives_idle=1 keepalives_interval=1 tcp_user_timeout=2000 sslmode=disable gssencmode=disable";

/// The number of pgbench clients in the large size.
pub const PGBENCH_CLIENTS: u32 = 64;
/// The pgbench scale factor of the large size.
pub const SCALE: u32 = 100;

/// For this long after the first commit of a new session, a stall still counts as the outage.
pub const SETTLING: Duration = Duration::from_secs(2);
/// The longest wait for writes to resume, for a member to rejoin, or for a cluster to be ready.
pub const TIMEOUT: Duration = Duration::from_secs(300);

/// What manages the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum System {
    /// Matriarch in its default configuration.
    Matriarch,
    /// Patroni with etcd, in synchronous mode and with its shortest timers.
    Patroni,
    /// An unmanaged script that knows of the fault at once.
    Floor,
    /// Patroni in synchronous mode with its default timers.
    PatroniDefaults,
    /// The Matriarch binaries of `--beside`.
    Other,
}

impl System {
    /// The name in reports.
    pub fn title(self) -> &'static str {
        match self {
            System::Matriarch => "Matriarch",
            System::Patroni => "Patroni",
            System::Floor => "Floor",
            System::PatroniDefaults => "Patroni, default timers",
            System::Other => "Other Matriarch",
        }
    }
}

/// The database and its load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Size {
    /// An empty database with only the writers.
    Small,
    /// The same, with 100 more sessions that seldom write.
    #[value(name = "100-sessions")]
    Hundred,
    /// The same, with 1,000 such sessions.
    #[value(name = "1000-sessions")]
    Thousand,
    /// pgbench scale 100 with 64 more clients, 2 GB of shared buffers and `max_wal_size` 8 GB.
    Large,
}

impl Size {
    /// The value of `--size`.
    pub fn as_str(self) -> &'static str {
        match self {
            Size::Small => "small",
            Size::Hundred => "100-sessions",
            Size::Thousand => "1000-sessions",
            Size::Large => "large",
        }
    }

    /// The number of rounds without `--rounds`.
    pub fn default_rounds(self) -> u32 {
        match self {
            Size::Small => 5,
            Size::Hundred | Size::Thousand | Size::Large => 3,
        }
    }

    /// The number of sessions that are idle most of the time, like those of an application's pool.
    pub fn pooled_sessions(self) -> u32 {
        match self {
            Size::Small | Size::Large => 0,
            Size::Hundred => 100,
            Size::Thousand => 1000,
        }
    }

    /// The number of pgbench clients.
    pub fn pgbench_clients(self) -> u32 {
        match self {
            Size::Small | Size::Hundred | Size::Thousand => 0,
            Size::Large => PGBENCH_CLIENTS,
        }
    }

    /// How long the clients run between the checkpoint and the event.
    pub fn warm_up(self) -> Duration {
        match self {
            Size::Small => Duration::from_secs(6),
            Size::Hundred | Size::Thousand => POOLED_PAUSE + Duration::from_secs(2),
            Size::Large => Duration::from_secs(30),
        }
    }

    /// The last part of the warm-up, which gives the throughput before the event.
    pub fn reference_period(self) -> Duration {
        self.warm_up() / 3
    }

    /// The longest wait for throughput to recover after the outage.
    pub fn recovery_limit(self) -> Duration {
        match self {
            Size::Small | Size::Hundred => Duration::from_secs(30),
            Size::Thousand | Size::Large => Duration::from_secs(120),
        }
    }

    /// The PostgreSQL parameters of all systems.
    pub fn parameters(self) -> Vec<(&'static str, &'static str)> {
        let mut parameters = vec![
            // PostgreSQL's default, which the harness changes.
            ("dynamic_shared_memory_type", "posix"),
            // The default would use huge pages on a machine that has reserved some.
            ("huge_pages", "off"),
            ("log_timezone", "UTC"),
        ];
        match self {
            Size::Small => {}
            Size::Hundred => parameters.push(("max_connections", "200")),
            Size::Thousand => parameters.push(("max_connections", "1100")),
            Size::Large => parameters.extend([("shared_buffers", "2GB"), ("max_wal_size", "8GB")]),
        }
        parameters
    }
}
