//! Serves a tail read or a group poll as a subscription, by repeating it for the caller.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use quorate_model::message_log::{GroupFetchRequest, LogRead, LogReply, LogRequest, LogResponse};
use quorate_model::protocol::feed::FeedRefusal;
use quorate_transport::{KnownPeer, ServedSubscription};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::message_log::server::LogServer;

// A consumer must find a keep-alive due whenever the leader waits for one.
const _: () = assert!(
    GroupFetchRequest::KEEP_ALIVE_INTERVAL.as_millis()
        < GroupFetchRequest::KEEP_ALIVE_TIMEOUT.as_millis()
);

struct Pusher {
    server: Arc<LogServer>,
    caller: KnownPeer,
    /// The request that continues from the last reply. `None` if that has ended the subscription.
    next_request: Option<LogRequest>,
    last_keep_alive: watch::Receiver<Instant>,
    /// The next assignment waits for a keep-alive, because the consumer may have failed.
    awaits_keep_alive: bool,
}

pub(crate) fn serve(
    server: Arc<LogServer>,
    caller: KnownPeer,
    request: &[u8],
) -> ServedSubscription {
    let Some(request) = LogRequest::decode(request).ok().filter(is_repeatable) else {
        let refusal =
            FeedRefusal::malformed("only tail reads and group polls can be subscribed to");
        let reply = LogReply {
            leader: None,
            response: LogResponse::Refused(refusal),
        };
        return ServedSubscription::new(futures::stream::iter([reply.encode().into()]));
    };
    let (keep_alives, last_keep_alive) = watch::channel(Instant::now());
    let pusher = Pusher {
        server,
        caller,
        next_request: Some(request),
        last_keep_alive,
        awaits_keep_alive: false,
    };
    let responses = futures::stream::unfold(pusher, |mut pusher| async move {
        let reply = pusher.next_reply().await?;
        Some((Bytes::from(reply.encode()), pusher))
    });
    ServedSubscription {
        responses: responses.boxed(),
        on_report: Box::new(move |_| {
            keep_alives.send_replace(Instant::now());
        }),
    }
}

fn is_repeatable(request: &LogRequest) -> bool {
    match request {
        LogRequest::Read(read) => read.from != LogRead::END,
        LogRequest::FetchGroup(poll) => poll.fetch.report.is_none(),
        _ => false,
    }
}

impl Pusher {
    async fn next_reply(&mut self) -> Option<LogReply> {
        let mut request = self.next_request.take()?;
        if self.awaits_keep_alive {
            self.last_keep_alive.changed().await.ok()?;
        }
        let reply = self.server.reply(Some(&self.caller), &request).await;
        match (&mut request, &reply.response) {
            (LogRequest::Read(read), LogResponse::Messages(messages)) => {
                read.from = messages.batch.next.max(read.from);
            }
            (LogRequest::FetchGroup(_), _) => {
                // Measured before the reply is sent, so that the consumer finds a keep-alive due.
                let silence = self.last_keep_alive.borrow_and_update().elapsed();
                self.awaits_keep_alive = silence >= GroupFetchRequest::KEEP_ALIVE_TIMEOUT;
            }
            _ => {}
        }
        if reply.is_continued_by(self.server.peers.core().node()) {
            self.next_request = Some(request);
        }
        Some(reply)
    }
}
