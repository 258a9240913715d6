//! Generates the tables in `docs/reference` from their sources. A test fails if its page is stale,
//! and `UPDATE_DOCS=1` rewrites the page between its `generated` markers.

mod clusterctl;
mod configuration;
mod flags;
mod grpc;
mod http;
mod markdown;
mod metrics;

use self::markdown::{assert_generated, code_list, table};
use crate::{files, read};

/// Returns the text of all files under `directory`, in name order.
fn read_directory(directory: &str) -> String {
    let inside = files()
        .into_iter()
        .filter(|file| file.starts_with(directory));
    inside.map(|file| read(&file)).collect()
}
