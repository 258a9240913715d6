//! Ends a command on SIGINT or SIGTERM, or when its parent closes standard input.

use tokio::signal::unix::{SignalKind, signal};

/// Installs the handlers at once. The future completes the sentence "the command was …".
pub fn requested(watches_stdin: bool) -> std::io::Result<impl Future<Output = &'static str>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => "interrupted",
            _ = terminate.recv() => "terminated",
            () = stdin_closed(watches_stdin) => "aborted because its parent process exited",
        }
    })
}

/// Resolves when standard input is closed, or never if `is_enabled` is false.
async fn stdin_closed(is_enabled: bool) {
    if !is_enabled {
        return std::future::pending().await;
    }
    let (sender, receiver) = tokio::sync::oneshot::channel::<()>();
    // Use a detached thread, because the read may still block when everything else is done.
    std::thread::spawn(move || {
        let _ = std::io::copy(&mut std::io::stdin().lock(), &mut std::io::sink());
        drop(sender);
    });
    let _ = receiver.await;
}
