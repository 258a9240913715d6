//! Installation: the packages, `init` and `join`, and the Ansible role.

mod addresses;
mod adopt;
mod ansible;
mod closed;
mod compose;
mod endpoint;
mod everyday;
mod health;
mod journals;
mod package;
mod patroni;
mod plain;
mod readme;
mod repositories;
mod restore;
mod rpm;
mod sites;
mod tutorial;
mod updates;
mod upgrade;
