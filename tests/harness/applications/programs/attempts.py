"""The workload and the log format that the Python programs share."""

import os
import time

WORKERS = 2
INTERVAL_NS = 200_000_000
TABLE = os.environ["TABLE"]
TARGET = os.environ["TARGET"]


def log(worker, number, start, error=None):
    """Writes one line: worker, number, start, end and outcome."""
    end = time.monotonic_ns()
    outcome = "ok" if error is None else f"error {type(error).__name__}: {error}"
    line = " ".join(f"{worker} {number} {start} {end} {outcome}".split())
    os.write(1, f"{line}\n".encode())


def seconds_until_next(start):
    """The rest of the interval that began at `start`."""
    return max(0, start + INTERVAL_NS - time.monotonic_ns()) / 1e9
