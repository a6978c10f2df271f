//! Reads environment variables: `QUORATE_NODE__NAME` sets `node.name`.

use super::layers::Layers;
use super::unknown::{CLI_VARIABLES, unknown_variable};
use crate::diagnostics::ValueOrigin;
use crate::sections::schema::{self, PathKind, VARIABLE_PREFIX};

/// Reads the `QUORATE_` variables and ignores all others. An unknown `QUORATE_` variable is an
/// error unless it belongs to the CLI or was injected by Kubernetes.
pub(super) fn read(layers: &mut Layers, variables: &[(String, String)]) {
    for (variable, text) in variables {
        let Some(unprefixed) = variable.strip_prefix(VARIABLE_PREFIX) else {
            continue;
        };
        let path = unprefixed.to_lowercase().replace("__", ".");
        let parts: Vec<&str> = path.split('.').collect();
        match schema::lookup(&parts) {
            // Accept a known key only under its exact, upper-case variable name.
            PathKind::Key(key) if schema::variable_name(&path) == *variable => {
                layers.set_text(&parts, key, text, &ValueOrigin::variable(variable));
            }
            _ if CLI_VARIABLES.contains(&variable.as_str()) => {}
            _ if is_service_link(unprefixed, text) => {}
            _ => layers.problems.push(unknown_variable(variable)),
        }
    }
}

/// Whether a variable is a Kubernetes service link. Kubernetes injects these into every pod for
/// each Service in the namespace, so a Service named `quorate` or `quorate-cores` yields
/// `QUORATE_SERVICE_HOST`, `QUORATE_CORES_PORT_4370_UDP_ADDR` and so on.
fn is_service_link(unprefixed: &str, text: &str) -> bool {
    // Matches names that contain a port number and protocol, such as `PORT_4370_UDP`.
    let is_port_detail = unprefixed.split_once("PORT_").is_some_and(|(_, detail)| {
        let digits = detail.bytes().take_while(u8::is_ascii_digit).count();
        let protocol = &detail[digits..];
        digits > 0
            && ["_TCP", "_UDP", "_SCTP"]
                .iter()
                .any(|suffix| protocol.starts_with(suffix))
    });
    unprefixed.ends_with("SERVICE_HOST")
        || unprefixed.ends_with("SERVICE_PORT")
        || unprefixed.contains("SERVICE_PORT_")
        || (unprefixed.ends_with("PORT") && text.contains("://"))
        || is_port_detail
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems(variables: &[(&str, &str)]) -> Vec<String> {
        let variables: Vec<_> = variables
            .iter()
            .map(|(name, text)| ((*name).to_owned(), (*text).to_owned()))
            .collect();
        let mut layers = Layers::default();
        read(&mut layers, &variables);
        let lines = layers.problems.iter().map(|problem| {
            let hint = problem.hint().unwrap_or_default();
            format!("{problem}; {hint}")
        });
        lines.collect()
    }

    #[test]
    fn unrelated_variables_are_ignored() {
        let reported = problems(&[
            ("PATH", "/bin"),
            ("QUORATE", "x"),
            ("QUORATE_ADMIN", "http://127.0.0.1:18083"),
            ("QUORATE_API_KEY", "k"),
            ("QUORATE_TOKEN", "t"),
            ("QUORATE_SERVICE_HOST", "10.96.0.7"),
            ("QUORATE_SERVICE_PORT", "1883"),
            ("QUORATE_SERVICE_PORT_MQTT", "1883"),
            ("QUORATE_PORT", "tcp://10.96.0.7:1883"),
            ("QUORATE_CORES_PORT_4370_UDP", "udp://10.96.0.8:4370"),
            ("QUORATE_CORES_PORT_4370_UDP_ADDR", "10.96.0.8"),
        ]);
        assert_eq!(reported, Vec::<String>::new());
    }

    #[test]
    fn unknown_variables_get_suggestions() {
        let generic_hint = "variables are named QUORATE_SECTION__KEY, with two underscores; the \
             sections are node, cluster, transport, broker, listeners, mqtt, sessions, \
             quotas, auth, admin, log";
        let admin_keys = schema::children(&["admin"]).into_iter();
        // That is a section, not a variable.
        let admin_keys = admin_keys.filter(|key| *key != "oidc");
        let admin_variables =
            admin_keys.map(|key| format!("QUORATE_ADMIN__{}", key.to_uppercase()));
        let admin_hint = format!(
            "the variables of this section are {}",
            admin_variables.collect::<Vec<_>>().join(", ")
        );
        for (variable, hint) in [
            ("QUORATE_NODE__NMAE", "did you mean QUORATE_NODE__NAME?"),
            ("QUORATE_NODE_NAME", "did you mean QUORATE_NODE__NAME?"),
            ("QUORATE_node__name", "did you mean QUORATE_NODE__NAME?"),
            ("QUORATE_TOKENS", "did you mean QUORATE_TOKEN?"),
            ("QUORATE_ADMIN_ADDRESS", generic_hint),
            ("QUORATE_NODE", generic_hint),
            ("QUORATE_PORT", generic_hint),
            ("QUORATE_WEBHOOK__URL", generic_hint),
            (
                "QUORATE_MQTT__MAX_INFLIHGT",
                "did you mean QUORATE_MQTT__MAX_INFLIGHT?",
            ),
            (
                "QUORATE_LISTENERS__TCP__MINE__BNID",
                "did you mean QUORATE_LISTENERS__TCP__MINE__BIND?",
            ),
            (
                "QUORATE_LISTENERS__TPC__DEFAULT__BIND",
                "did you mean QUORATE_LISTENERS__TCP__DEFAULT__BIND?",
            ),
            (
                "QUORATE_LISTENERS__TCP__BIND",
                "the listener name is missing: did you mean \
                 QUORATE_LISTENERS__TCP__DEFAULT__BIND?",
            ),
            (
                "QUORATE_LISTENERS__TCP___A__BIND",
                "did you mean QUORATE_LISTENERS__TCP__DEFAULT__BIND?",
            ),
            ("QUORATE_ADMIN__WHATEVER", admin_hint.as_str()),
        ] {
            let line = format!("unknown environment variable {variable}; {hint}");
            assert_eq!(problems(&[(variable, "1883")]), [line]);
        }
    }
}
