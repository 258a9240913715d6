//! Corrects how the object store library handles conditional writes, at the HTTP level.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::header::{HeaderValue, IF_NONE_MATCH};
use reqwest::{Method, StatusCode};

/// Azure's error codes for a 409 that does mean that the blob exists.
const BLOB_EXISTS: [&str; 3] = [
    "BlobAlreadyExists",
    "BlobArchived",
    "BlobImmutableDueToPolicy",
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
        }))
    }
}

#[derive(Debug)]
struct Service {
    inner: HttpClient,
    is_s3: bool,
}

#[async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let in_doubt = request.extensions().get::<InDoubt>().cloned();
        let response = self.send(request).await;
        if let Some(in_doubt) = in_doubt
            && response
                .as_ref()
                .map_or(true, |response| response.status().is_server_error())
        {
            in_doubt.0.store(true, Ordering::Relaxed);
        }
        let mut response = response?;
        // The library takes every 409 for "already exists". S3 and GCS use 412 for that, and 409 for a
        // request that has stored nothing. The library retries a 503, and reports the original body.
        let code = response.headers().get("x-ms-error-code");
        let exists = code.is_some_and(|code| BLOB_EXISTS.iter().any(|known| code == known));
        if response.status() == StatusCode::CONFLICT && !exists {
            *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
        }
        Ok(response)
    }
}

impl Service {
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
