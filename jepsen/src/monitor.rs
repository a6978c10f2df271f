//! Adds to the history the leader and the nodes' readiness, polled from the admin API, and the
//! revision and digest of each node's view, read from its log file.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::PathBuf;

use futures::future::join_all;
use quorate_checkers::history::Event;
use serde::Deserialize;

use crate::cluster::{Cluster, Node};
use crate::recorder::Recorder;

/// Tracing target of the log events in which a node reports its revision and digest.
const VIEW_LOG_TARGET: &str = "quorate_views";

pub(crate) struct Monitor {
    logs: Vec<LogTail>,
    recorder: Recorder,
    /// Node index and term of the last recorded leader.
    leader: Option<(usize, u64)>,
}

/// Incremental reader of one node's log file.
struct LogTail {
    node: String,
    path: PathBuf,
    offset: u64,
}

/// The fields of a JSON log line in which a node reports its view.
#[derive(Deserialize)]
struct ViewLogLine {
    target: String,
    revision: String,
    digest: String,
}

impl Monitor {
    pub(crate) fn new(cluster: &Cluster, recorder: &Recorder) -> Self {
        let logs = cluster.nodes.iter().map(|node| LogTail {
            node: node.name.clone(),
            path: node.log_path.clone(),
            offset: 0,
        });
        Self {
            logs: logs.collect(),
            recorder: recorder.clone(),
            leader: None,
        }
    }

    pub(crate) async fn poll(&mut self, cluster: &Cluster) {
        let members = cluster.nodes.iter().filter(|node| node.is_member);
        let probes = join_all(members.map(|node| self.probe(node)));
        let (leader, _) = tokio::join!(cluster.leader(), probes);
        if leader != self.leader {
            self.leader = leader;
            self.recorder.record(Event::Leader {
                node: leader.map(|(index, _)| cluster.nodes[index].name.clone()),
                term: leader.map_or(0, |(_, term)| term),
            });
        }
        self.read_views(cluster);
    }

    async fn probe(&self, node: &Node) {
        if node.is_ready().await {
            let node = node.name.clone();
            self.recorder.record(Event::Ready { node });
        }
    }

    /// Records the views that members have logged since the last call.
    pub(crate) fn read_views(&mut self, cluster: &Cluster) {
        let logs = self.logs.iter_mut().zip(&cluster.nodes);
        for (log, node) in logs.filter(|(_, node)| node.is_member) {
            log.offset = log.offset.max(node.log_start_offset);
            // On a read error, try again at the next poll.
            let Ok(text) = log.read_new_lines() else {
                continue;
            };
            for line in text.lines().filter(|line| line.contains(VIEW_LOG_TARGET)) {
                if let Ok(line) = serde_json::from_str::<ViewLogLine>(line)
                    && line.target == VIEW_LOG_TARGET
                    && let Ok(revision) = line.revision.parse()
                {
                    self.recorder.record(Event::View {
                        node: log.node.clone(),
                        revision,
                        digest: line.digest,
                    });
                }
            }
        }
    }
}

impl LogTail {
    /// Returns the complete lines appended since the last call.
    fn read_new_lines(&mut self) -> std::io::Result<String> {
        let mut file = File::open(&self.path)?;
        file.seek(SeekFrom::Start(self.offset))?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        let end = bytes.iter().rposition(|byte| *byte == b'\n');
        bytes.truncate(end.map_or(0, |end| end + 1));
        self.offset += bytes.len() as u64;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}
