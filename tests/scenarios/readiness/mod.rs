//! Failover readiness checks, `doctor` and `status`.
