//! Generates the tables of `grpc.md` from the services in the `.proto` files.

use super::{assert_generated, read_directory, table};

/// The services that only members call.
const INTERNAL: [&str; 3] = ["Survivors", "Peer", "Raft"];

#[test]
fn grpc_page_is_current() {
    let source = read_directory("proto/clusterd/v1");
    let (mut public, mut internal) = (Vec::new(), Vec::new());
    let mut comment_lines = Vec::new();
    for line in source.lines().map(str::trim) {
        if let Some(text) = line.strip_prefix("//") {
            comment_lines.push(text.trim());
            continue;
        }
        let comment = std::mem::take(&mut comment_lines).join(" ");
        let mut words = line.split([' ', '(']);
        let (Some(keyword @ ("service" | "rpc")), Some(name)) = (words.next(), words.next()) else {
            continue;
        };
        // The page refers to these comments for the calls.
        assert!(!comment.is_empty(), "{keyword} {name} has no comment");
        let row = vec![format!("`{name}`"), comment];
        match keyword {
            "service" if INTERNAL.contains(&name) => internal.push(row),
            "service" => public.push(row),
            _ => {}
        }
    }
    assert_generated(
        "grpc.md",
        &[
            ("services", table("Service | Purpose", public)),
            ("member services", table("Service | Purpose", internal)),
        ],
    );
}
