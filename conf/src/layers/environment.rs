//! Reads configuration from environment variables: `QUORATE_NODE__NAME` sets `node.name`. The
//! result is a `Layer`, the settings and errors from one source, which is later merged with the
//! others.

use crate::origin::Origin;
use crate::schema::{self, PathKind, VARIABLE_PREFIX};
use crate::setting::{Layer, parse_lenient};
use crate::unknown::{CLI_VARIABLES, unknown_variable};

/// Reads the `QUORATE_` variables and ignores all others. An unknown `QUORATE_` variable is an
/// error unless it belongs to the CLI or was injected by Kubernetes.
pub(crate) fn environment(variables: &[(String, String)]) -> Layer {
    let mut layer = Layer::default();
    for (variable, text) in variables {
        let Some(unprefixed) = variable.strip_prefix(VARIABLE_PREFIX) else {
            continue;
        };
        let path = unprefixed.to_lowercase().replace("__", ".");
        let parts: Vec<&str> = path.split('.').collect();
        match schema::lookup(&parts) {
            // Accept a known key only under its exact, upper-case variable name.
            PathKind::Key(key) if schema::variable_name(&path) == *variable => {
                let value = parse_lenient(key.value_type, text);
                // The last two arguments locate the value for error messages. A variable has no
                // position in a file, so the offset is 0 and the origin is always its name.
                layer.set(&parts, key, &value, 0, &|_| Origin::variable(variable));
            }
            _ if CLI_VARIABLES.contains(&variable.as_str()) => {}
            _ if is_service_link(unprefixed, text) => {}
            _ => layer.problems.push(unknown_variable(variable)),
        }
    }
    layer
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
        let layer = environment(&variables);
        let lines = layer.problems.iter().map(|problem| {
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
        let generic_hint = "variables are named QUORATE_SECTION__KEY, with two underscores; the sections are \
             node, cluster, transport, broker, listeners, mqtt, subscribe, sessions, auth, \
             admin, log";
        for (variable, hint) in [
            ("QUORATE_NODE__NMAE", "did you mean QUORATE_NODE__NAME?"),
            ("QUORATE_NODE_NAME", "did you mean QUORATE_NODE__NAME?"),
            ("QUORATE_node__name", "did you mean QUORATE_NODE__NAME?"),
            ("QUORATE_TOKENS", "did you mean QUORATE_TOKEN?"),
            ("QUORATE_ADMIN_URL", generic_hint),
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
            (
                "QUORATE_ADMIN__WHATEVER",
                "the variables of this section are QUORATE_ADMIN__BIND",
            ),
        ] {
            let line = format!("unknown environment variable {variable}; {hint}");
            assert_eq!(problems(&[(variable, "1883")]), [line]);
        }
    }
}
