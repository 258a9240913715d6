//! Opens the object store for a repository location, and sets its timeouts and retries.

use std::path::{Path as FilePath, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::http::HttpBuilder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{BackoffConfig, ClientOptions, ObjectStore, ObjectStoreScheme, RetryConfig};
use url::Url;

use crate::Error;
use crate::storage::credentials::Credentials;
use crate::storage::http::Connector;
use crate::storage::pgbackrest;
use crate::storage::pgbackrest::{Stanza, StanzaView};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The limit on waiting for a response, and between two reads of its body. A total timeout would
/// abort the download of a large backup.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// For prompt requests, no retry starts after this. With [`READ_TIMEOUT`], a request ends within
/// about a minute, before `archive_command` times out (two minutes).
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);

const MAX_RETRIES: usize = 5;

/// An opened store.
pub(crate) struct OpenedStore {
    /// The `object_store` client.
    pub store: Arc<dyn ObjectStore>,
    /// The prefix of every object name.
    pub base: Path,
    /// The store does not support conditional writes.
    pub is_read_only: bool,
    /// Set if pgBackRest manages the store.
    pub stanza: Option<Stanza>,
}

/// Validates a location for writing, without contacting the store. Each problem has the form `key:
/// message`, where the key is `repository` or `credentials`.
pub fn problems(location: &str, credentials: Option<&FilePath>) -> Vec<String> {
    if location.starts_with('/') {
        let misplaced = credentials.map(|_| DIRECTORY_WITH_CREDENTIALS);
        return misplaced
            .into_iter()
            .map(|reason| format!("credentials: {reason}"))
            .collect();
    }
    match open(location, credentials, Duration::ZERO) {
        Ok(opened) if opened.is_read_only && opened.stanza.is_none() => {
            vec![format!(
                "repository: {}",
                Error::ReadOnly(location.to_owned())
            )]
        }
        Ok(_) => Vec::new(),
        Err(Error::BadCredentials { path, problems }) => problems
            .iter()
            .map(|reason| format!("credentials: {}: {reason}", path.display()))
            .collect(),
        Err(Error::BadLocation { location, reason }) => {
            vec![format!("repository: `{location}`: {reason}")]
        }
        Err(other) => vec![format!("repository: {other}")],
    }
}

const DIRECTORY_WITH_CREDENTIALS: &str =
    "a directory repository takes no credentials (remove them)";

/// Opens a location without contacting the store.
///
/// # Errors
/// Fails if the location or the credentials file is invalid.
pub(crate) fn open(
    location: &str,
    credentials: Option<&FilePath>,
    retry_for: Duration,
) -> Result<OpenedStore, Error> {
    let invalid = |reason: String| Error::BadLocation {
        location: location.to_owned(),
        reason,
    };
    if location.starts_with('/') {
        if credentials.is_some() {
            return Err(invalid(DIRECTORY_WITH_CREDENTIALS.to_owned()));
        }
        // The directory may not exist. Only a path with `..` has to be resolved now.
        let base =
            Path::from_absolute_path(FilePath::new(location).components().collect::<PathBuf>())
                .or_else(|_| Path::from_filesystem_path(location));
        return Ok(OpenedStore {
            store: Arc::new(LocalFileSystem::new().with_fsync(true)),
            base: base.map_err(|error| invalid(error.to_string()))?,
            is_read_only: false,
            stanza: None,
        });
    }
    if pgbackrest::is_stanza_location(location) {
        let stanza = Stanza::parse(location, credentials)?;
        if let Some(missing) = credentials.filter(|path| !path.is_file()) {
            let reason = format!("{} does not exist", missing.display());
            return Err(invalid(reason));
        }
        return Ok(OpenedStore {
            store: Arc::new(StanzaView::new(stanza.clone())),
            base: Path::default(),
            is_read_only: true,
            stanza: Some(stanza),
        });
    }
    let url = Url::parse(location).map_err(|error| {
        invalid(format!(
            "{error}; expected the absolute path of a directory, or a URL"
        ))
    })?;
    // In Azure's URLs, the user name is the container.
    let has_token = url.scheme().starts_with("http") && !url.username().is_empty();
    if has_token || url.password().is_some() || url.query().is_some() {
        // Keep the secret out of the error message too.
        return Err(Error::BadLocation {
            location: format!("{}://…", url.scheme()),
            reason: "a secret in a URL is visible to other users (put it in the credentials file)"
                .to_owned(),
        });
    }
    let (scheme, base) = ObjectStoreScheme::parse(&url).map_err(|_| {
        invalid(
            "unsupported kind of store (expected a directory, s3://, gs://, az://, https:// or \
         pgbackrest:STANZA)"
                .to_owned(),
        )
    })?;
    let credentials = match credentials {
        Some(path) => Credentials::read(path)?,
        None => Credentials::default(),
    };
    cluster_host::tls::install_provider();
    let is_read_only = scheme == ObjectStoreScheme::Http;
    let store = build(scheme, &url, &credentials, retry_for).map_err(|error| match error {
        // An option is missing, and there is no credentials file to name.
        Error::BadCredentials { path, problems } if path.is_empty() => invalid(format!(
            "{} (it can be set in a credentials file)",
            problems.join("; ")
        )),
        other => other,
    })?;
    Ok(OpenedStore {
        store,
        base,
        is_read_only,
        stanza: None,
    })
}

/// Builds one kind of store. The builders have the same methods but no common trait.
macro_rules! built {
    ($builder:ty, $url:expr, $kind:literal, $credentials:expr, $connector:expr) => {{
        let builder = <$builder>::new()
            .with_url($url)
            .with_retry(retry($connector.retry_for))
            .with_http_connector($connector)
            .with_client_options(client());
        let options = $credentials.options($kind)?;
        let builder = options.into_iter().fold(builder, |builder, (key, value)| {
            builder.with_config(key, value)
        });
        let built = builder.build();
        Ok(Arc::new(built.map_err(|error| {
            $credentials.invalid(vec![error.to_string()])
        })?))
    }};
}

fn build(
    scheme: ObjectStoreScheme,
    url: &Url,
    credentials: &Credentials,
    retry_for: Duration,
) -> Result<Arc<dyn ObjectStore>, Error> {
    let connector = Connector {
        is_s3: scheme == ObjectStoreScheme::AmazonS3,
        retry_for,
    };
    match scheme {
        ObjectStoreScheme::AmazonS3 => {
            built!(
                AmazonS3Builder,
                url.as_str(),
                "an S3 store",
                credentials,
                connector
            )
        }
        ObjectStoreScheme::GoogleCloudStorage => {
            built!(
                GoogleCloudStorageBuilder,
                url.as_str(),
                "Google Cloud Storage",
                credentials,
                connector
            )
        }
        ObjectStoreScheme::MicrosoftAzure => {
            built!(
                MicrosoftAzureBuilder,
                url.as_str(),
                "Azure Blob Storage",
                credentials,
                connector
            )
        }
        ObjectStoreScheme::Http => {
            let host = &url[..url::Position::BeforePath];
            built!(HttpBuilder, host, "an HTTP server", credentials, connector)
        }
        // `file:`, `memory:` and any scheme that a later library version adds.
        _ => Err(Error::BadLocation {
            location: url.to_string(),
            reason: "unsupported URL scheme (give a directory as its absolute path)".to_owned(),
        }),
    }
}

fn client() -> ClientOptions {
    ClientOptions::new()
        .with_timeout_disabled()
        .with_connect_timeout(CONNECT_TIMEOUT)
        .with_read_timeout(READ_TIMEOUT)
}

fn retry(retry_for: Duration) -> RetryConfig {
    let (max_retries, retry_timeout) = if retry_for.is_zero() {
        (MAX_RETRIES, RETRY_TIMEOUT)
    } else {
        (usize::MAX, retry_for)
    };
    RetryConfig {
        backoff: BackoffConfig {
            init_backoff: Duration::from_millis(100),
            max_backoff: Duration::from_secs(2),
            base: 2.0,
        },
        max_retries,
        retry_timeout,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn file(text: &str) -> (tempfile::TempDir, std::path::PathBuf) {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("credentials.toml");
        std::fs::write(&path, text).expect("written");
        let closed = std::fs::Permissions::from_mode(0o600);
        std::fs::set_permissions(&path, closed).expect("closed");
        (dir, path)
    }

    #[test]
    fn every_unknown_option_is_named_and_no_secret_is_shown() {
        let (_dir, path) = file(
            "aws_access_key_id = \"hush\"\naws_endpiont = \"hush\"\nregion = \"here\"\ncolour = \"hush\"\n",
        );
        let found = problems("s3://bucket/prefix", Some(&path));
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].contains("aws_endpiont") && found[1].contains("colour"));
        assert!(!found.join("").contains("hush"), "{found:?}");
        let (_dir, path) = file("aws_secret_access_key = hush\n");
        let found = problems("s3://bucket", Some(&path));
        assert!(found[0].contains("line 1"), "{found:?}");
        assert!(!found.join("").contains("hush"), "{found:?}");
    }

    #[test]
    fn opening_a_store_makes_no_request() {
        let (_dir, path) = file(
            "aws_access_key_id = \"a\"\naws_secret_access_key = \"hush\"\naws_region = \"x\"\nread_timeout = \"2s\"\n",
        );
        assert_eq!(
            problems("s3://bucket/prefix", Some(&path)),
            Vec::<String>::new()
        );
        let options = crate::Options {
            credentials: Some(path),
            ..crate::Options::default()
        };
        let opened = crate::Repository::open_with("s3://bucket/prefix", options).expect("opens");
        assert!(!format!("{opened:?}").contains("hush"));
    }

    #[test]
    fn reports_unwritable_and_unsupported_locations() {
        let reason = |location: &str| problems(location, None).join("; ");
        assert!(
            reason("https://host/path").contains("is read-only"),
            "{}",
            reason("https://host/x")
        );
        assert!(reason("ftp://host/path").contains("unsupported kind of store"));
        assert!(reason("memory:///").contains("absolute path"));
        assert!(reason("relative/path").contains("absolute path"));
        let secret = reason("https://me:hush@host/path");
        assert!(secret.contains("credentials file") && !secret.contains("hush@"));
        assert!(reason("az://container/path").contains("credentials file"));
        assert_eq!(reason("/srv/repository"), "");
    }
}
