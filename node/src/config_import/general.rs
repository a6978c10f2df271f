//! Converts the options of the whole broker: limits, storage and logging.

use quorate_admin::api::Problem;

use super::Host;
use super::section::{Line, Section, Warnings};
use super::settings::Settings;

const MIN_PACKET_BYTES: u32 = 20;
const MAX_PACKET_BYTES: u32 = 268_435_460;
const DEFAULT_QUEUE_BYTES: u32 = 1 << 20;
const MAX_INFLIGHT: u32 = 32_767;
const MAX_EXPIRY_HOURS: u64 = 36_500 * 24;

/// Log filters in order of verbosity. Only the broker's debug output is about clients.
const LOG_LEVELS: [&str; 5] = ["off", "error", "warn", "info", "info,quorate_broker=debug"];

pub(super) fn convert(
    section: &mut Section,
    host: &dyn Host,
    settings: &mut Settings,
    warnings: &mut Warnings,
) -> Result<(), Problem> {
    if let Some(line) = section.take("persistence_location") {
        settings.set_path("node", "data_dir", &line.path(host).join("quorate"));
        warnings.add(
            &line,
            "node.data_dir is below it; change that if Quorate cannot write there",
        );
    }
    if let Some(line) = section.take("persistent_client_expiration") {
        settings.set("mqtt", "session_expiry_max", expiry(&line)?);
    }
    if let Some(line) = section.take("sys_interval") {
        let interval = match line.limit()? {
            Some(seconds) => format!("{seconds}s"),
            None => "off".to_owned(),
        };
        settings.set("mqtt", "sys_interval", interval);
    }
    if let Some(is_on) = section.take_boolean("queue_qos0_messages")? {
        settings.set("mqtt", "keep_qos_0", is_on);
    }
    if let Some(is_on) = section.take_boolean("retain_available")? {
        settings.set("mqtt", "retain_available", is_on);
    }
    convert_packet_size(section, settings, warnings)?;
    convert_queues(section, settings, warnings)?;
    convert_logging(section, settings, warnings)
}

fn expiry(line: &Line) -> Result<String, Problem> {
    for (unit, hours) in [('h', 1), ('d', 24), ('w', 168), ('m', 720), ('y', 8_760)] {
        if let Some(count) = line.first_word().strip_suffix(unit)
            && let Ok(count @ 1..) = count.parse::<u64>()
        {
            let hours = count.saturating_mul(hours).min(MAX_EXPIRY_HOURS);
            if hours.is_multiple_of(24) {
                return Ok(format!("{}d", hours / 24));
            }
            return Ok(format!("{hours}h"));
        }
    }
    Err(line.error("expected a positive number followed by h, d, w, m or y"))
}

fn convert_packet_size(
    section: &mut Section,
    settings: &mut Settings,
    warnings: &mut Warnings,
) -> Result<(), Problem> {
    let mut limits = Vec::new();
    if let Some(line) = section.take("max_packet_size") {
        limits.push(line.limit()?.unwrap_or(MAX_PACKET_BYTES));
    }
    if let Some(line) = section.take("message_size_limit") {
        limits.push(line.limit()?.unwrap_or(MAX_PACKET_BYTES));
        warnings.add(
            &line,
            "limits the whole packet now, and a larger one closes the connection",
        );
    }
    if let Some(limit) = limits.into_iter().min() {
        let limit = limit.clamp(MIN_PACKET_BYTES, MAX_PACKET_BYTES);
        settings.set("mqtt", "max_packet_size", limit);
        // A session's queue should have room for the largest message.
        if limit > DEFAULT_QUEUE_BYTES {
            settings.set("mqtt", "max_queue_bytes", limit);
        }
    }
    Ok(())
}

fn convert_queues(
    section: &mut Section,
    settings: &mut Settings,
    warnings: &mut Warnings,
) -> Result<(), Problem> {
    for (name, key, max) in [
        ("max_inflight_messages", "max_inflight", MAX_INFLIGHT),
        ("max_inflight_bytes", "max_inflight_bytes", u32::MAX),
    ] {
        if let Some(line) = section.take(name) {
            let limit = line.limit()?.unwrap_or(max);
            settings.set("mqtt", key, limit.min(max));
        }
    }
    for (name, key) in [
        ("max_queued_messages", "max_backlog_messages"),
        ("max_queued_bytes", "max_backlog_bytes"),
    ] {
        let Some(line) = section.take(name) else {
            continue;
        };
        match line.limit()? {
            Some(limit) => settings.set("sessions", key, limit),
            None => settings.set("sessions", key, "off"),
        }
        warnings.add(
            &line,
            "applies only to offline clients, which lose their oldest messages first",
        );
    }
    Ok(())
}

fn convert_logging(
    section: &mut Section,
    settings: &mut Settings,
    warnings: &mut Warnings,
) -> Result<(), Problem> {
    let mut verbosity: Option<usize> = None;
    for line in section.take_all("log_type") {
        let level = match line.first_word() {
            "none" => 0,
            "error" => 1,
            "warning" => 2,
            "notice" | "information" => 3,
            "debug" | "all" => 4,
            "subscribe" | "unsubscribe" | "websockets" | "internal" => {
                warnings.not_converted(&line, "`quorate trace` shows a client's packets");
                continue;
            }
            _ => return Err(line.error("expected a type such as `error`, `notice` or `all`")),
        };
        verbosity = verbosity.max(Some(level));
    }
    for line in section.take_all("log_dest") {
        if line.first_word() != "stderr" {
            warnings.not_converted(&line, "Quorate logs to stderr");
        }
    }
    if let Some(verbosity) = verbosity {
        settings.set("log", "level", LOG_LEVELS[verbosity]);
    }
    Ok(())
}
