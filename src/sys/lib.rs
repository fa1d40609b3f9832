//! Wrappers around Linux kernel interfaces, with one submodule per facility. This crate contains all raw
//! system calls and `unsafe` code of the workspace.
//!
//! The wrappers are thin. They take and return safe types, report errors as `std::io::Error`, and never log,
//! print or panic.
#![allow(unsafe_code)]

pub mod at;
pub mod block;
pub mod calendar;
pub mod capability;
pub mod cgroup;
pub mod clock;
pub mod connect;
pub mod crash;
pub mod deadline;
pub mod descriptors;
pub mod environment;
pub mod error_hint;
pub mod fd_passing;
pub mod fs;
pub mod handover;
pub mod host_program;
pub mod hostnames;
pub mod inheritance;
pub mod inotify;
pub mod interfaces;
pub mod interpreter;
pub mod keyring;
pub mod listen;
pub mod listeners;
pub mod loop_device;
pub mod loopback;
pub mod memory;
pub mod mmap;
pub mod monotonic;
pub mod mount;
pub mod namespace;
pub mod netlink;
pub mod packet;
pub mod path;
pub mod pidfd;
pub mod poll;
pub mod poller;
pub mod power;
pub mod proc;
pub mod process;
pub mod random;
pub mod seccomp;
pub mod startup;
pub mod stream;
pub mod testing;
pub mod time;
pub mod timex;
pub mod tty;
pub mod udp_capture;
pub mod user;
mod wait;
