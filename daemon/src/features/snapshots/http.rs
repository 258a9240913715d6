//! HTTP handlers for snapshots: `POST /snapshot`, `GET /snapshot`, `GET /snapshot/{uuid}` and `GET
//! /snapshot/{uuid}.tar`.
//!
//! Creating and downloading a snapshot require a role. A download returns 404 until the
//! file is complete. A member that does not have the file redirects with 307 to the one that does;
//! most clients forward the token to another host only on request (`curl --location-trusted`).

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use cluster_core::{Snapshot, SnapshotId};
use serde_json::{Map, Value, json};

use super::ops::{CreateSnapshot, FileUnavailable, begin, local_file_size, read};
use crate::api::error::OpError;
use crate::api::grpc::ApiState;
use crate::api::headers::EPOCH_HEADER;
use crate::api::http::{actor, is_https, read_body};
use crate::api::reply::{HttpReply, status_code, unsupported};
use crate::reconcile::local_status::LocalStatus;

/// Converts a snapshot to JSON.
fn document(id: &SnapshotId, snapshot: &Snapshot) -> Value {
    let (status, reason) = snapshot.status();
    let members = snapshot.asked.iter().map(|name| {
        let (status, reason) = snapshot.status_of(name);
        let mut member = json!({ "status": status.as_str() });
        if let Some(reason) = reason {
            member["reason"] = reason.into();
        }
        (name.to_string(), member)
    });
    let members: Map<String, Value> = members.collect();
    let mut document = json!({
        "uuid": id.as_str(),
        "status": status.as_str(),
        "member": snapshot.backup_member.as_str(),
        "epoch": snapshot.epoch.0,
        "encrypted": !snapshot.recipients.is_empty(),
        "members": members,
    });
    if let Some(reason) = reason {
        document["reason"] = reason.into();
    }
    if let Some(file) = snapshot.file() {
        document["bytes"] = file.bytes.into();
        document["sha256"] = file.sha256.as_str().into();
        document["timeline"] = file.timeline.0.into();
        document["lsn"] = file.end.to_string().into();
    }
    document
}

impl ApiState {
    /// Handles all paths under `/snapshot`.
    pub(crate) async fn snapshot(&self, local_status: &LocalStatus, request: Request) -> Response {
        let epoch = local_status.state.epoch().0;
        let path = request.uri().path().trim_matches('/').to_owned();
        let name = path.strip_prefix("snapshot").unwrap_or_default();
        let name = name.trim_start_matches('/').to_owned();
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        let answer = match (name.strip_suffix(".tar"), name.as_str()) {
            (None, "") if *request.method() == Method::POST => self.begin(request).await,
            (None, "") if is_read => list(local_status),
            (None, id) if is_read => status(local_status, id),
            (Some(id), _) if is_read => {
                let is_head = *request.method() == Method::HEAD;
                let scheme = if is_https(&request) { "https" } else { "http" };
                match self.download(local_status, id, is_head, scheme).await {
                    Ok(response) => return response,
                    Err(answer) => answer,
                }
            }
            _ => unsupported(),
        };
        answer.into_response(epoch)
    }

    async fn begin(&self, request: Request) -> HttpReply {
        let actor = actor(&request);
        let body = match read_body(request).await {
            Ok(body) => body,
            Err(reply) => return reply,
        };
        let bad_request = |problems: Vec<String>| {
            HttpReply::text(
                StatusCode::BAD_REQUEST,
                format!("{}\n", problems.join("\n")),
            )
        };
        let snapshot_request = match parse_request(&body, actor) {
            Ok(snapshot_request) => snapshot_request,
            Err(problems) => return bad_request(problems),
        };
        match begin(
            &self.cluster,
            &self.snapshots,
            self.lease.now(),
            snapshot_request,
        )
        .await
        {
            Ok((id, snapshot)) => HttpReply::json(StatusCode::OK, &document(&id, &snapshot)),
            Err(OpError::Invalid(problems)) => bad_request(problems),
            Err(error) => HttpReply::text(status_code(&error), error.to_string()),
        }
    }

    async fn download(
        &self,
        local_status: &LocalStatus,
        id: &str,
        is_head: bool,
        scheme: &str,
    ) -> Result<Response, HttpReply> {
        let missing = |reason: String| HttpReply::text(StatusCode::NOT_FOUND, reason);
        let id: SnapshotId = id
            .parse()
            .map_err(|error: cluster_core::base::ids::InvalidName| missing(error.to_string()))?;
        let mut response = Response::new(Body::empty());
        let headers = response.headers_mut();
        headers.insert(
            EPOCH_HEADER,
            HeaderValue::from(local_status.state.epoch().0),
        );
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        let bytes = match local_file_size(local_status, &id) {
            Ok(bytes) => bytes,
            Err(FileUnavailable::Missing(reason)) => return Err(missing(reason)),
            Err(FileUnavailable::Elsewhere(_, address)) => {
                let location = format!("{scheme}://{address}/snapshot/{id}.tar");
                let location = HeaderValue::try_from(location).map_err(|_| {
                    missing(
                        "the member that stores the snapshot has no valid HTTP address".to_owned(),
                    )
                })?;
                headers.insert(header::LOCATION, location);
                *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
                return Ok(response);
            }
        };
        let content = read(&self.snapshots, &id, bytes)
            .await
            .map_err(|error| missing(format!("could not read snapshot {id}: {error}")))?;
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/x-tar"),
        );
        headers.insert(header::CONTENT_LENGTH, HeaderValue::from(bytes));
        let name = format!("attachment; filename=\"snapshot-{id}.tar\"");
        if let Ok(name) = HeaderValue::try_from(name) {
            headers.insert(header::CONTENT_DISPOSITION, name);
        }
        if !is_head {
            *response.body_mut() = Body::from_stream(content);
        }
        Ok(response)
    }
}

fn list(local_status: &LocalStatus) -> HttpReply {
    let mut all: Vec<_> = local_status.state.snapshots.iter().collect();
    all.sort_by_key(|(_, snapshot)| std::cmp::Reverse(snapshot.index));
    let all: Vec<Value> = all
        .into_iter()
        .map(|(id, snapshot)| document(id, snapshot))
        .collect();
    HttpReply::json(StatusCode::OK, &Value::from(all))
}

fn status(local_status: &LocalStatus, text: &str) -> HttpReply {
    let id = text.parse::<SnapshotId>();
    let found = id.ok().and_then(|id| {
        let snapshot = local_status.state.snapshots.get(&id)?;
        Some(document(&id, snapshot))
    });
    match found {
        Some(document) => HttpReply::json(StatusCode::OK, &document),
        None => HttpReply::text(
            StatusCode::NOT_FOUND,
            format!("snapshot {text} does not exist"),
        ),
    }
}

/// Parses `{"member": "m2", "recipients": ["age1…"], "plain": false}`. Every key is optional.
fn parse_request(body: &[u8], by: String) -> Result<CreateSnapshot, Vec<String>> {
    let mut snapshot_request = CreateSnapshot {
        by,
        ..CreateSnapshot::default()
    };
    if body.iter().all(u8::is_ascii_whitespace) {
        return Ok(snapshot_request);
    }
    let Ok(Value::Object(fields)) = serde_json::from_slice(body) else {
        return Err(vec!["invalid JSON: expected an object".to_owned()]);
    };
    let mut problems = Vec::new();
    for (key, value) in fields {
        match (key.as_str(), value) {
            ("member", Value::String(name)) => snapshot_request.member = Some(name),
            ("plain", Value::Bool(plain)) => snapshot_request.plain = plain,
            ("recipients", Value::Array(list)) if list.iter().all(Value::is_string) => {
                let texts = list.iter().filter_map(Value::as_str);
                snapshot_request.recipients = texts.map(str::to_owned).collect();
            }
            ("member" | "plain" | "recipients", other) => {
                problems.push(format!("{key}: invalid value {other}"));
            }
            _ => problems.push(format!(
                "{key}: unknown key, expected member, recipients or plain"
            )),
        }
    }
    if problems.is_empty() {
        Ok(snapshot_request)
    } else {
        Err(problems)
    }
}
