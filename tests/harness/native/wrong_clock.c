/* Skews the clock of one process by replacing clock_gettime through LD_PRELOAD. The skew is read from
 * a file that the test updates while the process runs (tests/harness/faults/clocks.rs). Child
 * processes are not affected. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define SECOND 1000000000LL

/* Offsets in nanoseconds, and a drift of `parts` per million that starts at `since`. */
struct wrong {
    int64_t wall, shift, since, parts;
};

static const volatile struct wrong *wrong;

__attribute__((constructor)) static void find(void) {
    const char *path = getenv("WRONG_CLOCK");
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (file < 0)
        return;
    void *at = mmap(NULL, sizeof *wrong, PROT_READ, MAP_SHARED, file, 0);
    if (at != MAP_FAILED)
        wrong = at;
    close(file);
}

static int64_t real_time(clockid_t clock) {
    struct timespec now = {0};
    syscall(SYS_clock_gettime, clock, &now);
    return now.tv_sec * SECOND + now.tv_nsec;
}

/* The file may be written concurrently, so read until two reads agree. */
static struct wrong read_skew(void) {
    struct wrong one, two;
    do {
        one = *wrong;
        two = *wrong;
    } while (memcmp(&one, &two, sizeof one) != 0);
    return one;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int answer = syscall(SYS_clock_gettime, clock, time);
    if (answer != 0 || wrong == NULL)
        return answer;
    struct wrong by = read_skew();
    int64_t now = time->tv_sec * SECOND + time->tv_nsec;
    switch (clock) {
    case CLOCK_REALTIME:
    case CLOCK_REALTIME_COARSE:
        now += by.wall;
        break;
    case CLOCK_MONOTONIC:
    case CLOCK_MONOTONIC_RAW:
    case CLOCK_MONOTONIC_COARSE:
    case CLOCK_BOOTTIME:
        now += by.shift;
        if (by.parts != 0)
            now += (real_time(CLOCK_MONOTONIC) - by.since) / 1000 * by.parts / 1000;
        break;
    }
    time->tv_sec = now / SECOND;
    time->tv_nsec = now % SECOND;
    return 0;
}
