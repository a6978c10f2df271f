//! Creates the streams, queues and sinks of a run through the admin API, and lists what the queues
//! and sinks hold at its end.

use std::collections::BTreeMap;

use quorate_admin::api::{
    MessageSelector, ObjectSettings, ObjectType, OptionValue, OverflowPolicy, Secret, SizeSetting,
    TestOptions,
};
use quorate_admin::{AdminClient, ClientError, PageRequest};
use quorate_checkers::objects::{
    ACK_TIMEOUT_MS, BACKOFF_MS, Kind, MAX_ATTEMPTS, Object, PREFETCH, QueueDump,
};

use crate::client::payload;
use crate::webhook::{SINK_TIMEOUT_MS, Webhook};

/// Every page reports the total.
const SMALLEST_PAGE: PageRequest = PageRequest {
    from: None,
    limit: 1,
};

pub(crate) async fn create(
    client: &AdminClient,
    object: &Object,
    webhook: &Webhook,
) -> Result<(), ClientError> {
    let mut settings = ObjectSettings {
        name: Some(object.name.clone()),
        topics: Some(vec![object.filter.clone()]),
        ..ObjectSettings::default()
    };
    match object.kind {
        Kind::Stream { max_bytes } => {
            settings.max_bytes = max_bytes.map(SizeSetting::Bytes);
        }
        Kind::Queue { is_ordered } => {
            settings.ordered = Some(is_ordered);
            settings.prefetch = Some(PREFETCH);
            settings.ack_timeout = Some(format!("{ACK_TIMEOUT_MS}ms"));
            settings.max_attempts = Some(MAX_ATTEMPTS);
            settings.backoff = Some(format!("{BACKOFF_MS}ms"));
        }
        Kind::Sink { batch_size } => {
            let millis = |count: u64| OptionValue::Text(Secret::new(format!("{count}ms")));
            // The checkers excuse no loss at a sink's limit.
            settings.overflow = Some(OverflowPolicy::Refuse);
            settings.url = Some(Secret::new(webhook.url(&object.name)));
            settings.options = Some(BTreeMap::from([
                ("batch_size".to_owned(), OptionValue::Number(batch_size)),
                ("timeout".to_owned(), millis(SINK_TIMEOUT_MS)),
                ("max_backoff".to_owned(), millis(1_000)),
            ]));
        }
    }
    client
        .create_object(object_type(object), &settings, TestOptions::default())
        .await
        .map(drop)
}

const fn object_type(object: &Object) -> ObjectType {
    match object.kind {
        Kind::Stream { .. } => ObjectType::Stream,
        Kind::Queue { .. } => ObjectType::Queue,
        Kind::Sink { .. } => ObjectType::Sink,
    }
}

/// Whether neither the object's workers nor the publisher of delayed messages have work left.
pub(crate) async fn is_drained(client: &AdminClient, object: &Object) -> bool {
    let all = MessageSelector::default();
    let pages = [
        client.list_delayed(&all, &SMALLEST_PAGE).await,
        client
            .list_waiting_messages(object_type(object), &object.name, &all, &SMALLEST_PAGE)
            .await,
    ];
    pages
        .into_iter()
        .all(|page| page.is_ok_and(|page| page.total == 0))
}

pub(crate) async fn dump(client: &AdminClient, object: &Object) -> anyhow::Result<QueueDump> {
    let mut dump = QueueDump {
        queue: object.name.clone(),
        waiting: client
            .list_waiting_messages(
                object_type(object),
                &object.name,
                &MessageSelector::default(),
                &SMALLEST_PAGE,
            )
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
            .list_dead_letters(
                object_type(object),
                &object.name,
                &MessageSelector::default(),
                &request,
            )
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
