//! Translates the readiness check (`ready`) and the liveness check (`health`) of a service.

use std::time::Duration;

use super::translate::{escape_variable_syntax, parse_address, ProcessExportedToLithos};
use crate::vagga::yaml::GeneratedYamlValue;

type LithosCheckKey = (&'static str, GeneratedYamlValue);

/// Returns the keys `ready` and `health` of the container file.
pub fn translate(process: &ProcessExportedToLithos, note: &mut impl FnMut(&str)) -> Vec<LithosCheckKey> {
    let info = process.info;
    let passed_port = port(&info.common.pass_tcp_socket);
    let mut keys = Vec::new();
    let mut add =
        |key, tcp: &Option<String>, condition: Option<LithosCheckKey>, settings: Vec<LithosCheckKey>| {
            if passed_port.is_some() && port(tcp) == passed_port {
                note(&format!(
                "{key} is not exported, because lithos itself listens on the pass-tcp-socket port; use an \
                 `http` check instead"
            ));
            } else if let Some(condition) = condition {
                keys.push((key, GeneratedYamlValue::map([vec![condition], settings].concat())));
            } else {
                note("the `ready` command is not exported; use a `tcp` or `http` check, or deploy with --on");
            }
        };
    if let Some(ready) = &info.ready {
        let file = ready
            .file
            .as_ref()
            .map(|path| ("file", GeneratedYamlValue::text(path.to_string_lossy())));
        let condition = file.or(condition(&ready.tcp, &ready.http, &process.ready_argv));
        add(
            "ready",
            &ready.tcp,
            condition,
            vec![("timeout", seconds(ready.timeout))],
        );
    }
    if let Some(health) = &info.health {
        let settings = vec![
            ("interval", seconds(health.interval)),
            ("timeout", seconds(health.timeout)),
            ("failures", GeneratedYamlValue::number(health.failures.into())),
        ];
        add(
            "health",
            &health.tcp,
            condition(&health.tcp, &health.http, &process.health_argv),
            settings,
        );
    }
    keys
}

fn port(address: &Option<String>) -> Option<u16> {
    Some(parse_address(address.as_deref()?)?.1)
}

fn seconds(duration: Duration) -> GeneratedYamlValue {
    GeneratedYamlValue::number(crate::sys::time::millis(duration).div_ceil(1000))
}

fn condition(tcp: &Option<String>, http: &Option<String>, argv: &[String]) -> Option<LithosCheckKey> {
    if let Some(port) = port(tcp) {
        return Some(("tcp", GeneratedYamlValue::text(port.to_string())));
    }
    if let Some(target) = http {
        return Some((
            "http",
            GeneratedYamlValue::Text(escape_variable_syntax(target.trim_start_matches(':'))),
        ));
    }
    let argv = argv.iter().map(|word| escape_variable_syntax(word));
    (argv.len() > 0).then(|| ("command", GeneratedYamlValue::texts(argv)))
}
