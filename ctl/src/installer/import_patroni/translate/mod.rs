//! Converts Patroni settings to clusterd settings. Those that cannot be converted are reported with
//! advice.

mod access;
mod adoption;
mod member;
mod network;
mod parameters;
mod postgres;
mod shared;
mod translated;
mod unsupported;

use std::cell::RefCell;
use std::rc::Rc;

use super::host::Host;
use super::input;
use super::source::{Findings, Source};
use super::yaml::Entries;

pub use member::normalize_name;
pub use translated::{DEFAULT_GRPC_PORT, FOLDER, MemberSpec, Translated};

/// What the result is used for.
#[derive(Clone, Copy)]
pub enum Target<'a> {
    /// A complete configuration file for a cluster of these members.
    File(&'a [MemberSpec]),
    /// The keys that `init` and `join` add to their own.
    Adoption,
}

/// Converts one member's file. `dynamic` is the output of `patronictl show-config` and defaults to
/// `bootstrap.dcs`.
pub fn translate(
    mut file: Entries,
    dynamic: Option<Entries>,
    target: Target<'_>,
    host: &Host,
) -> Translated {
    let findings = Rc::new(RefCell::new(Findings {
        unconverted: input::apply_environment(&mut file, &host.environment),
        problems: Vec::new(),
    }));
    let file = Source::new(file, "", &findings);
    let dynamic = dynamic.map(|entries| Source::new(entries, " (shared)", &findings));
    let mut result = convert(file, dynamic, target, host);
    let findings = findings.take();
    result.unconverted = findings.unconverted;
    result.problems = findings.problems;
    result
}

/// Takes the sources by value, because they report their remaining keys when they are dropped.
fn convert(
    mut file: Source,
    dynamic: Option<Source>,
    target: Target<'_>,
    host: &Host,
) -> Translated {
    let mut result = Translated::default();
    let mut bootstrap = file.map("bootstrap");
    let mut dynamic = dynamic.unwrap_or_else(|| bootstrap.map("dcs"));
    bootstrap.skip("dcs", "replaced by --dynamic");
    let mut local = file.map("postgresql");
    let mut shared = dynamic.map("postgresql");
    shared::apply_overrides(&local, &mut shared);

    let mut restapi = file.map("restapi");
    let major = match target {
        Target::File(members) => {
            let own = result.names(&mut file, &mut local, members);
            result.durability(&mut dynamic);
            result.listeners(&mut restapi, &mut local, own);
            result.rest_security(&mut restapi, &mut file.map("ctl"), members, host);
            let major = result.directories(&mut local, &mut shared, host);
            result.roles(&mut local, host);
            result.hba(&mut local, &mut shared, &mut bootstrap);
            major
        }
        Target::Adoption => {
            result.identity(&mut file, &mut local, host);
            result.durability(&mut dynamic);
            result.listeners(&mut restapi, &mut local, None);
            adoption::rest_security(&mut restapi, &mut file);
            adoption::skip_imported([&mut local, &mut shared, &mut bootstrap]);
            result.directories(&mut local, &mut shared, host)
        }
    };
    result.access(&mut local, &mut shared);
    result.parameters(&mut local, &mut shared, major);
    result.slots(&mut dynamic);
    result.basebackup(&mut local);
    result.basebackup(&mut shared);
    result.initdb(&mut bootstrap);
    result.tags(&mut file.map("tags"));
    result.log(&mut file.map("log"), host);
    unsupported::watchdog(&mut file.map("watchdog"));
    unsupported::postgresql(&mut local);
    unsupported::postgresql(&mut shared);
    unsupported::dynamic(&mut dynamic);
    unsupported::bootstrap(&mut bootstrap);
    unsupported::file(&mut file);
    result
}
