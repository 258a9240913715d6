//! Upgrades from each release, on real clusters.
//!
//! `cargo xtask test` builds the releases that the selected tests need, and passes their directories
//! in the environment. Without them the upgrade tests fail; they are never skipped.

/// Defines a module with one test per release, which calls the function of the same name.
macro_rules! from_each_release {
    ($test:ident) => {
        mod $test {
            #[test]
            fn from_0_1_0() -> anyhow::Result<()> {
                super::$test(&crate::release::Release::find("0_1_0")?)
            }

            #[test]
            fn from_0_2_0() -> anyhow::Result<()> {
                super::$test(&crate::release::Release::find("0_2_0")?)
            }

            #[test]
            fn from_0_3_0() -> anyhow::Result<()> {
                super::$test(&crate::release::Release::find("0_3_0")?)
            }

            #[test]
            fn from_0_4_0() -> anyhow::Result<()> {
                super::$test(&crate::release::Release::find("0_4_0")?)
            }
        }
    };
}

/// Like [`from_each_release`], for the only release from which a rolling upgrade is possible.
macro_rules! from_previous_release {
    ($test:ident) => {
        mod $test {
            #[test]
            fn from_0_4_0() -> anyhow::Result<()> {
                super::$test(&crate::release::Release::find("0_4_0")?)
            }
        }
    };
}

#[allow(dead_code, reason = "shared with the scenarios, which use the rest")]
#[path = "../scenarios/drill.rs"]
mod drill;
#[path = "../scenarios/firewall.rs"]
mod firewall;
#[path = "../compatibility/fixtures.rs"]
mod fixtures;
#[path = "../scenarios/security/operator.rs"]
mod operator;
mod outputs;
mod release;
mod rolling;
mod security;
mod stored_data;
mod too_old;
