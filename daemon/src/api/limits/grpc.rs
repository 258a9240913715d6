//! Inspects gRPC requests, using the descriptors of the protocol.

use std::sync::OnceLock;

use cluster_proto::FILE_DESCRIPTOR_SET;
use prost::Message as _;
use prost_reflect::prost_types::FileDescriptorSet;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, MapKey, MessageDescriptor, Value,
};

use super::inspection::{Inspection, MAX_FIELD_BYTES, MAX_ITEMS};

const PACKAGE: &str = "clusterd.v1.";
const MAX_BODY_BYTES: usize = 256 * 1024;
/// `clusterctl bundle` sends the history and the status to be redacted.
const COLLECT_METHOD: &str = "/clusterd.v1.Admin/LocalCollect";
const MAX_COLLECT_BYTES: usize = 4 * 1024 * 1024;

/// The string and bytes fields that may be longer than [`MAX_FIELD_BYTES`].
const LONGER_FIELDS: &[(&str, usize)] = &[
    // Each setting has its own, lower limit.
    ("Assignment.value", 64 * 1024),
    ("CollectedFile.text", MAX_COLLECT_BYTES),
    ("PrepareRepositoryRequest.identity", 16 * 1024),
    ("StoreWebhookRequest.api_key", 8 * 1024),
    ("StoreWebhookRequest.url", 8 * 1024),
    ("PrepareRepositoryRequest.settings", 64 * 1024),
    // A service account key or a session token.
    ("StoreSecrets.options", 16 * 1024),
];
/// The lists and maps that may have more than [`MAX_ITEMS`] items.
const LONGER_LISTS: &[(&str, usize)] = &[
    ("ChangeSettingsRequest.assignments", 8192),
    ("PollPrimaryRequest.backends", 16384),
    ("PollPrimaryRequest.sessions", 16384),
];

/// The compression flag and the length that precede a message.
const FRAME_HEADER_BYTES: usize = 5;

static DESCRIPTORS: OnceLock<Result<DescriptorPool, String>> = OnceLock::new();

/// The largest request body of the method at `path`. `None` for health checks and reflection.
pub(super) fn body_limit(path: &str) -> Option<usize> {
    if path == COLLECT_METHOD {
        return Some(MAX_COLLECT_BYTES);
    }
    let is_ours = path.trim_start_matches('/').starts_with(PACKAGE);
    is_ours.then_some(MAX_BODY_BYTES)
}

/// Inspects the message in `body`, or returns why it cannot be decoded.
pub(super) async fn inspect(path: &str, body: &[u8]) -> Result<Inspection, String> {
    let mut inspection = Inspection::default();
    // tonic refuses an incomplete or compressed message, and an unknown method.
    let Some(encoded) = first_message(body).filter(|encoded| !encoded.is_empty()) else {
        return Ok(inspection);
    };
    let pool = match DESCRIPTORS.get() {
        Some(pool) => pool,
        // Loading takes long enough to delay Raft messages on this thread.
        None => tokio::task::spawn_blocking(descriptors)
            .await
            .map_err(|error| error.to_string())?,
    };
    let pool = pool.as_ref().map_err(String::clone)?;
    if let Some(input) = input_of(pool, path) {
        let message = DynamicMessage::decode(input, encoded).map_err(|error| error.to_string())?;
        walk_message(&mut inspection, &message);
    }
    Ok(inspection)
}

fn descriptors() -> &'static Result<DescriptorPool, String> {
    DESCRIPTORS.get_or_init(|| {
        let mut set =
            FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).map_err(|error| error.to_string())?;
        // The comments would be most of the pool's memory.
        for file in &mut set.file {
            file.source_code_info = None;
        }
        DescriptorPool::from_file_descriptor_set(set).map_err(|error| error.to_string())
    })
}

fn first_message(body: &[u8]) -> Option<&[u8]> {
    let (header, rest) = body.split_first_chunk::<FRAME_HEADER_BYTES>()?;
    let [is_compressed, length @ ..] = *header;
    let message = rest.get(..u32::from_be_bytes(length) as usize)?;
    (is_compressed == 0).then_some(message)
}

fn input_of(pool: &DescriptorPool, path: &str) -> Option<MessageDescriptor> {
    let (service, name) = path.trim_start_matches('/').split_once('/')?;
    let service = pool.get_service_by_name(service)?;
    let method = service.methods().find(|method| method.name() == name)?;
    Some(method.input())
}

fn limit_of(field: &FieldDescriptor, exceptions: &[(&str, usize)], default: usize) -> usize {
    let name = field.full_name().trim_start_matches(PACKAGE);
    let exception = exceptions.iter().find(|(other, _)| *other == name);
    exception.map_or(default, |(_, limit)| *limit)
}

fn walk_message(inspection: &mut Inspection, message: &DynamicMessage) {
    for (field, value) in message.fields() {
        walk_value(inspection, &field, value);
    }
}

fn walk_value(inspection: &mut Inspection, field: &FieldDescriptor, value: &Value) {
    let name = field.name();
    let max_bytes = limit_of(field, LONGER_FIELDS, MAX_FIELD_BYTES);
    let max_items = limit_of(field, LONGER_LISTS, MAX_ITEMS);
    match value {
        Value::String(text) => {
            inspection.check_bytes(name, text.len(), max_bytes);
            inspection.note_value(name, text);
        }
        Value::Bytes(bytes) => inspection.check_bytes(name, bytes.len(), max_bytes),
        Value::Message(message) => {
            // The chosen alternative names the operation, such as `switchover`.
            if field.containing_oneof().is_some() {
                inspection.note_name(name);
            }
            walk_message(inspection, message);
        }
        Value::List(items) => {
            inspection.check_items(name, items.len(), max_items);
            for item in items.iter().take(max_items) {
                walk_value(inspection, field, item);
            }
        }
        Value::Map(entries) => {
            inspection.check_items(name, entries.len(), max_items);
            for (key, item) in entries.iter().take(max_items) {
                if let MapKey::String(key) = key {
                    inspection.check_bytes(name, key.len(), MAX_FIELD_BYTES);
                }
                walk_value(inspection, field, item);
            }
        }
        Value::Bool(true) if name == "dry_run" => inspection.note_dry_run(),
        Value::Bool(true) => inspection.note_name(name),
        Value::U64(number) => inspection.note_value(name, &number.to_string()),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use cluster_proto::v1;
    use prost_reflect::Kind;

    use super::super::inspection::RequestSummary;
    use super::*;

    async fn call(path: &str, message: impl prost::Message) -> (RequestSummary, Option<String>) {
        let encoded = message.encode_to_vec();
        let length = u32::try_from(encoded.len()).expect("length").to_be_bytes();
        let body = [&[0_u8][..], &length[..], &encoded[..]].concat();
        inspect(path, &body).await.expect("valid").finish()
    }

    #[tokio::test]
    async fn a_long_reason_is_refused_with_its_limit() {
        let pause = |bytes| v1::PauseRequest {
            by: "x".repeat(bytes),
            dry_run: false,
        };
        let path = "/clusterd.v1.Admin/Pause";
        assert_eq!(call(path, pause(1024)).await.1, None);
        assert_eq!(
            call(path, pause(1025)).await.1.as_deref(),
            Some("by (the actor and the reason): longer than 1024 bytes")
        );
    }

    #[tokio::test]
    async fn the_summary_names_settings_but_not_their_values() {
        let request = v1::ChangeSettingsRequest {
            assignments: vec![v1::Assignment {
                key: "parameters.app.key".to_owned(),
                value: "secret".repeat(500),
                member: "db1".to_owned(),
            }],
            by: "ann@host: ticket 7".to_owned(),
            dry_run: true,
            ..Default::default()
        };
        let expected = RequestSummary {
            reason: "ticket 7".to_owned(),
            claimed_actor: "ann@host".to_owned(),
            dry_run: true,
            details: "key=parameters.app.key member=db1".to_owned(),
        };
        let found = call("/clusterd.v1.Admin/ChangeSettings", request).await;
        assert_eq!(found, (expected, None));
    }

    #[test]
    fn every_string_bytes_and_list_field_is_bounded() {
        let pool = descriptors().as_ref().expect("descriptors");
        let long = "x: ".repeat(MAX_COLLECT_BYTES / 3 + 1);
        let (text, bytes) = (Value::String(long.clone()), Value::Bytes(long.into()));
        let longest = LONGER_LISTS.iter().map(|(_, limit)| *limit).max();
        let list = Value::List(vec![Value::U32(0); longest.unwrap_or(MAX_ITEMS) + 1]);
        for message in pool.all_messages() {
            for field in message.fields() {
                let value = match field.kind() {
                    _ if field.is_list() => &list,
                    Kind::String => &text,
                    Kind::Bytes => &bytes,
                    _ => continue,
                };
                let mut inspection = Inspection::default();
                walk_value(&mut inspection, &field, value);
                assert!(inspection.finish().1.is_some(), "{}", field.full_name());
            }
        }
    }

    #[test]
    fn exceptions_name_existing_fields_and_only_members_stream_requests() {
        let pool = descriptors().as_ref().expect("descriptors");
        for (name, _) in LONGER_FIELDS.iter().chain(LONGER_LISTS) {
            let (message, field) = name.split_once('.').expect("qualified");
            let message = pool.get_message_by_name(&format!("{PACKAGE}{message}"));
            let field = message.and_then(|message| message.get_field_by_name(field));
            assert!(field.is_some(), "{name}");
        }
        assert!(input_of(pool, COLLECT_METHOD).is_some());
        for service in pool.services() {
            let streams = service.methods().any(|method| method.is_client_streaming());
            assert!(!streams || service.name() == "Raft", "{}", service.name());
        }
    }
}
