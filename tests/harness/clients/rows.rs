//! Sets of numbered rows, which the campaigns compare.

use std::collections::BTreeSet;

use anyhow::{Result, bail};

/// The ids of a table's rows.
pub type Rows = BTreeSet<u64>;

/// Reads one id from each line.
pub fn parse_rows(text: &str) -> Result<Rows> {
    Ok(text.lines().map(str::parse).collect::<Result<_, _>>()?)
}

/// Fails unless the `rows` of `holder` include the `required` ones.
pub fn require_all(holder: &str, rows: &Rows, required: &Rows) -> Result<()> {
    let missing: Vec<&u64> = required.difference(rows).collect();
    if let (Some(first), Some(last)) = (missing.first(), missing.last()) {
        let (count, total) = (missing.len(), required.len());
        bail!("{holder} lacks {count} of {total} rows, from id {first} to {last}");
    }
    Ok(())
}
