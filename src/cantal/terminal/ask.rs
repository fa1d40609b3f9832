//! Questions to an agent, waiting for the answers.

use std::net::SocketAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::Value as Json;

use crate::cluster::remote::Remote;
use crate::cluster::{pass, Key};

/// Most time to answer a question about the history, milliseconds.
const PATIENCE: u64 = 5000;

/// An agent.
pub struct Agent {
    address: SocketAddr,
    key: Option<Key>,
}

impl Agent {
    /// At an address, or on this machine. `key`: the file with the key of its cluster. Errors are for the
    /// user.
    pub fn new(address: Option<&str>, key: Option<&str>) -> Result<Agent, String> {
        let text = address.unwrap_or("127.0.0.1:22682");
        let wrong = |_| format!("--agent {text}: expected an IP address and port, such as 10.1.0.2:22682");
        let address = text.parse().map_err(wrong)?;
        let key = Key::find(key)?;
        Ok(Agent { address, key })
    }

    /// What it has at a path.
    pub fn get(&self, path: &str) -> Result<Json, String> {
        self.remote()?
            .get(self.address, path)
            .map_err(|why| self.name(why))
    }

    /// The answer to a question that has a body.
    pub fn post(&self, path: &str, body: &Json) -> Result<Json, String> {
        self.remote()?
            .post(self.address, path, body)
            .map_err(|why| self.name(why))
    }

    /// Where a browser goes to be allowed to change something. Errors: there is no key.
    pub fn login(&self) -> Result<String, String> {
        let why =
            "no cluster key is available in /etc/orchestration.key; specify one with --cluster-key FILE";
        let key = self.key.as_ref().ok_or(why)?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Ok(pass::login(key, self.address, now.as_secs()))
    }

    fn remote(&self) -> Result<Remote, String> {
        Remote::new(self.key.clone(), PATIENCE)
    }

    /// Errors of connections begin with an address; what the agent says itself needs none.
    fn name(&self, why: String) -> String {
        match why.strip_prefix(&format!("{}: ", self.address)) {
            Some(reason) => format!("cannot reach the cantal agent at {}: {reason}; check that it is running, or select another with --agent", self.address),
            None => why,
        }
    }
}
