//! Repeats the tests on SeaweedFS, which checks signatures. It has no storage classes.

use std::cell::Cell;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use serde_json::json;

use crate::{ahead, conditional, locked};

/// The secret key of every user. A user's name is its access key.
pub const SECRET: &str = "hush";

thread_local! {
    /// Whether `Server::start` starts SeaweedFS.
    pub static IS_SELECTED: Cell<bool> = const { Cell::new(false) };
}

/// A loopback address of this process's own, because the server listens on many fixed ports.
pub fn own_ip() -> [u8; 4] {
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    [127, 128 + high, middle, low]
}

/// The command that serves S3 at `address` from `folder`.
pub fn command(cache: &Path, folder: &Path, address: SocketAddr) -> Command {
    let user = |name: &str, actions: &[&str]| json!({"name": name, "credentials": [{"accessKey": name, "secretKey": SECRET}], "actions": actions});
    let all = ["Admin", "Read", "List", "Write"];
    let identities = json!({"identities": [
        // The tests' own requests are not signed.
        {"name": "anonymous", "actions": all},
        user("any", &all),
        user("archiver", &["Write"]),
        user("writer", &["Write"]),
        user("restorer", &["Read", "List"]),
    ]});
    std::fs::write(folder.join("s3.json"), identities.to_string()).expect("written");
    // The server creates sockets with fixed names in /tmp, so its directory becomes its /tmp.
    let mut command = Command::new("unshare");
    command.args([
        "--mount",
        "sh",
        "-c",
        r#"mount --bind "$0" /tmp && cd /tmp && exec "$@""#,
    ]);
    command.arg(folder).arg(cache.join("seaweedfs/bin/weed"));
    command.args(["server", "-dir=/tmp", "-s3", "-s3.config=s3.json"]);
    command.args([
        "-master.telemetry=false",
        "-master.electionTimeout=1s",
        "-volume.max=100",
    ]);
    command
        .arg(format!("-ip={}", address.ip()))
        .arg(format!("-ip.bind={}", address.ip()));
    command
        .arg(format!("-s3.port={}", address.port()))
        .arg("-s3.port.grpc=18333");
    command
}

macro_rules! repeat {
    ($($name:ident: $test:path,)+) => {$(
        #[test]
        #[ignore = "needs SeaweedFS: use cargo xtask test"]
        fn $name() {
            IS_SELECTED.set(true);
            $test();
        }
    )+};
}

repeat! {
    backup_and_restore: crate::put_only_client_backs_up_and_read_client_restores,
    outage: crate::store_outage_fails_promptly_and_work_resumes_afterwards,
    prefetching: ahead::prefetches_segments_before_recovery_requests_them,
    streamed_wal: ahead::put_only_client_streams_chunks_that_recovery_reads,
    conditional_put: conditional::a_put_succeeds_only_if_the_object_is_stored,
    multipart_upload: conditional::a_multipart_upload_never_replaces_an_object,
    object_lock: locked::objects_deleted_under_object_lock_are_recoverable,
}
