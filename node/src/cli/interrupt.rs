//! Ctrl-C handling for long-running CLI commands.

/// Completes when the user presses Ctrl-C.
pub(super) async fn interrupted() {
    if tokio::signal::ctrl_c().await.is_err() {
        // No handler could be installed, so the default action will terminate the process.
        std::future::pending::<()>().await;
    }
}
