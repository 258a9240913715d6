//! A primary whose lease runs out is suspended, and runs again only under a new deadline of its epoch.

use std::process::Child;
use std::time::Duration;

use clusterd_guard::clock;
use clusterd_guard::connection::GuardConnection;
use clusterd_guard::protocol::{Request, StopMode, Suspension};

use crate::support::*;

/// A primary of epoch 1 with a backend that commits all the time.
struct Busy {
    connection: GuardConnection,
    set_id: u64,
    client: Child,
    backend: i32,
    guard: TestGuard,
    scratch: Scratch,
}

impl Busy {
    fn start(cgroup: &'static str) -> Busy {
        let scratch = Scratch::new();
        let data = scratch.data("data");
        let guard = TestGuard::start(&scratch, &data, cgroup);
        let mut connection = guard.connect();
        // Promoted behind the guard's back, so that the first deadline can be short.
        let set_id = start_standby(&mut connection, &data, &scratch).set_id;
        try_sql(&scratch.0, "select pg_promote()").expect("promoted");
        let (client, backend) = start_orphan_maker(&scratch.0);
        Busy {
            connection,
            set_id,
            client,
            backend,
            guard,
            scratch,
        }
    }

    fn renew(&mut self, epoch: u64, seconds: u64, limit: Duration) -> bool {
        let suspension = Suspension {
            lead_ns: 900_000_000,
            limit_ns: clock::nanoseconds(limit),
        };
        let deadline = arm(self.set_id, epoch, Duration::from_secs(seconds));
        self.connection
            .call(Request::ArmSuspending(deadline, suspension))
            .is_ok()
    }

    fn suspended(limit: Duration) -> Busy {
        let mut busy = Busy::start("auto");
        assert!(busy.renew(1, 1, limit));
        wait_until("the suspension", || {
            let log = busy.guard.log_text();
            log.contains("suspended PostgreSQL")
                .then_some(())
                .ok_or(log)
        });
        busy
    }

    /// Whether the backend makes a system call within a moment.
    fn runs(&self) -> bool {
        let counters =
            || std::fs::read(format!("/proc/{}/io", self.backend)).expect("the backend exists");
        let before = counters();
        std::thread::sleep(Duration::from_millis(300));
        counters() != before
    }

    fn require_killed(mut self) {
        assert!(!self.client.wait().expect("psql ends").success());
        wait_until("the set is empty", || {
            let status = self.connection.status().expect("status");
            status.empty.then_some(()).ok_or(format!("{status:?}"))
        });
        assert!(!self.renew(1, 20, LIMIT));
        start_standby(&mut self.connection, &self.guard.data, &self.scratch);
    }
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn only_a_renewal_of_its_epoch_resumes_a_suspended_primary() {
    let mut busy = Busy::suspended(LIMIT);
    assert!(!busy.connection.status().expect("status").empty);
    assert!(!busy.renew(2, 20, LIMIT));
    send(busy.backend, "CONT");
    assert!(!busy.runs());
    assert!(busy.renew(1, 20, LIMIT));
    try_sql(&busy.scratch.0, "insert into t values (0)").expect("a commit");
    wait_until("the session continues", || {
        busy.runs().then_some(()).ok_or(String::new())
    });
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn a_primary_is_killed_after_the_limit_or_on_request_or_without_a_freezer() {
    Busy::suspended(Duration::from_secs(1)).require_killed();

    let mut busy = Busy::suspended(LIMIT * 100);
    let stop = Request::Stop {
        set_id: busy.set_id,
        mode: StopMode::Immediate,
    };
    busy.connection.call(stop).expect("signalled");
    busy.require_killed();

    let mut busy = Busy::start("none");
    assert!(busy.renew(1, 1, LIMIT * 100));
    busy.require_killed();
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn a_suspended_primary_never_runs_again_if_its_guard_dies() {
    let mut busy = Busy::suspended(LIMIT);
    busy.guard.kill();
    send(busy.backend, "CONT");
    assert!(!busy.runs());
    busy.guard = TestGuard::start(&busy.scratch, &busy.guard.data, "auto");
    busy.connection = busy.guard.connect();
    // PostgreSQL takes a zombie for a running postmaster, and only init can reap this one.
    let lock =
        std::fs::read_to_string(busy.guard.data.join("postmaster.pid")).expect("the lock file");
    let stat = format!("/proc/{}/stat", lock.lines().next().expect("a pid"));
    wait_until("the postmaster is reaped", || {
        std::fs::read_to_string(&stat).map_or(Ok(()), Err)
    });
    busy.require_killed();
}
