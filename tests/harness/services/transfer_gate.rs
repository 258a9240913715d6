//! Stalls the transfer of a backup's data part-way, so that a fault is certain to hit running work.

use tokio::sync::watch;

/// Holds the number of bytes that may still pass, or `None` while it is open.
#[derive(Clone, Debug, Default)]
pub(crate) struct TransferGate(watch::Sender<Option<usize>>);

impl TransferGate {
    pub fn close_after(&self, bytes: usize) {
        self.0.send_replace(Some(bytes));
    }

    /// Whether a transfer is waiting.
    pub fn is_closed(&self) -> bool {
        *self.0.borrow() == Some(0)
    }

    pub fn open(&self) {
        self.0.send_replace(None);
    }

    /// Counts `bytes`, and waits while the gate is closed.
    pub async fn pass(&self, bytes: usize) {
        self.0
            .send_modify(|left| *left = left.map(|left| left.saturating_sub(bytes)));
        // This cannot fail while `self` holds the sender.
        let _ = self.0.subscribe().wait_for(|left| *left != Some(0)).await;
    }

    /// Whether a request transfers a backup's data; `None` unless `bytes` start a GET or PUT.
    pub fn applies_to(bytes: &[u8]) -> Option<bool> {
        let rest = bytes
            .strip_prefix(b"GET /")
            .or(bytes.strip_prefix(b"PUT /"))?;
        let path = String::from_utf8_lossy(rest.split(|byte| b" ?".contains(byte)).next()?);
        Some(path.contains("/backup/") && !path.ends_with(".json"))
    }
}
