//! What is stored and reported about backups.

pub mod archive_audit;
pub mod archive_position;
pub mod archive_report;
pub mod catalog;
pub mod health;
pub mod job;
pub mod repository;
pub mod run;
