//! Runs the guard as on Linux 4.18.

use std::fs;
use std::process::Command;

use super::{Scratch, run};

/// A preloaded library. Its seccomp filter fails every system call added since Linux 5.1, also in
/// child processes. It hides `cgroup.kill`, and leaks a descriptor as a careless parent would.
const SOURCE: &str = r#"
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

__attribute__((constructor)) static void start(void) {
    struct sock_filter code[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JGE | BPF_K, SYS_pidfd_send_signal, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | ENOSYS),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog program = {sizeof code / sizeof code[0], code};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) != 0 ||
        prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program) != 0 ||
        syscall(SYS_pidfd_open, getpid(), 0) != -1 || errno != ENOSYS ||
        syscall(SYS_openat, AT_FDCWD, "/dev/full", O_RDONLY) < 0)
        abort();
}

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int mode = flags & O_CREAT ? va_arg(rest, int) : 0;
    va_end(rest);
    if (strstr(path, "/cgroup.kill")) {
        errno = ENOENT;
        return -1;
    }
    return syscall(SYS_openat, AT_FDCWD, path, flags, mode);
}
"#;

/// The file whose descriptor the guard inherits.
pub const LEAKED: &str = "/dev/full";

/// A command for `TestGuard::start_as`.
pub fn guard(scratch: &Scratch) -> Command {
    let (source, library) = (scratch.path("old_kernel.c"), scratch.path("old_kernel.so"));
    fs::write(&source, SOURCE).expect("the source is written");
    run(Command::new("cc")
        .args(["-shared", "-fPIC", "-Wall", "-Wextra", "-Werror", "-o"])
        .arg(&library)
        .arg(source));
    let mut command = Command::new(env!("CARGO_BIN_EXE_clusterd-guard"));
    command.env("LD_PRELOAD", library);
    command
}
