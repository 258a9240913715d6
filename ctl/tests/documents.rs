//! Pins the JSON, YAML and TSV of each message, including the keys that appear only during a fault.
//!
//! A fake member answers every call with a sample built from the protobuf descriptors, so a new
//! field shows up here. `UPDATE_GOLDEN=1` rewrites the files in `golden/documents`; their diff may
//! only add keys and columns. `DOCUMENTS_CLUSTERCTL` names another build to run, such as a release.

use std::convert::Infallible;
use std::fmt::Write as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, Value,
};
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::codegen::http;
use tonic_prost::ProstCodec;
use tower::service_fn;

const COMMANDS: &[&str] = &[
    "access list",
    "access whoami",
    "backup list",
    "doctor",
    "dr drill list",
    "dr status",
    "dsn",
    "events",
    "explain",
    "flush switchover",
    "handoff report-timestamp --all-members",
    "handoff status",
    "history",
    "list --extended",
    "logs --member name0",
    "maintenance off a",
    "members list",
    "overview",
    "recover --lost a --fenced --dry-run",
    "restore --latest --dry-run",
    "restore --latest --sandbox",
    "restore status",
    "scrub --status",
    "sessions --member name0",
    "settings history",
    "settings show",
    "site status",
    "snapshot list",
    "snapshot status a",
    "status",
    "tls status",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fill {
    /// Every field is set, and a list has an element for each value of an enum or oneof.
    Populated,
    /// Scalars have their defaults, and messages are present down to this depth.
    Defaults(usize),
}

#[derive(Clone)]
struct Sampler {
    fill: Fill,
    /// The fake member's own address. It is also every member's, because commands connect to them.
    address: String,
}

impl Sampler {
    /// `index` is the position in the enclosing list, and selects among enum and oneof values.
    fn message(
        &self,
        descriptor: &MessageDescriptor,
        depth: usize,
        index: usize,
    ) -> DynamicMessage {
        let mut message = DynamicMessage::new(descriptor.clone());
        for field in descriptor
            .fields()
            // The caller has a role.
            .filter(|field| field.name() != "restriction" && self.is_set(field, depth, index))
        {
            let value = match field.kind() {
                Kind::Message(entry) if field.is_map() => {
                    let value = self.value(&entry.map_entry_value_field(), depth, index);
                    Value::Map([(MapKey::String("member0".to_owned()), value)].into())
                }
                _ if field.is_list() => {
                    let indexes = 0..self.length(&field);
                    Value::List(indexes.map(|it| self.value(&field, depth, it)).collect())
                }
                _ => self.value(&field, depth, index),
            };
            message.set_field(&field, value);
        }
        message
    }

    fn is_set(&self, field: &FieldDescriptor, depth: usize, index: usize) -> bool {
        if let Some(oneof) = field.containing_oneof() {
            let choices: Vec<_> = oneof.fields().collect();
            if choices[index % choices.len()] != *field {
                return false;
            }
        }
        match (
            self.fill,
            field.full_name().trim_start_matches("clusterd.v1."),
        ) {
            (_, "MemberStatus.addresses" | "Addresses.peer" | "Status.cluster_id") => true,
            // `scrub` would wait for the result.
            (_, "MemberScrub.is_pending") => false,
            // `sessions` would be refused.
            (_, "Summary.is_stopped") => false,
            // It would hide the member that each of the six kinds names.
            (Fill::Populated, "Request.to") => index >= 6,
            (Fill::Populated, _) => true,
            (Fill::Defaults(limit), _) => {
                depth < limit && !field.is_map() && field.kind().as_message().is_some()
            }
        }
    }

    fn length(&self, list: &FieldDescriptor) -> usize {
        let (Fill::Populated, Kind::Message(element)) = (self.fill, list.kind()) else {
            return 1;
        };
        let choices = |field: FieldDescriptor| match (field.kind(), field.containing_oneof()) {
            (Kind::Enum(names), _) => names.values().len(),
            (_, Some(oneof)) => oneof.fields().len(),
            (_, None) => 1,
        };
        element.fields().map(choices).max().unwrap_or(1)
    }

    fn value(&self, field: &FieldDescriptor, depth: usize, index: usize) -> Value {
        let number = field.number();
        // Both halves of an LSN have a letter.
        let large = 0xA_0000_00B0 + u64::from(number) * 1000;
        match field.kind() {
            Kind::Message(inner) => Value::Message(self.message(&inner, depth + 1, index)),
            Kind::Enum(_) => Value::EnumNumber(index as i32),
            Kind::String => Value::String(match field.name() {
                "peer" => self.address.clone(),
                // The member whose role is primary.
                "holder" => "name1".to_owned(),
                name => format!("{name}{index}"),
            }),
            Kind::Bool => Value::Bool(true),
            Kind::Uint32 => Value::U32(number),
            Kind::Uint64 => Value::U64(large),
            Kind::Int64 => Value::I64(large as i64),
            other => panic!("no sample for {other:?}"),
        }
    }
}

/// Starts a fake member and returns its address.
async fn serve(fill: Fill) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("an address").to_string();
    let sampler = Sampler {
        fill,
        address: address.clone(),
    };
    let pool = DescriptorPool::decode(cluster_proto::FILE_DESCRIPTOR_SET).expect("descriptors");
    let service = service_fn(move |request: http::Request<tonic::body::Body>| {
        let (service, name) = request.uri().path()[1..].split_once('/').expect("a path");
        let service = pool.get_service_by_name(service).expect("a service");
        let method = service.methods().find(|method| method.name() == name);
        answer(
            request,
            sampler.message(&method.expect("a method").output(), 0, 0),
        )
    });
    let incoming = TcpListenerStream::new(listener);
    tokio::spawn(tonic::transport::Server::builder().serve_with_incoming(service, incoming));
    address
}

async fn answer(
    request: http::Request<tonic::body::Body>,
    reply: DynamicMessage,
) -> Result<http::Response<tonic::body::Body>, Infallible> {
    let handler = service_fn(move |_: tonic::Request<()>| {
        std::future::ready(Ok::<_, tonic::Status>(tonic::Response::new(reply.clone())))
    });
    let mut grpc = tonic::server::Grpc::new(ProstCodec::<DynamicMessage, ()>::default());
    Ok(grpc.unary(handler, request).await)
}

async fn stdout(address: &str, command: &str, format: &str) -> String {
    let program = std::env::var_os("DOCUMENTS_CLUSTERCTL");
    let program = program.unwrap_or_else(|| env!("CARGO_BIN_EXE_clusterctl").into());
    let output = tokio::process::Command::new(program)
        .env_clear()
        .env("HOME", "/nonexistent")
        .env("CLUSTERCTL_ENDPOINTS", address)
        .env("CLUSTERCTL_TOKEN", "token")
        .args(command.split(' '))
        .args(["--yes", "--output", format])
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    let output = tokio::time::timeout(Duration::from_secs(60), output).await;
    let output = output.expect("ends within a minute").expect("runs");
    String::from_utf8_lossy(&output.stdout).replace(address, "ADDRESS")
}

/// Returns the YAML and the TSV, after checking that the JSON has the same content as the YAML.
async fn documents(address: &str, command: &str) -> Option<String> {
    let json = stdout(address, command, "json").await;
    if json.is_empty() {
        return None;
    }
    let yaml = stdout(address, command, "yaml").await;
    assert_eq!(
        serde_json::from_str::<serde_json::Value>(&json).expect(command),
        serde_yaml_ng::from_str::<serde_json::Value>(&yaml).expect(command),
    );
    let tsv = stdout(address, command, "tsv").await;
    Some(format!("{yaml}---- TSV\n{tsv}"))
}

#[tokio::test]
async fn populated_and_default_messages_keep_their_released_form() {
    let mut members = Vec::new();
    for fill in (0..4).map(Fill::Defaults).chain([Fill::Populated]) {
        members.push((fill, serve(fill).await));
    }
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/documents");
    let mut problems = Vec::new();
    for command in COMMANDS {
        let (mut text, mut previous) = (String::new(), None);
        for (fill, address) in &members {
            let output = documents(address, command).await;
            if output != previous {
                let _ = write!(text, "==== {fill:?}\n{}", output.as_deref().unwrap_or(""));
            }
            previous = output;
        }
        let path = directory.join(command.replace("--", "").replace(' ', "_") + ".txt");
        if previous.is_none() {
            problems.push(format!("{command}: no output for a populated message"));
        } else if std::env::var_os("UPDATE_GOLDEN").is_some() {
            std::fs::create_dir_all(&directory).expect("directory is created");
            std::fs::write(&path, text).expect("golden file is written");
        } else if std::fs::read_to_string(&path).expect(command) != text {
            problems.push(format!(
                "{command}: differs; see the diff of UPDATE_GOLDEN=1"
            ));
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
}
