//! Tests of how the daemon regains root.

use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::thread;

use clusterd_guard::sys;
use rustix::process::{Uid, geteuid};
use rustix::thread::set_thread_res_uid;

/// The other threads run until the exec ends them. As root, they would write files that the next
/// daemon cannot read.
#[test]
#[ignore = "needs root: use cargo xtask test"]
fn only_the_thread_that_executes_becomes_root() {
    let user = Uid::from_raw(65534);
    let as_daemon = move || {
        set_thread_res_uid(user, user, Uid::ROOT).expect("root may change its user");
        let executing = thread::spawn(|| {
            // A failed exec leaves the process as it is just before an exec.
            let mut command = Command::new("/nonexistent");
            sys::in_place_as_root(&mut command);
            let _ = command.exec();
            geteuid()
        });
        (executing.join().expect("no panic"), geteuid())
    };
    let (executing, other) = thread::spawn(as_daemon).join().expect("no panic");
    assert_eq!((executing, other), (Uid::ROOT, user));
}
