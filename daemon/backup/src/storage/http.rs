//! Corrects how the object store library handles conditional writes and retries, at the HTTP level.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::header::{ETAG, HeaderValue, IF_NONE_MATCH, LAST_MODIFIED};
use reqwest::{Method, StatusCode};

use crate::error::causes;
use crate::storage::outage::Outage;

/// Where the library asks for the host's role if it has no credentials.
const METADATA_HOSTS: [&str; 2] = ["169.254.169.254", "metadata.google.internal"];

/// Azure's error codes for a 409 that does mean that the blob exists.
const BLOB_EXISTS: [&str; 4] = [
    "BlobAlreadyExists",
    "BlobArchived",
    "BlobBeingRehydrated",
    "BlobImmutableDueToPolicy",
];

/// S3's error codes that ask for a retry, also with the status 400 or inside a successful reply.
const TRANSIENT_CODES: [&str; 8] = [
    "BadDigest",
    "IncompleteBody",
    "InternalError",
    "PriorRequestNotComplete",
    "RequestTimeout",
    "ServiceUnavailable",
    "SlowDown",
    "Throttling",
];

/// A request extension that records whether a failed attempt may have taken effect.
#[derive(Clone, Debug, Default)]
pub(crate) struct InDoubt(Arc<AtomicBool>);

impl InDoubt {
    pub fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

#[derive(Debug)]
pub(crate) struct Connector {
    pub is_s3: bool,
    pub retry_for: Duration,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let connect = |options| ReqwestConnector::default().connect(options);
        // A host without CA certificates can still use plain HTTP. No server is trusted then.
        let without_roots = options.clone().with_no_system_certificates(true);
        let allows_http = options
            .get_config_value(&ClientConfigKey::AllowHttp)
            .is_some_and(|it| it != "false");
        let inner = match connect(options) {
            Err(_) if allows_http => connect(&without_roots)?,
            connected => connected?,
        };
        Ok(HttpClient::new(Service {
            inner,
            is_s3: self.is_s3,
            outage: (!self.retry_for.is_zero()).then(|| Outage::new(self.retry_for)),
            has_answered: AtomicBool::new(false),
        }))
    }
}

#[derive(Debug)]
struct Service {
    inner: HttpClient,
    is_s3: bool,
    /// `None` if requests are to fail promptly.
    outage: Option<Outage>,
    has_answered: AtomicBool,
}

#[async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_for_role = METADATA_HOSTS.contains(&request.uri().host().unwrap_or_default());
        let outcome = self.attempt(request).await;
        let Some(outage) = &self.outage else {
            return outcome;
        };
        let Err(error) = outcome else {
            self.has_answered.store(true, Ordering::Relaxed);
            outage.end();
            return outcome;
        };
        // Outside a cloud, this means that the credentials file was forgotten.
        let has_no_role = is_for_role
            && error.kind() != HttpErrorKind::Request
            && !self.has_answered.load(Ordering::Relaxed);
        let cause = causes(&error)
            .last()
            .map(ToString::to_string)
            .unwrap_or_default();
        // The library retries the first kind for any request, and never the second. Repeating a
        // write is safe, because it is conditional.
        let kind = if !has_no_role && !is_permanent(&error) && outage.failed(&cause) {
            HttpErrorKind::Request
        } else {
            HttpErrorKind::Unknown
        };
        Err(HttpError::new_boxed(kind, cause.into()))
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the store answered {status}: {body}")]
struct Refusal {
    status: StatusCode,
    body: String,
}

/// A refused certificate, protocol, URL or operation, which waiting does not cure.
fn is_permanent(error: &HttpError) -> bool {
    causes(error).any(|cause| {
        let request = cause.downcast_ref::<reqwest::Error>();
        cause.is::<rustls::Error>()
            || (cause.is::<Refusal>() && error.kind() == HttpErrorKind::Unknown)
            || request.is_some_and(|it| it.is_builder() || it.is_redirect())
    })
}

impl Service {
    /// Sends a request once. A status that asks for a retry becomes an [`HttpError`], which is the
    /// only one of the library's request errors that callers can recognize.
    async fn attempt(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let in_doubt = request.extensions().get::<InDoubt>().cloned();
        let is_deletion =
            request.method() == Method::POST && request.uri().query() == Some("delete");
        let response = self.send(request).await;
        if let Some(in_doubt) = in_doubt
            && response
                .as_ref()
                .map_or(true, |response| response.status().is_server_error())
        {
            in_doubt.0.store(true, Ordering::Relaxed);
        }
        let (mut head, body) = response?.into_parts();
        // The library takes every 409 for "already exists". S3 and GCS use 412 for that, and 409 for a
        // request that has stored nothing.
        let code = head.headers.get("x-ms-error-code");
        let exists = code.is_some_and(|code| BLOB_EXISTS.iter().any(|known| code == known));
        let kind = match head.status {
            // The library would retry these like any server error.
            StatusCode::NOT_IMPLEMENTED | StatusCode::INSUFFICIENT_STORAGE => {
                HttpErrorKind::Unknown
            }
            StatusCode::CONFLICT if !exists => HttpErrorKind::Request,
            StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT => HttpErrorKind::Request,
            status if status.is_server_error() => HttpErrorKind::Request,
            // The library resumes an object that is cut short, but not a listing.
            status
                if status.is_success()
                    && !is_deletion
                    && (head.headers.contains_key(ETAG)
                        || head.headers.contains_key(LAST_MODIFIED)) =>
            {
                return Ok(HttpResponse::from_parts(head, body));
            }
            status => {
                let body = body.bytes().await?;
                // DeleteObjects answers 200 even if it has deleted nothing.
                if is_deletion || status == StatusCode::BAD_REQUEST {
                    let body = String::from_utf8_lossy(&body).into_owned();
                    let has = |code: &&str| body.contains(&format!("<Code>{code}</Code>"));
                    if TRANSIENT_CODES.iter().any(has) {
                        return Err(HttpError::new(
                            HttpErrorKind::Request,
                            Refusal { status, body },
                        ));
                    }
                    if has(&"AccessDenied") {
                        head.status = StatusCode::FORBIDDEN;
                    }
                }
                return Ok(HttpResponse::from_parts(head, body.into()));
            }
        };
        let body = body.bytes().await.unwrap_or_default();
        let body = String::from_utf8_lossy(&body).into_owned();
        Err(HttpError::new(
            kind,
            Refusal {
                status: head.status,
                body,
            },
        ))
    }

    /// Makes S3's CompleteMultipartUpload conditional, where the store implements that.
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let completes = request
            .uri()
            .query()
            .is_some_and(|query| query.starts_with("uploadId="));
        if self.is_s3 && request.method() == Method::POST && completes {
            let mut conditional = request.clone();
            conditional
                .headers_mut()
                .insert(IF_NONE_MATCH, HeaderValue::from_static("*"));
            let response = self.inner.execute(conditional).await?;
            if response.status() != StatusCode::NOT_IMPLEMENTED {
                return Ok(response);
            }
        }
        self.inner.execute(request).await
    }
}
