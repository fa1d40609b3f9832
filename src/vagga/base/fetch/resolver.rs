//! A DNS cache that resolves each host name once per client. ureq resolves the name for every request, even
//! on a reused connection, and installing packages takes hundreds of requests to one host.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};

use sys::hostnames;
use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{DefaultConnector, NextTimeout};
use ureq::{Agent, Error};

/// Maximum number of addresses tried per host. This is the capacity of ureq's address list.
const MAX_ADDRESSES: usize = 16;

/// Creates a ureq agent (HTTP client) that resolves each host name only once.
pub fn agent(config: Config) -> Agent {
    Agent::with_parts(config, DefaultConnector::new(), CachingDnsResolver::default())
}

/// A resolver that caches the addresses of each `host:port`.
#[derive(Debug, Default)]
pub struct CachingDnsResolver {
    cache: Mutex<HashMap<String, Vec<SocketAddr>>>,
}

impl Resolver for CachingDnsResolver {
    fn resolve(&self, uri: &Uri, _: &Config, _: NextTimeout) -> Result<ResolvedSocketAddrs, Error> {
        let server = uri.scheme().zip(uri.authority());
        let server = server.and_then(|(scheme, authority)| DefaultResolver::host_and_port(scheme, authority));
        let server = server.ok_or_else(|| {
            Error::BadUri(format!(
                "{uri} has an unsupported scheme or no host name; expected a URL such as https://HOST/PATH"
            ))
        })?;
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        if !cache.contains_key(&server) {
            cache.insert(server.clone(), resolve_host(&server)?);
        }
        let mut resolved = self.empty();
        let addresses = cache.get(&server).into_iter().flatten();
        addresses
            .take(MAX_ADDRESSES)
            .for_each(|address| resolved.push(*address));
        Ok(resolved)
    }
}

/// Resolves `host:port`. An IPv6 address must be in brackets.
fn resolve_host(server: &str) -> Result<Vec<SocketAddr>, Error> {
    let (host, port) = server.rsplit_once(':').ok_or(Error::HostNotFound)?;
    let port = port.parse().map_err(|_| Error::HostNotFound)?;
    Ok(hostnames::resolve(host.trim_matches(['[', ']']), port)?)
}
