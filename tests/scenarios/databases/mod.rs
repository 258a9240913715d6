//! Failover with real database settings, privileges and workloads.
