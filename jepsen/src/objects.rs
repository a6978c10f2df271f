//! Creates the streams and queues of a run through the admin API, and lists what the queues hold at
//! its end.

use quorate_admin::api::{TestOptions, ObjectSettings, ObjectType, SizeSetting};
use quorate_admin::{AdminClient, ClientError, PageRequest};
use quorate_checkers::objects::{
    ACK_TIMEOUT_MS, BACKOFF_MS, Kind, MAX_ATTEMPTS, Object, QueueDump,
};

use crate::client::payload;

/// Every page reports the total.
const SMALLEST_PAGE: PageRequest = PageRequest {
    from: None,
    limit: 1,
};

pub(crate) async fn create(client: &AdminClient, object: &Object) -> Result<(), ClientError> {
    let mut settings = ObjectSettings {
        name: Some(object.name.clone()),
        topics: Some(vec![object.filter.clone()]),
        ..ObjectSettings::default()
    };
    let kind = match object.kind {
        Kind::Stream { max_bytes } => {
            settings.max_bytes = max_bytes.map(SizeSetting::Bytes);
            ObjectType::Stream
        }
        Kind::Queue { is_ordered } => {
            settings.ordered = Some(is_ordered);
            settings.ack_timeout = Some(format!("{ACK_TIMEOUT_MS}ms"));
            settings.max_attempts = Some(MAX_ATTEMPTS);
            settings.backoff = Some(format!("{BACKOFF_MS}ms"));
            ObjectType::Queue
        }
    };
    client.create_object(kind, &settings, TestOptions::default()).await.map(drop)
}

/// Whether neither the queue's workers nor the publisher of delayed messages have work left.
pub(crate) async fn is_drained(client: &AdminClient, queue: &str) -> bool {
    let pages = [
        client.list_delayed(&SMALLEST_PAGE).await,
        client.list_queue_messages(queue, &SMALLEST_PAGE).await,
    ];
    pages
        .into_iter()
        .all(|page| page.is_ok_and(|page| page.total == 0))
}

pub(crate) async fn dump(client: &AdminClient, queue: &str) -> anyhow::Result<QueueDump> {
    let mut dump = QueueDump {
        queue: queue.to_owned(),
        waiting: client
            .list_queue_messages(queue, &SMALLEST_PAGE)
            .await?
            .total,
        dead_letters: Vec::new(),
    };
    let mut request = PageRequest {
        from: None,
        limit: PageRequest::MAX_LIMIT,
    };
    loop {
        let page = client
            .list_dead_letters(ObjectType::Queue, queue, &request)
            .await?;
        for message in page.messages {
            let bytes = message.payload.encoding.decode(&message.payload.data)?;
            dump.dead_letters.push(payload::decode(&bytes));
        }
        if page.next.is_none() {
            return Ok(dump);
        }
        request.from = page.next;
    }
}
