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
