//! Installation: the Debian package, `init` and `join`, the demo and the Ansible role.

mod ansible;
mod demo;
mod package;
mod readme;
