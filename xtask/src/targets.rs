//! Lists a package's test targets with `cargo metadata`.

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::run::cargo;

/// Returns the names of the package's test targets, in cargo's order.
///
/// # Errors
/// The package does not exist.
pub fn of(package: &str) -> Result<Vec<String>> {
    let output = cargo(&["metadata", "--no-deps", "--format-version", "1"])
        .output()
        .context("could not start cargo")?;
    let metadata: Value = serde_json::from_slice(&output.stdout)
        .context("could not parse the output of `cargo metadata`")?;
    let packages = metadata["packages"].as_array().into_iter().flatten();
    let mut found = packages.filter(|entry| entry["name"] == package);
    let Some(found) = found.next() else {
        bail!("there is no package {package} in the workspace");
    };
    let targets = found["targets"].as_array().into_iter().flatten();
    Ok(targets
        .filter(|target| target["kind"][0] == "test")
        .filter_map(|target| target["name"].as_str().map(str::to_owned))
        .collect())
}
