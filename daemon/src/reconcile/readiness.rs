//! Failover readiness checks that apply to every member, including a witness.
