//! Deadlines, retries, pause and rolled-back disks.
