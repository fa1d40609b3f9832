//! Host names are looked up once per client: ureq asks for every request, also when the connection is kept,
//! and a package archive is hundreds of requests to one host.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};

use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{DefaultConnector, NextTimeout};
use ureq::{Agent, Error};

use crate::sys::names;

/// Most addresses of one host that are tried: as many as ureq has room for.
const MOST: usize = 16;

/// An agent that looks every host up once.
pub fn agent(config: Config) -> Agent {
    Agent::with_parts(config, DefaultConnector::new(), Remembering::default())
}

/// Remembers the addresses of `host:port`.
#[derive(Debug, Default)]
pub struct Remembering {
    known: Mutex<HashMap<String, Vec<SocketAddr>>>,
}

impl Resolver for Remembering {
    fn resolve(&self, uri: &Uri, _: &Config, _: NextTimeout) -> Result<ResolvedSocketAddrs, Error> {
        let server = uri.scheme().zip(uri.authority());
        let server = server.and_then(|(scheme, authority)| DefaultResolver::host_and_port(scheme, authority));
        let server = server.ok_or_else(|| {
            Error::BadUri(format!(
                "{uri} has no host name; expected a URL such as https://HOST/PATH"
            ))
        })?;
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if !known.contains_key(&server) {
            known.insert(server.clone(), look_up(&server)?);
        }
        let mut answer = self.empty();
        let addresses = known.get(&server).into_iter().flatten();
        addresses.take(MOST).for_each(|address| answer.push(*address));
        Ok(answer)
    }
}

/// The addresses of `host:port`, where an address of IPv6 is in brackets.
fn look_up(server: &str) -> Result<Vec<SocketAddr>, Error> {
    let (host, port) = server.rsplit_once(':').ok_or(Error::HostNotFound)?;
    let port = port.parse().map_err(|_| Error::HostNotFound)?;
    Ok(names::addresses(host.trim_matches(['[', ']']), port)?)
}
