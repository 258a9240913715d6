/*
 * libpq clients that write until stdin closes, and reconnect after every error.
 *
 * Usage: libpq_clients CONNINFO WRITERS PGBENCH_CLIENTS SCALE PAUSE_US RETRY_US POOLED POOLED_PAUSE_US
 *
 * A writer inserts one row into "written" and pauses. A pgbench client runs pgbench's default
 * transaction without a pause; pgbench itself exits when it loses a connection. A pooled client is
 * a writer that has its own pause, also after an error.
 *
 * stdout has a line for each acknowledged commit: the client, its sequence number, the time of the
 * acknowledgement, the time at which the session began (both Unix time in microseconds), and the
 * server. stderr has the errors of the first client.
 */
#include <libpq-fe.h>
#include <poll.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

enum { FLUSH_INTERVAL_MS = 20, SQL_BYTES = 256, ERROR_BYTES = 1024, PGBENCH_STATEMENTS = 7 };

static const char *conninfo;
static int writers, scale, pause_us, retry_us, first_pooled, pooled, pooled_pause_us;

static long long now_us(void) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    return now.tv_sec * 1000000LL + now.tv_nsec / 1000;
}

/* Logs an error in the format of clusterd's timestamps, unless it repeats the previous one. */
static void log_error(const char *message) {
    static char previous[ERROR_BYTES];
    char line[ERROR_BYTES], date[32];
    snprintf(line, sizeof line, "%s", message);
    for (char *at = strpbrk(line, "\n\t"); at; at = strpbrk(at, "\n\t"))
        *at = ' ';
    if (strcmp(line, previous) == 0)
        return;
    strcpy(previous, line);
    long long now = now_us();
    time_t seconds = now / 1000000;
    struct tm utc;
    strftime(date, sizeof date, "%Y-%m-%dT%H:%M:%S", gmtime_r(&seconds, &utc));
    fprintf(stderr, "%s.%06lldZ %s\n", date, now % 1000000, line);
}

/* A commit whose wait for a synchronous standby was cancelled succeeds with a warning. */
static void on_notice(void *is_cancelled, const char *message) {
    if (strstr(message, "canceling"))
        *(bool *)is_cancelled = true;
}

static bool execute(PGconn *session, const char *sql) {
    PGresult *result = PQexec(session, sql);
    ExecStatusType status = PQresultStatus(result);
    PQclear(result);
    return status == PGRES_COMMAND_OK || status == PGRES_TUPLES_OK;
}

static bool insert_row(PGconn *session, int client, long long number) {
    char sql[SQL_BYTES];
    snprintf(sql, SQL_BYTES, "INSERT INTO written VALUES (%d, %lld)", client, number);
    return execute(session, sql);
}

/* The filler of the history row identifies the transaction. */
static bool run_pgbench(PGconn *session, int client, long long number, unsigned *seed) {
    int account = 1 + rand_r(seed) % (100000 * scale);
    int teller = 1 + rand_r(seed) % (10 * scale);
    int branch = 1 + rand_r(seed) % scale;
    int delta = rand_r(seed) % 10001 - 5000;
    char sql[PGBENCH_STATEMENTS][SQL_BYTES];
    snprintf(sql[0], SQL_BYTES, "BEGIN");
    snprintf(sql[1], SQL_BYTES,
             "UPDATE pgbench_accounts SET abalance = abalance + %d WHERE aid = %d", delta, account);
    snprintf(sql[2], SQL_BYTES, "SELECT abalance FROM pgbench_accounts WHERE aid = %d", account);
    snprintf(sql[3], SQL_BYTES,
             "UPDATE pgbench_tellers SET tbalance = tbalance + %d WHERE tid = %d", delta, teller);
    snprintf(sql[4], SQL_BYTES,
             "UPDATE pgbench_branches SET bbalance = bbalance + %d WHERE bid = %d", delta, branch);
    snprintf(sql[5], SQL_BYTES,
             "INSERT INTO pgbench_history (tid, bid, aid, delta, mtime, filler) "
             "VALUES (%d, %d, %d, %d, CURRENT_TIMESTAMP, '%d %lld')",
             teller, branch, account, delta, client, number);
    snprintf(sql[6], SQL_BYTES, "COMMIT");
    for (int index = 0; index < PGBENCH_STATEMENTS; index++)
        if (!execute(session, sql[index]))
            return false;
    return true;
}

static void *run_client(void *argument) {
    int client = (int)(intptr_t)argument;
    bool is_pooled = client >= first_pooled, is_writer = client < writers || is_pooled;
    unsigned seed = (unsigned)now_us() + 7919u * (unsigned)client;
    long long number = 0;
    if (is_pooled)
        usleep((long long)pooled_pause_us * (client - first_pooled) / pooled);
    for (;;) {
        bool is_cancelled = false;
        PGconn *session = PQconnectdb(conninfo);
        long long connected = now_us();
        PQsetNoticeProcessor(session, on_notice, &is_cancelled);
        while (PQstatus(session) == CONNECTION_OK) {
            number++;
            bool is_committed = is_writer ? insert_row(session, client, number)
                                          : run_pgbench(session, client, number, &seed);
            if (!is_committed || is_cancelled)
                break;
            printf("%d %lld %lld %lld %s\n", client, number, now_us(), connected, PQhost(session));
            if (is_writer)
                usleep(is_pooled ? pooled_pause_us : pause_us);
        }
        if (client == 0)
            log_error(PQerrorMessage(session));
        PQfinish(session);
        usleep(is_pooled ? pooled_pause_us : retry_us);
    }
    return NULL;
}

int main(int count, char **arguments) {
    if (count != 9) {
        fputs("usage: libpq_clients CONNINFO WRITERS PGBENCH_CLIENTS SCALE PAUSE_US RETRY_US "
              "POOLED POOLED_PAUSE_US\n",
              stderr);
        return 2;
    }
    conninfo = arguments[1];
    writers = atoi(arguments[2]);
    first_pooled = writers + atoi(arguments[3]);
    scale = atoi(arguments[4]);
    pause_us = atoi(arguments[5]);
    retry_us = atoi(arguments[6]);
    pooled = atoi(arguments[7]);
    pooled_pause_us = atoi(arguments[8]);
    for (intptr_t client = 0; client < first_pooled + pooled; client++) {
        pthread_t thread;
        int error = pthread_create(&thread, NULL, run_client, (void *)client);
        if (error) {
            fprintf(stderr, "could not start a client: %s\n", strerror(error));
            return 1;
        }
    }
    struct pollfd input = {.fd = STDIN_FILENO, .events = POLLIN};
    while (poll(&input, 1, FLUSH_INTERVAL_MS) <= 0)
        fflush(stdout);
    /* The lock keeps the clients from starting another line. */
    flockfile(stdout);
    _exit(fflush(stdout) == 0 ? 0 : 1);
}
