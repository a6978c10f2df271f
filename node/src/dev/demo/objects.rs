//! The demo's stream, queue, sink and source, and the webhook receiver to which the sink delivers.

use std::io;
use std::net::SocketAddr;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::post;
use bytes::Bytes;
use quorate_admin::api::ApplyOptions;
use quorate_admin::{AdminClient, ClientError};
use quorate_client::Endpoint;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::access::{PARTNER_USER, PASSWORD};
use crate::dev::plan::HOST;

/// Creates the objects, or resets their settings. `broker` is a listener of this cluster, which
/// stands in for the partner's broker.
pub(super) async fn declare(
    core: &AdminClient,
    webhook: SocketAddr,
    broker: &Endpoint,
) -> Result<(), ClientError> {
    let declarations = format!(
        r#"
        [[stream]]
        name = "telemetry"
        topics = [
            "sites/+/climate/+/telemetry",
            "sites/+/meter/+/telemetry",
            "sites/+/valve/+/telemetry",
            "fleet/+/telemetry",
        ]
        # At this rate, nearly every message is synced alone, in a disk block of its own.
        # The age limit must be reached first, because the size limit raises an alarm.
        max_age = "15m"
        max_bytes = "100MB"

        [[queue]]
        name = "inspections"
        topics = ["inspections/#"]
        max_bytes = "10MB"

        [[sink]]
        name = "strong-vibration"
        url = "http://{webhook}/alerts"
        sql = 'SELECT topic, payload.rms_mm_s AS rms FROM "alerts/+/vibration" WHERE rms > 6'
        max_bytes = "10MB"

        [[source]]
        name = "weather"
        url = "mqtt://{PARTNER_USER}:{PASSWORD}@{broker}"
        topics = ["partner/weather/#"]
        options.remote_prefix = "partner/"
        "#
    );
    let options = ApplyOptions::default();
    core.apply_declarations(declarations, options).await?;
    Ok(())
}

pub(super) async fn start_webhook_receiver(tasks: &mut JoinSet<()>) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((HOST, 0)).await?;
    let address = listener.local_addr()?;
    let router: Router = Router::new().route("/alerts", post(accept_alert));
    tasks.spawn(async move {
        // Never returns: axum retries a failed accept.
        let _ = axum::serve(listener, router).await;
    });
    Ok(address)
}

/// Reads the body, so that the sink can reuse its connection.
async fn accept_alert(_body: Bytes) -> StatusCode {
    StatusCode::NO_CONTENT
}
