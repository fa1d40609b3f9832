//! A DNS cache that resolves each host name once per client. ureq resolves the name for every request, even
//! on a reused connection, and installing packages takes hundreds of requests to one host.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};

use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{DefaultConnector, NextTimeout};
use ureq::{Agent, Error};

use crate::sys::names;

/// Maximum number of addresses tried per host. This is the capacity of ureq's address list.
const MOST: usize = 16;

/// Creates an agent that resolves each host name only once.
pub fn agent(config: Config) -> Agent {
    Agent::with_parts(config, DefaultConnector::new(), Remembering::default())
}

/// A resolver that caches the addresses of each `host:port`.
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

/// Resolves `host:port`. An IPv6 address must be in brackets.
fn look_up(server: &str) -> Result<Vec<SocketAddr>, Error> {
    let (host, port) = server.rsplit_once(':').ok_or(Error::HostNotFound)?;
    let port = port.parse().map_err(|_| Error::HostNotFound)?;
    Ok(names::addresses(host.trim_matches(['[', ']']), port)?)
}
