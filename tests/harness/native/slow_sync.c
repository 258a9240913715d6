/* Delays fdatasync of WAL files and of the daemon's write probes through LD_PRELOAD, while the file
 * that SLOW_SYNC names exists. */
#define _GNU_SOURCE
#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int is_slow(int file) {
    const char *flag = getenv("SLOW_SYNC");
    if (!flag || access(flag, F_OK) != 0)
        return 0;
    char link[32], path[PATH_MAX] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    if (readlink(link, path, sizeof path - 1) < 0)
        return 0;
    return strstr(path, "/pg_wal/") || strstr(path, "clusterd_probe");
}

int fdatasync(int file) {
    struct timespec delay = {.tv_sec = 2, .tv_nsec = 300000000};
    if (is_slow(file))
        while (nanosleep(&delay, &delay) != 0 && errno == EINTR)
            continue;
    return (int)syscall(SYS_fdatasync, file);
}

/* Stalls one process before its next message, while the file "$SLOW_SYNC.PID" exists. */
ssize_t send(int socket, const void *data, size_t length, int flags) {
    const char *flag = getenv("SLOW_SYNC");
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s.%d", flag ? flag : "", (int)getpid());
    while (flag && access(path, F_OK) == 0)
        usleep(10000);
    return syscall(SYS_sendto, socket, data, length, flags, NULL, 0);
}
