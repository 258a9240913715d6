//! Real hosts, and the behavior of stock PostgreSQL.
