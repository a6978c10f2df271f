//! A scripted admin API server to run the command line against.

mod scripted_node;

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use futures::FutureExt;
use quorate_admin::api::{Operation, OperationKind, OperationResult, Problem};
use quorate_admin::{AdminSocket, serve_unix};
pub(crate) use quorate_test_support::command::{CommandOutput, quorate, run, run_to_exit};
use scripted_node::ScriptedNode;
use tempfile::TempDir;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, spawn_blocking};

/// Serves the admin API of a fake node, which returns scripted responses and records each call. It
/// listens on a Unix socket in a temporary data directory, where `quorate --dir` looks for it.
pub(crate) struct ScriptedServer {
    pub(crate) node: Arc<ScriptedNode>,
    pub(crate) data_dir: TempDir,
    shutdown_tx: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl ScriptedServer {
    pub(crate) async fn start() -> Self {
        let node = Arc::new(ScriptedNode::default());
        let data_dir = tempfile::tempdir().unwrap();
        let socket = AdminSocket::bind(&data_dir.path().join("admin.sock"))
            .await
            .unwrap();
        let (shutdown_tx, shutdown_rx) = oneshot::channel::<()>();
        let handlers = Arc::clone(&node).handlers();
        let task = tokio::spawn(serve_unix(socket, handlers, shutdown_rx.map(|_| ())));
        Self {
            node,
            data_dir,
            shutdown_tx,
            task,
        }
    }

    /// Builds a `quorate` command that connects to this server.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = quorate(arguments);
        command.arg("--dir").arg(self.data_dir.path());
        command
    }

    pub(crate) async fn run(&self, arguments: &[&str]) -> CommandOutput {
        self.run_with(arguments, "", |_| ()).await
    }

    /// Runs `quorate` against this server with `input` on stdin. `configure` may modify the command
    /// first.
    pub(crate) async fn run_with(
        &self,
        arguments: &[&str],
        input: &'static str,
        configure: impl FnOnce(&mut Command),
    ) -> CommandOutput {
        let mut command = self.command(arguments);
        configure(&mut command);
        // Blocking here would stall the runtime on which the server has to answer the command.
        spawn_blocking(move || run_to_exit(command, input))
            .await
            .unwrap()
    }

    pub(crate) async fn stop(self) {
        // Dropping the sender signals the server to shut down.
        drop(self.shutdown_tx);
        self.task.await.unwrap();
    }
}

/// The admin API's progress report for a cluster join that is at `step`. `done` is the number
/// of Raft log entries replicated so far, out of an arbitrary total of 3,400.
pub(crate) fn running_operation(step: &str, done: Option<u64>) -> Operation {
    Operation {
        kind: OperationKind::Join,
        step: step.to_owned(),
        done,
        total: done.map(|_| 3_400),
        last_error: None,
        finished: None,
    }
}

/// A completed join operation, which failed if `error` is set.
pub(crate) fn finished_operation(message: &str, error: Option<Problem>) -> Operation {
    let mut operation = running_operation("done", None);
    operation.finished = Some(OperationResult {
        ok: error.is_none(),
        message: message.to_owned(),
        error,
    });
    operation
}

pub(crate) fn nonexistent_path(parent: &Path) -> String {
    parent.join("absent").display().to_string()
}
