//! Keys that other keys make mandatory. These checks need no valid configuration, so their results
//! are reported together with invalid values.

use super::Findings;
use crate::diagnostics::Problem;
use crate::load::layers::Layers;

pub(in crate::load) fn missing_keys(layers: &Layers) -> Vec<Problem> {
    let mut findings = Findings::new(&layers.origins);
    let is_set = |key: &str| layers.origins.contains(key);

    let strategy = layers.text("cluster.discovery_strategy");
    if strategy.as_deref() == Some("dns") && !is_set("cluster.dns.name") {
        let problem = Problem::new("the `dns` strategy requires a name to resolve")
            .for_key("cluster.dns.name")
            .with_hint("set it to the DNS name of your cores, such as cores.example.com");
        findings.errors.push(problem);
    }

    let pki = ["transport.ca", "transport.cert", "transport.key"];
    let (present, missing): (Vec<&str>, Vec<&str>) = pki.into_iter().partition(|key| is_set(key));
    if let Some(key) = present.first()
        && !missing.is_empty()
    {
        findings.reject(
            key,
            &format!("also requires {}", missing.join(" and ")),
            "set all of ca, cert and key, or none of them to use the cluster's built-in CA",
        );
    }

    let listeners = layers.listeners.iter();
    for id in listeners.filter(|id| id.kind.has_tls() && layers.is_enabled(id)) {
        let section = id.section();
        for name in ["cert", "key"] {
            if !is_set(&format!("{section}.{name}")) {
                let hint = format!("set {section}.{name} to a PEM file");
                findings.reject(&section, &format!("`{name}` is missing"), &hint);
            }
        }
        let key = format!("{section}.verify");
        let ca = format!("{section}.client_ca");
        if let Some(verify @ ("optional" | "required")) = layers.text(&key).as_deref()
            && !is_set(&ca)
        {
            let hint = format!("set {ca} to the PEM file of the CA that signs client certificates");
            findings.reject(&key, &format!("`{verify}` also requires client_ca"), &hint);
        }
    }
    findings.errors
}
