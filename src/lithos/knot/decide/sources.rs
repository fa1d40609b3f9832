//! Everything that decides about a container.

use std::net::IpAddr;

use crate::lithos::config::{Container, Master, Sandbox};
use crate::lithos::instance::Effective;
use crate::lithos::knot::decide::account::Account;
use crate::lithos::knot::decide::hosts;
use crate::lithos::knot::decide::timezone::Zone;

/// What was looked up on the host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Facts {
    /// The image has an ordinary file `/etc/hosts` in an ordinary directory.
    pub has_hosts: bool,
    /// The same for `/etc/resolv.conf`.
    pub has_resolv_conf: bool,
    /// The texts from which both are made.
    pub texts: hosts::Texts,
    /// The time zone that the container file names.
    pub zone: Option<Zone>,
    /// The image has an ordinary file `/etc/localtime`, too; looked up when there is a zone.
    pub has_localtime: bool,
    /// `TERM` of the process that starts the container.
    pub term: Option<String>,
    /// What the image says about the user of the process.
    pub account: Account,
    /// The device directory has a place for shared memory, as `lithos_mkdev` makes it.
    pub has_shm: bool,
}

/// Everything that decides about a container.
#[derive(Debug, Clone, Copy)]
pub struct Sources<'a> {
    /// `SB/PROC.N`.
    pub name: &'a str,
    /// The machine.
    pub master: &'a Master,
    /// The application.
    pub sandbox: &'a Sandbox,
    /// The image's own file.
    pub container: &'a Container,
    /// Its path in the image.
    pub config: &'a str,
    /// Name of the image below `image-dir`.
    pub image: &'a str,
    /// Address in a bridged sandbox.
    pub address: Option<IpAddr>,
    /// What the container file says with its variables replaced.
    pub values: &'a Effective,
    /// What was looked up.
    pub facts: &'a Facts,
}
