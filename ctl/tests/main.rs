//! Tests of `clusterctl`: its output, its exit codes, and its calls to a mock member.

mod against_a_member;
mod documents;
mod help_and_tables;
mod import_patroni;
mod relocate;
mod short_output;
