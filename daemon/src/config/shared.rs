//! The secrets that change while the daemon runs: passwords, the admin token and webhook URLs.
//!
//! A rotated value goes into the file that the configuration names. Where that is impossible, the
//! state directory keeps it, and it overrides the configured value for as long as that is unchanged.
//! Every change is durable before it takes effect, so the methods that make one block.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use cluster_host::Secret;
use cluster_host::atomic_file::{self, Options};
use cluster_host::shared_secrets::{FILE, Kind, Override, Stored, WebhookSecret, digest};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::load_record::LoadRecord;
use crate::sys::root_files;
use crate::sys::secret::AdminToken;

/// How long another member's last report may still describe the token that was replaced.
const REPORT_DELAY: Duration = Duration::from_secs(15);

/// A secret as the member's configuration has it.
#[derive(Clone)]
pub(super) struct Configured {
    pub value: String,
    /// The file from which it was read, unless another secret comes from there too.
    pub file: Option<PathBuf>,
}

#[derive(Clone, Default)]
struct State {
    stored: Stored,
    configured: BTreeMap<Kind, Configured>,
    replaced_token: Option<(String, Instant)>,
}

impl State {
    fn current(&self, kind: Kind) -> Option<&str> {
        let configured = self.configured.get(&kind)?.value.as_str();
        Some(
            self.stored
                .overriding(kind, configured)
                .unwrap_or(configured),
        )
    }

    fn token_digests(&self) -> Vec<String> {
        let others = self.stored.accepted_tokens.iter().cloned();
        others
            .chain(self.current(Kind::AdminToken).map(digest))
            .collect()
    }
}

#[derive(Default)]
struct Inner {
    directory: PathBuf,
    state: watch::Sender<State>,
    token: AdminToken,
    changed: Notify,
    /// Held during a write, for which no reader waits.
    writing: Mutex<()>,
    step: tokio::sync::Mutex<()>,
}

/// This member's current secrets. Clones share them.
#[derive(Clone, Default)]
pub struct SharedSecrets(Arc<Inner>);

impl fmt::Debug for SharedSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SharedSecrets(..)")
    }
}

impl SharedSecrets {
    pub(super) fn new(
        directory: &Path,
        stored: Stored,
        configured: BTreeMap<Kind, Configured>,
    ) -> Self {
        let state = State {
            stored,
            configured,
            replaced_token: None,
        };
        let token = AdminToken::default();
        token.replace(state.token_digests());
        Self(Arc::new(Inner {
            directory: directory.to_owned(),
            state: watch::Sender::new(state),
            token,
            ..Inner::default()
        }))
    }

    /// The value in use; `None` if this member has no such secret.
    pub(crate) fn current(&self, kind: Kind) -> Option<Secret> {
        self.0.state.borrow().current(kind).map(Secret::new)
    }

    /// The other value of an unfinished rotation.
    pub(crate) fn staged(&self, kind: Kind) -> Option<Secret> {
        self.0
            .state
            .borrow()
            .stored
            .staged
            .get(kind.as_str())
            .map(Secret::new)
    }

    /// The command that completes the rotations which have begun and not finished, if there are any.
    pub(crate) fn unfinished(&self) -> Option<String> {
        let staged = Kind::ALL
            .into_iter()
            .filter(|kind| self.staged(*kind).is_some());
        let names = Vec::from_iter(staged.map(Kind::as_str)).join(" ");
        (!names.is_empty()).then(|| format!("clusterctl secret rotate {names}"))
    }

    /// The file with the value in use, and whether it overrides the configuration.
    pub(crate) fn location(&self, kind: Kind) -> (Option<PathBuf>, bool) {
        let state = self.0.state.borrow();
        match state.configured.get(&kind) {
            Some(own) if state.stored.overriding(kind, &own.value).is_some() => {
                (Some(self.0.directory.join(FILE)), true)
            }
            own => (own.and_then(|own| own.file.clone()), false),
        }
    }

    /// Follows every rotation. `None` if this member has no admin token.
    pub(crate) fn admin_token(&self) -> Option<AdminToken> {
        self.current(Kind::AdminToken).map(|_| self.0.token.clone())
    }

    /// The admin tokens of which every other member must report one.
    pub(crate) fn comparable_tokens(&self) -> Vec<Secret> {
        let replaced = self.0.state.borrow().replaced_token.clone();
        let recent = replaced.filter(|(_, at)| at.elapsed() < REPORT_DELAY);
        let all = [
            self.current(Kind::AdminToken),
            self.staged(Kind::AdminToken),
            recent.map(|(token, _)| Secret::new(token)),
        ];
        all.into_iter().flatten().collect()
    }

    pub(crate) fn webhook(&self, id: &str) -> Option<WebhookSecret> {
        self.0.state.borrow().stored.webhooks.get(id).cloned()
    }

    /// The file of a new host, or nothing if it needs none.
    pub(crate) fn export_webhooks(&self) -> io::Result<String> {
        let webhooks = self.0.state.borrow().stored.webhooks.clone();
        if webhooks.is_empty() {
            return Ok(String::new());
        }
        Stored {
            webhooks,
            ..Stored::default()
        }
        .text()
    }

    /// Every value, for redaction.
    pub(crate) fn values(&self) -> Vec<String> {
        let State {
            stored, configured, ..
        } = self.0.state.borrow().clone();
        let mut all = Vec::from_iter(stored.staged.into_values());
        all.extend(configured.into_values().map(|it| it.value));
        all.extend(stored.overrides.into_values().map(|it| it.value));
        for hook in stored.webhooks.into_values() {
            all.push(hook.url);
            all.extend(hook.key);
        }
        all
    }

    /// Resolves after a change. Only one task may wait.
    pub(crate) async fn changed(&self) {
        self.0.changed.notified().await;
    }

    /// Keeps the steps of rotations from overlapping.
    pub(crate) async fn exclusive(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.0.step.lock().await
    }

    /// Keeps the next value. The tokens of an interrupted rotation stay valid, because some member
    /// or client may use any of them.
    pub(crate) fn stage(&self, kind: Kind, value: &Secret) -> io::Result<()> {
        self.edit(|state| {
            state
                .stored
                .staged
                .insert(kind.to_string(), value.expose().to_owned());
            if kind == Kind::AdminToken {
                state.stored.accepted_tokens.insert(digest(value.expose()));
            }
        })
    }

    /// Uses `value`. The old token stays valid, and the old password becomes the staged one, in
    /// case a failover loses the change of the role.
    pub(crate) fn activate(&self, kind: Kind, value: &Secret) -> io::Result<()> {
        let value = value.expose();
        let own = self.0.state.borrow().configured.get(&kind).cloned();
        let own = own.ok_or(io::ErrorKind::NotFound)?;
        self.edit(|state| {
            match state
                .current(kind)
                .filter(|old| *old != value)
                .map(str::to_owned)
            {
                Some(old) if kind == Kind::AdminToken => {
                    state.stored.accepted_tokens.insert(digest(&old));
                    state.replaced_token = Some((old, Instant::now()));
                }
                Some(old) => drop(state.stored.staged.insert(kind.to_string(), old)),
                None => {}
            }
            let entry = Override {
                value: value.to_owned(),
                replaces: digest(&own.value),
            };
            state.stored.overrides.insert(kind.to_string(), entry);
        })?;
        LoadRecord::accept(&self.0.directory, kind.key(), value);
        let Some(path) = &own.file else {
            return Ok(());
        };
        if let Err(error) = root_files::rewrite(path, &format!("{value}\n")) {
            tracing::info!(path = %path.display(), %error, "keeping a rotated secret in the state directory");
            return Ok(());
        }
        self.edit(|state| {
            state.configured.insert(
                kind,
                Configured {
                    value: value.to_owned(),
                    ..own
                },
            );
        })
    }

    /// Forgets every value but the one in use.
    pub(crate) fn finish(&self, kind: Kind) -> io::Result<()> {
        self.edit(|state| {
            state.stored.staged.remove(kind.as_str());
            if kind == Kind::AdminToken {
                state.stored.accepted_tokens.clear();
            }
        })
    }

    /// Stores or removes the secrets of a webhook.
    pub(crate) fn set_webhook(&self, id: &str, secret: Option<WebhookSecret>) -> io::Result<()> {
        self.edit(|state| {
            state.stored.webhooks.remove(id);
            state
                .stored
                .webhooks
                .extend(secret.map(|secret| (id.to_owned(), secret)));
        })
    }

    /// Forgets the overrides of values that an operator has changed, so that they cannot return.
    pub(super) fn forget_obsolete(&self) -> io::Result<()> {
        self.edit(|_| {})
    }

    fn edit(&self, change: impl FnOnce(&mut State)) -> io::Result<()> {
        let inner = &self.0;
        let _writing = inner.writing.lock();
        let mut next = inner.state.borrow().clone();
        let before = next.stored.clone();
        change(&mut next);
        for kind in Kind::ALL {
            if next.current(kind) == next.configured.get(&kind).map(|own| own.value.as_str()) {
                next.stored.overrides.remove(kind.as_str());
            }
        }
        if next.stored != before {
            let text = next.stored.text()?;
            atomic_file::replace(
                &inner.directory.join(FILE),
                text.as_bytes(),
                Options::private(),
            )?;
        }
        inner.token.replace(next.token_digests());
        inner.state.send_replace(next);
        inner.changed.notify_one();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIND: Kind = Kind::AdminToken;

    fn start(directory: &Path, value: &str, file: Option<PathBuf>) -> SharedSecrets {
        let own = Configured {
            value: value.to_owned(),
            file,
        };
        let secrets = SharedSecrets::new(
            directory,
            Stored::read(directory).unwrap(),
            [(KIND, own)].into(),
        );
        secrets.forget_obsolete().unwrap();
        secrets
    }

    fn begin(secrets: &SharedSecrets, value: &str) {
        secrets.stage(KIND, &Secret::new(value)).unwrap();
        secrets.activate(KIND, &Secret::new(value)).unwrap();
    }

    fn accepted(secrets: &SharedSecrets) -> String {
        let token = secrets.admin_token().unwrap();
        ["a", "b", "c", "d"]
            .into_iter()
            .filter(|it| token.matches(it))
            .collect()
    }

    #[test]
    fn an_interrupted_rotation_locks_nobody_out_and_a_later_edit_wins() {
        let directory = tempfile::tempdir().unwrap();
        let restart = |value| start(directory.path(), value, None);
        begin(&restart("a"), "b");
        let secrets = restart("a");
        assert!(
            secrets
                .unfinished()
                .is_some_and(|it| it.ends_with(KIND.as_str()))
        );
        begin(&secrets, "c");
        assert_eq!(accepted(&secrets), "abc");
        secrets.finish(KIND).unwrap();
        assert_eq!(accepted(&secrets), "c");
        assert_eq!(accepted(&restart("a")), "c");
        assert_eq!(accepted(&restart("d")), "d");
        assert_eq!(accepted(&restart("a")), "a");
    }

    #[test]
    fn a_file_gets_the_value_unless_it_is_a_link() {
        let directory = tempfile::tempdir().unwrap();
        let [file, link] = ["token", "link"].map(|name| directory.path().join(name));
        std::fs::write(&file, "a").unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        for (path, old, new, is_override) in [(&file, "a", "b", false), (&link, "b", "c", true)] {
            let secrets = start(directory.path(), old, Some(path.clone()));
            begin(&secrets, new);
            secrets.finish(KIND).unwrap();
            assert_eq!(accepted(&secrets), new);
            assert_eq!(secrets.location(KIND).1, is_override);
            assert_eq!(std::fs::read_to_string(&file).unwrap(), "b\n");
        }
    }
}
