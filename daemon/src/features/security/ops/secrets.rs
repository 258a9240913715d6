//! One member's part of `clusterctl secret rotate` and `clusterctl webhook`.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use cluster_core::PostgresStatus;
use cluster_core::features::notifications::state::Webhook;
use cluster_host::Secret;
use cluster_host::shared_secrets::{Kind, Step, WebhookSecret};
use cluster_postgres::Postgres;
use cluster_proto::v1;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::api::error::OpError;
use crate::config::WebhookConfig;
use crate::config::shared::SharedSecrets;
use crate::features::notifications::webhooks;
use crate::features::security::passwords::{self, role_of};
use crate::reconcile::local_status::LocalStatus;
use crate::sys::tasks::blocking;

/// How long an upstream that is itself a standby may take to replay the new password.
const REPLAY_LIMIT: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_millis(500);
const CONFLICT: &str = "another rotation of this secret has begun";

/// Receives this member's secrets.
#[derive(Clone)]
pub(crate) struct SecretOperations {
    pub secrets: SharedSecrets,
    pub has_alternate_token: bool,
    /// Those of the configuration file.
    pub webhooks: Vec<WebhookConfig>,
    pub postgres: Option<Postgres>,
    pub status: watch::Receiver<Arc<LocalStatus>>,
    pub io_runtime: Handle,
}

impl SecretOperations {
    pub async fn rotate(
        &self,
        request: v1::RotateSecretRequest,
    ) -> Result<v1::RotateSecretReply, OpError> {
        let kind = Kind::ALL.into_iter().find(|it| it.as_str() == request.kind);
        let step = Step::ALL.into_iter().find(|it| it.as_str() == request.step);
        let (kind, step) = kind
            .zip(step)
            .ok_or_else(|| OpError::invalid("unknown kind or step"))?;
        kind.check(&request.value).map_err(OpError::invalid)?;
        let (this, dry_run, value) = (self.clone(), request.dry_run, Secret::new(request.value));
        let work = self.io_runtime.spawn(async move {
            let _step = this.secrets.exclusive().await;
            this.check(kind, step)?;
            if step == Step::Activate {
                let limit = if dry_run {
                    Duration::ZERO
                } else {
                    REPLAY_LIMIT
                };
                Box::pin(this.log_in(kind, &value, limit)).await?;
            }
            if !dry_run {
                Box::pin(this.take(kind, step, value)).await?;
            }
            anyhow::Ok(())
        });
        work.await.map_err(refused)?.map_err(refused)?;
        let (file, is_override) = self.secrets.location(kind);
        Ok(v1::RotateSecretReply {
            file: file.unwrap_or_default().display().to_string(),
            is_override,
        })
    }

    fn role(&self, kind: Kind) -> Option<(&Postgres, &str)> {
        let postgres = self.postgres.as_ref()?;
        Some((postgres, role_of(postgres, kind)?))
    }

    fn check(&self, kind: Kind, step: Step) -> Result<()> {
        ensure!(
            self.secrets.current(kind).is_some(),
            "{} is not configured",
            kind.key()
        );
        let Some((postgres, role)) = self.role(kind) else {
            ensure!(step != Step::AlterRole, "the {kind} belongs to no role");
            ensure!(
                !self.has_alternate_token,
                "a manual rotation is unfinished; remove security.alternate_admin_token and reload"
            );
            return Ok(());
        };
        let mut earlier = Kind::ALL.into_iter().take_while(|other| *other != kind);
        if let Some(other) = earlier.find(|other| role_of(postgres, *other) == Some(role)) {
            bail!("role {role} has the {other}; rotate that instead of the {kind}");
        }
        let status = Arc::clone(&self.status.borrow());
        let is_primary = matches!(status.own.postgres, PostgresStatus::Primary(_));
        let is_settled = match step {
            Step::AlterRole => is_primary && !status.state.is_draining(),
            Step::Activate => !is_primary,
            Step::Stage | Step::Finish => true,
        };
        ensure!(is_settled, "the primary is changing");
        Ok(())
    }

    /// Waits until this standby's upstream accepts the password, if it logs in there with it.
    async fn log_in(&self, kind: Kind, value: &Secret, limit: Duration) -> Result<()> {
        let Some((postgres, role)) = self.role(kind).filter(|_| kind.is_member_login()) else {
            return Ok(());
        };
        let status = Arc::clone(&self.status.borrow());
        let state = &status.state;
        // Only a paired source is known to admit the rewind role.
        let is_admitted = kind != Kind::RewindPassword
            || state.settings.standby_cluster.is_none()
            || state.site.pairing.is_some();
        let is_standby = matches!(status.own.postgres, PostgresStatus::Standby(_));
        let upstream = postgres.config().inputs().upstream;
        let Some(upstream) = upstream.filter(|it| is_standby && is_admitted && !it.only_named)
        else {
            return Ok(());
        };
        let began = Instant::now();
        loop {
            let result = postgres.remote().try_password(&upstream, role, value).await;
            if result.is_ok() || began.elapsed() >= limit {
                return result.with_context(|| {
                    format!("cannot log in to {} with the new {kind}", upstream.host)
                });
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn take(&self, kind: Kind, step: Step, value: Secret) -> Result<()> {
        let secrets = self.secrets.clone();
        let is_current = secrets.current(kind).as_ref() == Some(&value);
        let is_staged = secrets.staged(kind).as_ref() == Some(&value);
        let stored = match step {
            Step::Stage => blocking(move || secrets.stage(kind, &value)).await,
            Step::AlterRole | Step::Activate => {
                ensure!(is_staged || is_current, CONFLICT);
                // First, so that a repair of the roles cannot bring the old password back.
                passwords::activate(&secrets, self.postgres.as_ref(), kind, &value).await?;
                if let Some((postgres, role)) = self.role(kind).filter(|_| step == Step::AlterRole)
                {
                    postgres.roles().set_password(role, &value).await?;
                }
                return Ok(());
            }
            Step::Finish => {
                // Other members may already use a token that was staged later.
                ensure!(
                    is_current && (is_staged || kind != Kind::AdminToken),
                    CONFLICT
                );
                blocking(move || secrets.finish(kind)).await
            }
        };
        stored.context("could not store the secret")
    }

    pub async fn store(&self, request: v1::StoreWebhookRequest) -> Result<(), OpError> {
        let v1::StoreWebhookRequest {
            id,
            url,
            api_key: key,
            dry_run,
            ..
        } = request;
        if !Webhook::is_id(&id) {
            return Err(OpError::invalid("id: expected 8 hexadecimal digits"));
        }
        WebhookConfig::check_url(&url).map_err(OpError::invalid)?;
        if key
            .as_ref()
            .is_some_and(|key| key.is_empty() || key.contains(char::is_control))
        {
            return Err(OpError::invalid("the key must be one line"));
        }
        let secrets = self.secrets.clone();
        blocking(move || {
            webhooks::check_client(&url).map_err(refused)?;
            if dry_run {
                return Ok(());
            }
            let stored = secrets.set_webhook(&id, Some(WebhookSecret { url, key }));
            stored.map_err(|error| refused(format!("could not store the URL: {error}")))
        })
        .await
    }

    /// Returns why the receiver did not accept the event.
    pub async fn test(&self, request: v1::TestWebhookRequest) -> Result<Option<String>, OpError> {
        let status = Arc::clone(&self.status.borrow());
        if status.state.settings_revision() < request.revision {
            return Err(refused("it has not applied the settings yet"));
        }
        let mut hooks = webhooks::resolve(&self.webhooks, &self.secrets, &status.state);
        let hook = hooks.remove(&request.name).ok_or_else(|| {
            OpError::NotFound("it has no such webhook; see `clusterctl webhook list`".to_owned())
        })?;
        let hook = hook.ok_or_else(|| refused(webhooks::LACKS_SECRET))?;
        if request.dry_run {
            return Ok(None);
        }
        let sending = webhooks::send_test(hook, status, request.by);
        self.io_runtime.spawn(sending).await.map_err(refused)
    }
}

fn refused(error: impl std::fmt::Display) -> OpError {
    OpError::Refused(format!("{error:#}"))
}
