//! The health probes: `/livez` and `/readyz`.

/// The result of one readiness check, shown as one line of `/readyz?verbose`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthCheck {
    pub name: String,
    pub ok: bool,
    pub detail: Option<String>,
}
