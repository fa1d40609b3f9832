//! The `deploy` command, which uploads an image or configuration to the cluster, and the `images` command,
//! which lists the images on each node.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Map, Value};

use super::flags::{Opt, TOOL};
use super::Node;
use crate::carrier::lines::Retention;
use crate::carrier::record::{application_of, is_application, CONFIGURATION};
use crate::carrier::send::Deployment;
use crate::carrier::PORT_AFTER;
use crate::cli::columns::table;
use crate::cli::Parsed;
use crate::config::{duration, number};
use crate::sys::names;
use crate::verwalter::remote::PORT;
use crate::verwalter::schedule::difference::plain;

/// Default time to wait for the rollout.
const WAIT: Duration = Duration::from_secs(15 * 60);
/// Lowest accepted value of `--rate`.
const SLOWEST: i64 = 10_000;

/// Uploads an image or configuration, and returns the exit code.
pub fn deploy(parsed: &Parsed<Opt>, path: &str) -> Result<i32, String> {
    let mut deployment = match deployment(parsed, path) {
        Ok(deployment) => deployment,
        Err(why) => return Ok(TOOL.wrong(&why)),
    };
    let found: Vec<_> = parsed
        .values(Opt::To)
        .iter()
        .map(|text| addresses(text))
        .collect();
    deployment.to = found.iter().flatten().flatten().copied().collect();
    // A name that does not resolve is only an error if no other name resolves.
    match found
        .into_iter()
        .find_map(Result::err)
        .filter(|_| deployment.to.is_empty())
    {
        Some(why) => Err(why),
        None => deployment.run(),
    }
}

/// Builds the deployment from the command line. Errors are usage errors.
fn deployment(parsed: &Parsed<Opt>, path: &str) -> Result<Deployment, String> {
    let needed = |opt, name: &str| parsed.last(opt).ok_or(format!("{name} is required"));
    let of_images = [Opt::Application, Opt::Version, Opt::Set, Opt::SignKey];
    let application = match parsed.has(Opt::Configuration) {
        true if of_images.into_iter().any(|opt| parsed.has(opt)) => {
            return Err(
                "--application, --version, --set and --sign-key apply only to images and cannot be used \
                 with --configuration"
                    .into(),
            )
        }
        true => CONFIGURATION,
        false if parsed.has(Opt::DryRun) => return Err("--dry-run requires --configuration".into()),
        false if parsed.has(Opt::Partial) => return Err("--partial requires --configuration".into()),
        false => needed(Opt::Application, "--application NAME or --configuration")?,
    };
    if !is_application(application) && !parsed.has(Opt::Configuration) {
        return Err(format!(
            "--application {application}: expected the name of a sandbox, which consists of lowercase \
             letters, digits and _.-"
        ));
    }
    needed(Opt::To, "--to ADDRESS")?;
    let mut variables = Map::new();
    for text in parsed.values(Opt::Set) {
        set(&mut variables, &text).ok_or(format!(
            "--set {text}: expected NAME=VALUE, or NAME/NAME=VALUE for a nested variable"
        ))?;
    }
    let wait = parsed.last(Opt::Wait).map(|text| match text {
        "0" => Ok(Duration::ZERO),
        _ => duration::parse(text).map_err(|why| format!("--wait: {why}")),
    });
    let rate = parsed.last(Opt::Rate).map(|text| {
        let rate = number::parse(text).ok().filter(|rate| *rate >= SLOWEST);
        rate.map(i64::unsigned_abs).ok_or(format!(
            "--rate {text}: expected bytes per second, such as 2M; the minimum is 10k"
        ))
    });
    Ok(Deployment {
        path: path.into(),
        application: application.into(),
        to: Vec::new(),
        key: needed(Opt::Key, "--key FILE")?.into(),
        sign_key: parsed.last(Opt::SignKey).map(Into::into),
        version: parsed.last(Opt::Version).map(String::from),
        variables,
        wait: wait.transpose()?.unwrap_or(WAIT),
        rate: rate.transpose()?,
        is_dry: parsed.has(Opt::DryRun),
        is_partial: parsed.has(Opt::Partial),
    })
}

/// Sets a variable from `NAME=VALUE`. Slashes in the name create nested objects, as in
/// `daemons/web/config=TEXT`.
fn set(mut variables: &mut Map<String, Value>, text: &str) -> Option<()> {
    let (path, value) = text.split_once('=')?;
    let mut names: Vec<&str> = path.split('/').collect();
    let last = names.pop().filter(|last| !last.is_empty())?;
    for name in names {
        variables = variables
            .entry(name)
            .or_insert(Map::new().into())
            .as_object_mut()?;
    }
    variables.insert(last.into(), value.into());
    Some(())
}

/// Resolves a hostname or IP address, with an optional port, to the addresses of a node's distribution
/// process.
pub fn addresses(text: &str) -> Result<Vec<SocketAddr>, String> {
    if let Ok(address) = text.parse() {
        return Ok(vec![address]);
    }
    let with_port = text
        .split_once(':')
        .and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) = with_port.unwrap_or((text.trim_matches(['[', ']']), PORT + PORT_AFTER));
    names::addresses(host, port).map_err(|e| format!("cannot resolve the node address {text}: {e}"))
}

/// Fetches the deployed images and each node's transfer progress, optionally for one application only.
pub fn images(node: &mut Node, application: Option<&str>) -> Result<Value, String> {
    let mut images = node.get("/v1/images")?;
    if let Some((images, application)) = images.as_object_mut().zip(application) {
        images.retain(|name, _| application_of(name) == Some(application));
    }
    Ok(images)
}

/// Formats a table of the images that at least one node has fully or partly received.
pub fn images_text(images: &Value) -> String {
    let text = |value: &Value| value.as_str().map(plain).unwrap_or_default();
    let part = |(machine, part): (&String, &Value)| match part.as_f64().unwrap_or_default() {
        1.0.. => plain(machine),
        part => format!("{} ({} %)", plain(machine), (part * 100.0) as u64),
    };
    let mut lines = Vec::new();
    for (name, image) in images.as_object().into_iter().flatten() {
        let machines: Vec<String> = image["machines"]
            .as_object()
            .into_iter()
            .flatten()
            .map(part)
            .collect();
        if !machines.is_empty() {
            lines.push([
                plain(name),
                text(&image["version"]),
                text(&image["by"]),
                machines.join(", "),
                serde_json::from_value::<Retention>(image["kept"].clone())
                    .map_or_else(|_| text(&image["kept"]), |reason| reason.label().into()),
            ]);
        }
    }
    lines.sort_by_key(|[name, version, ..]| (application_of(name).map(String::from), version.clone()));
    if lines.is_empty() {
        return "No deployed images were found on the reachable nodes.\n".into();
    }
    lines.insert(
        0,
        ["IMAGE", "VERSION", "DEPLOYED BY", "NODES", "RETAINED HERE"].map(String::from),
    );
    table(&lines)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn addresses_have_the_port_of_carriers() {
        let first = |text| addresses(text).unwrap()[0].to_string();
        assert_eq!(first("10.1.0.2"), "10.1.0.2:8380");
        assert_eq!(first("10.1.0.2:80"), "10.1.0.2:80");
        assert_eq!(
            (first("::1"), first("[::1]")),
            ("[::1]:8380".into(), "[::1]:8380".into())
        );
        assert!(first("localhost:80").ends_with(":80"));
    }

    #[test]
    fn variables_can_be_in_tables() {
        let mut variables = Map::new();
        for text in ["a=b=c", "daemons/web/config=/x.yaml", "daemons/mail/config="] {
            set(&mut variables, text).unwrap();
        }
        assert_eq!(
            json!(variables),
            json!({"a": "b=c", "daemons": {"web": {"config": "/x.yaml"}, "mail": {"config": ""}}})
        );
        for text in ["a", "=b", "a/b=c", "daemons/=c"] {
            assert_eq!(set(&mut variables, text), None, "{text}");
        }
    }

    #[test]
    fn a_line_tells_who_has_an_image() {
        let images = json!({
            "shop.1": {"machines": {"beta": 0.6, "alpha": 1.0}, "version": "v1", "by": "ci", "kept": "it ran well"},
            "shop.2": {"machines": {}},
        });
        let text = images_text(&images);
        assert_eq!(
            text.lines().skip(1).collect::<Vec<_>>(),
            ["shop.1  v1       ci           alpha, beta (60 %)  last known good"]
        );
        assert!(images_text(&json!({})).starts_with("No deployed images"));
    }
}
