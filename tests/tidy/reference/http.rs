//! Generates the tables of `http.md` from `openapi.yaml`, and compares that file with the router.

use std::collections::BTreeSet;
use std::path::Path;

use super::{assert_generated, code_list, table};
use crate::read;

#[derive(Default)]
struct Operation {
    /// Empty for a health check.
    method: String,
    path: String,
    summary: String,
    needs_token: bool,
    inputs: Vec<String>,
}

/// Reads the `paths` of `openapi.yaml`, in which the indentation identifies each kind of key.
fn operations() -> Vec<Operation> {
    let source = read(Path::new("docs/reference/openapi.yaml"));
    let lines = source.lines().skip_while(|line| *line != "paths:").skip(1);
    let mut all: Vec<Operation> = Vec::new();
    let mut path = "";
    for line in lines.take_while(|line| *line != "components:") {
        let text = line.trim_start();
        let (key, value) = text.split_once(':').unwrap_or((text, ""));
        let (key, value) = (key.trim_matches('"'), value.trim().trim_matches('"'));
        match (line.len() - text.len(), key, all.last_mut()) {
            (2, _, _) => path = key,
            (4 | 6, "summary", Some(last)) => last.summary = value.to_owned(),
            (4, _, _) => all.push(Operation {
                method: key.replace("$ref", "").to_uppercase(),
                path: path.to_owned(),
                ..Operation::default()
            }),
            (6, "security", Some(last)) => last.needs_token = true,
            (8, "- {name", Some(last)) if !value.contains("in: path") => {
                last.inputs
                    .extend(value.split(',').next().map(str::to_owned));
            }
            (16, _, Some(last)) => last.inputs.push(key.to_owned()),
            _ => {}
        }
    }
    all
}

#[test]
fn http_page_is_current() {
    let (mut checks, mut reads, mut writes) = (Vec::new(), Vec::new(), Vec::new());
    let mut aliases = Vec::new();
    for operation in operations() {
        if operation.method.is_empty() {
            let path = format!("`{}`", operation.path);
            match operation.summary.strip_prefix("Same as ") {
                Some(other) => aliases.push((other.to_owned(), path)),
                None => checks.push(vec![path, operation.summary]),
            }
            continue;
        }
        let rows = if operation.needs_token {
            &mut writes
        } else {
            &mut reads
        };
        rows.push(vec![
            format!("`{} {}`", operation.method, operation.path),
            operation.summary,
            code_list(&operation.inputs),
        ]);
    }
    for (other, alias) in aliases {
        let row = checks.iter_mut().find(|row| row[0].starts_with(&other));
        row.expect("an alias names a health check")[0] += &format!(", {alias}");
    }
    let header = "Route | Purpose | Input";
    assert_generated(
        "http.md",
        &[
            ("health checks", table("Path | Condition", checks)),
            ("reads", table(header, reads)),
            ("token routes", table(header, writes)),
        ],
    );
}

/// The calls in the router's table that serve a method.
const HANDLERS: [(&str, &str); 14] = [
    ("read(", "GET"),
    ("write(", "POST"),
    (".get(", "GET"),
    (".post(", "POST"),
    (".put(", "PUT"),
    (".patch(", "PATCH"),
    (".delete(", "DELETE"),
    // These handlers select the method themselves.
    ("any(drills)", "GET"),
    ("any(drills)", "POST"),
    ("any(drills)", "DELETE"),
    ("any(handoff)", "GET"),
    ("any(handoff)", "POST"),
    ("any(snapshot)", "GET"),
    ("any(snapshot)", "POST"),
];

/// Compares methods and first path segments, which is all that the router selects by.
#[test]
fn openapi_has_the_routes_of_the_router_and_no_others() {
    let source = read(Path::new("daemon/src/api/routes.rs"));
    let (_, rest) = source.split_once("fn routes()").expect("the route table");
    let (body, _) = rest.split_once("\n}").expect("the end of the route table");
    let mut served = BTreeSet::new();
    for route in body.split("\"/").skip(1) {
        let (segment, handlers) = route.split_once('"').expect("a quoted path");
        let methods = HANDLERS.iter().filter(|(call, _)| handlers.contains(*call));
        served.extend(methods.map(|(_, method)| format!("{method} /{segment}")));
    }
    let mut documented = BTreeSet::new();
    for Operation { method, path, .. } in operations() {
        if !method.is_empty() {
            let segment = path.split('/').nth(1).unwrap_or_default();
            documented.insert(format!("{method} /{segment}"));
        }
    }
    assert_eq!(served, documented, "the router (left) and openapi.yaml");
}
