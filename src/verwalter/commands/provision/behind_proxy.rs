//! Selects and checks the address of Caddy on each server, for `verwalter setup --behind-proxy`.

use std::net::{IpAddr, SocketAddr};

use common::cli::output::{print_line, print_stderr};
use common::escape::shell_quote;
use verwalter_node::proxy::caddy::{self, CADDYFILE};
use verwalter_node::proxy::listener::CaddyListener;

use super::server::SetupServer;

impl SetupServer {
    fn installed_listener(&self) -> Result<CaddyListener, String> {
        CaddyListener::from_file(self.values("behind-proxy").next())
    }

    /// Returns the listener that the server has at the end of this run.
    pub fn listener(&self) -> CaddyListener {
        self.chosen_listener
            .or(self.installed_listener().ok())
            .unwrap_or_default()
    }

    /// Returns the option for `verwalter prepare`.
    pub fn listener_option(&self) -> String {
        self.chosen_listener.map(prepare_option).unwrap_or_default()
    }

    pub fn listener_change(&self) -> Option<String> {
        let listener = self.listener();
        (self.installed_listener() != Ok(listener)).then(|| listener.describe_change())
    }

    /// Without a `requested` listener, a node keeps its own, and a new server gets that of the cluster's `first` node.
    pub fn choose_listener(
        &mut self,
        requested: Option<CaddyListener>,
        first: Option<&SetupServer>,
    ) -> Result<(), String> {
        let installed = self.installed_listener()?;
        self.chosen_listener = requested;
        if let (None, Some(first)) = (requested, first.filter(|first| first.listener() != installed)) {
            if self.is_member() {
                print_stderr(&format!(
                    "Warning: {} has --behind-proxy {installed}, but {} has {}; pass the option to make them equal\n",
                    self.name,
                    first.name,
                    first.listener()
                ));
            } else {
                self.chosen_listener = Some(first.listener());
            }
        }
        if self.listener() != installed {
            caddy::check_is_replaceable(
                &self
                    .ssh
                    .run(&format!("[ ! -e {CADDYFILE} ] || cat {CADDYFILE}"))?,
            )?;
        }
        let CaddyListener::BehindProxy(address) = self.listener() else {
            return Ok(());
        };
        self.check_plain_http_address(address)?;
        if self.listener() != installed && !address.ip().is_loopback() {
            print_stderr(&format!(
                "Warning: {}: let only your proxy reach {address}, and list the proxy under `trusted-proxies` for each domain\n",
                self.name
            ));
        }
        Ok(())
    }

    /// Applies the content of a lost cluster's file, unless the operator has chosen a listener for the rebuild.
    pub fn restore_listener(&self, saved: Option<&str>) -> Result<(), String> {
        if self.chosen_listener.is_some() || self.listener().is_behind_proxy() {
            return Ok(());
        }
        let listener = CaddyListener::from_file(saved)?;
        if let CaddyListener::BehindProxy(address) = listener {
            self.check_plain_http_address(address)?;
            self.prepare(&prepare_option(listener))?;
            print_line(&format!("{}: restored --behind-proxy {address}", self.name));
        }
        Ok(())
    }

    fn check_plain_http_address(&self, address: SocketAddr) -> Result<(), String> {
        let ip = address.ip();
        let is_assigned = self
            .values("address")
            .any(|line| line.contains(&format!(" {ip}/")));
        if !is_assigned && !ip.is_loopback() && !ip.is_unspecified() {
            return Err(format!(
                "it does not have the address {ip} for Caddy; pass one that every node has, as in `verwalter setup \
                 --behind-proxy 0.0.0.0:{}`",
                address.port()
            ));
        }
        let mut processes = self
            .values("socket")
            .filter(|line| overlaps(line, address))
            .map(|line| line.split('"').nth(1).unwrap_or("another program"));
        match processes.find(|process| *process != "caddy") {
            Some(process) => Err(format!(
                "{process} uses TCP port {}; pass a free port to `verwalter setup --behind-proxy`",
                address.port()
            )),
            None => Ok(()),
        }
    }
}

fn prepare_option(listener: CaddyListener) -> String {
    format!("--behind-proxy {}", shell_quote(&listener.to_string()))
}

/// Returns whether a `line` of `ss -Hlntup` describes a socket that prevents listening on `address`.
fn overlaps(line: &str, address: SocketAddr) -> bool {
    let local = line.split_whitespace().nth(4).unwrap_or_default();
    let Some(host) = local.strip_suffix(&format!(":{}", address.port())) else {
        return false;
    };
    let is_other_address = host
        .trim_matches(['[', ']'])
        .parse::<IpAddr>()
        .is_ok_and(|ip| !ip.is_unspecified() && !address.ip().is_unspecified() && ip != address.ip());
    line.starts_with("tcp") && !is_other_address
}
