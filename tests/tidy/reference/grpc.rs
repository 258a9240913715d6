//! Generates the tables of `grpc.md` from the services in the `.proto` files.

use super::{assert_generated, read_directory, table};

/// The services that only members call.
const INTERNAL: [&str; 3] = ["Survivors", "Peer", "Raft"];

#[test]
fn grpc_page_is_current() {
    let source = read_directory("proto/clusterd/v1");
    let (mut services, mut public, mut internal) = (Vec::new(), Vec::new(), Vec::new());
    let mut service = "";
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
        assert!(!comment.is_empty(), "{keyword} {name} has no comment");
        if keyword == "service" {
            service = name;
            services.push(vec![format!("`{name}`"), comment]);
            continue;
        }
        let rpc = format!("`{service}/{name}`");
        if INTERNAL.contains(&service) {
            internal.push(vec![rpc, comment]);
        } else if let Some((purpose, exception)) = comment.split_once(" Requires the admin token") {
            let token = format!("yes{}", exception.trim_end_matches('.'));
            public.push(vec![rpc, purpose.to_owned(), token]);
        } else {
            public.push(vec![rpc, comment, "no".to_owned()]);
        }
    }
    assert_generated(
        "grpc.md",
        &[
            ("services", table("Service | Purpose", services)),
            ("client calls", table("RPC | Purpose | Token", public)),
            ("member calls", table("RPC | Purpose", internal)),
        ],
    );
}
