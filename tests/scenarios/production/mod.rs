//! Failover on the production-like fixture.
