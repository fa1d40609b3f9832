//! Handlers of the daemon's HTTP API.
//!
//! Any client may read, except web pages from other origins. If the cluster has a key, requests that modify
//! state or return secrets require it (see [`access`]).

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::rc::Rc;

use serde_json::{json, Value};

use super::routes::{Call, ROUTES};
use super::{access, charts, files, frontend, graphql, history, page, status, Daemon};
use crate::cluster::{remote, Now};
use crate::http::{self, protect, Found, Id, Method, Ready, Request, Response};
use crate::sys::path::Root;
use crate::verwalter::instances;
use crate::verwalter::logs::external::Folders;
use crate::verwalter::logs::reader::{self, Source};
use crate::verwalter::schedule::{backup, Schedule, Stamp};

/// Caches the serialized schedule, because all followers fetch it at the same time.
#[derive(Default)]
pub struct Served(Option<(Stamp, Ready)>);

impl Served {
    fn get(&mut self, schedule: &Schedule) -> &Ready {
        let served = self.0.take().filter(|(stamp, _)| stamp == schedule.stamp());
        let make = || {
            let text = schedule.to_json().into_bytes();
            let ready = Ready::new("application/json", text).packed();
            (schedule.stamp().clone(), ready)
        };
        &self.0.insert(served.unwrap_or_else(make)).1
    }
}

/// Handles an HTTP request. The response is deferred if it depends on the scheduler or on another node.
pub fn answer(daemon: &mut Daemon, client: Id, request: &Request, now: Now) {
    if let Some(answer) = respond(daemon, client, request, now).unwrap_or_else(Some) {
        daemon.server.answer(client, answer);
    }
}

/// Computes the response to `request`, or `None` if it will be sent later. An error is also a response.
fn respond(
    daemon: &mut Daemon,
    client: Id,
    request: &Request,
    now: Now,
) -> Result<Option<Response>, Response> {
    if let Some(asset) = page::asset(request) {
        return Ok(Some(asset));
    }
    protect(request, &daemon.options.all_names)?;
    if request.path == "/v1/graphql" && request.wants_websocket() {
        daemon.subscriptions.welcome(&mut daemon.server, client, request);
        return Ok(None);
    }
    let found = ROUTES.find(request);
    if let Some(page) = own_page(daemon, request, found.is_ok()) {
        return Ok(Some(page));
    }
    let found = found?;
    // GraphQL queries use POST but do not modify anything.
    if *found.call == Call::Graphql {
        let reads = access::reads(daemon, client, request, now).is_ok();
        let answers = graphql::Answers::new(daemon, reads, now);
        return Ok(Some(graphql::SCHEMA.respond(request, &answers)));
    }
    access::check(daemon, client, request, *found.call, now)?;
    match value(daemon, *found.call, now)? {
        Some(value)
            if *found.call == Call::Status && access::reads(daemon, client, request, now).is_err() =>
        {
            Ok(Some(Response::value(&access::status(value), found.ending)))
        }
        Some(value) => Ok(Some(Response::value(&value, found.ending))),
        None => call(daemon, client, request, &found, now),
    }
}

/// Handles the routes that `route_value` does not cover.
fn call(
    daemon: &mut Daemon,
    client: Id,
    request: &Request,
    found: &Found<Call>,
    now: Now,
) -> Result<Option<Response>, Response> {
    let answer = match found.call {
        Call::Schedule => {
            let last = Rc::clone(last(daemon)?);
            match found.ending {
                ending if !access::fetches(daemon, client, request, &last, now)? => {
                    Response::value(&access::shown(&last), ending)
                }
                "" | "json" => Response::ready(daemon.served.get(&last)),
                ending => Response::value(&parsed(&last.to_json()), ending),
            }
        }
        Call::Instances => Response::ready(daemon.instances.told()),
        Call::Printed => Response::text(200, daemon.scheduling.log()),
        Call::Action => Response::json(&json!({ "registered": register(daemon, None, request, now)? })),
        Call::WaitAction => return register(daemon, Some(client), request, now).map(|_| None),
        Call::TryAction => return preview(daemon, client, request).map(|()| None),
        Call::IsPending => {
            let id = found.part("id").parse();
            let actions = daemon.scheduling.scheduler().actions();
            Response::json(&json!({ "pending": id.is_ok_and(|id| actions.is_pending(id)) }))
        }
        Call::Chart => {
            let data = daemon.network.exchange().last().map(|schedule| schedule.data());
            let call = charts::call(daemon.options.cantal, found.part("role"), data);
            return relay(daemon, call, client).map(|()| None);
        }
        Call::Peer => {
            let reads = access::reads(daemon, client, request, now).is_ok();
            let call = status_of(daemon, found.part("hostname"), reads)?;
            return relay(daemon, call, client).map(|()| None);
        }
        Call::Query => {
            let schedule = Rc::clone(last(daemon)?);
            let (path, body) = (found.part("path"), request.json()?);
            daemon.in_force.ask(client, &schedule, path, body, now.steady)?;
            return Ok(None);
        }
        Call::Module => module(daemon, found.part("file"))?,
        Call::Log => log(daemon, source(found.part("stream"))?, found.part("file"))?,
        Call::RoleLog => log(daemon, Source::Role(found.part("role")), found.part("file"))?,
        Call::ContainerLog => containers(found.part("role"))?,
        Call::ExternalLog => external(daemon, found.part("name"), found.part("path"))?,
        Call::Backup => old_schedule(daemon, found.part("name"), request)?,
        Call::Leader => leader(daemon)?,
        Call::Force => act(daemon, |daemon| {
            daemon.in_force.force(now.steady);
            Ok(())
        })?,
        Call::Render => act(daemon, |daemon| {
            let rendered = daemon.in_force.render(found.part("role"), now.steady);
            rendered.map_err(|why| missing(&why))
        })?,
        Call::Restore => act(daemon, |daemon| {
            let restored = daemon.in_force.put_back(found.part("role"), now.steady);
            restored.map_err(|why| missing(&why))
        })?,
        Call::Rollback => act(daemon, |daemon| roll_back(daemon, found.part("name"), now))?,
        // The remaining routes are web UI pages. Routes that return plain values were handled earlier.
        _ => page::at(&request.path),
    };
    Ok(Some(answer))
}

/// Runs `action` and responds with `"ok"` if it succeeds.
fn act(
    daemon: &mut Daemon,
    act: impl FnOnce(&mut Daemon) -> Result<(), Response>,
) -> Result<Response, Response> {
    act(daemon).map(|()| Response::json(&"ok"))
}

fn roll_back(daemon: &mut Daemon, name: &str, now: Now) -> Result<(), Response> {
    let earlier = backup::read(&daemon.options.storage, name).map_err(|why| missing(&why))?;
    let done = daemon.roll_back(&earlier, now);
    done.map_err(|why| Response::error(503, why))?;
    let text = format!("an operator rolled the schedule back to {name}");
    daemon.history.add(now.wall, &text);
    Ok(())
}

fn source(stream: &str) -> Result<Source<'static>, Response> {
    match stream {
        "index" => Ok(Source::Index),
        "global" => Ok(Source::Global),
        "changes" => Ok(Source::Changes),
        _ => Err(missing(
            "unknown log; the logs are index, global, changes and role/ROLE",
        )),
    }
}

/// Serves the operator's custom web UI. With `--default-frontend`, it also handles `/` and unknown paths
/// outside `/v1/`.
fn own_page(daemon: &Daemon, request: &Request, is_known: bool) -> Option<Response> {
    let config = &daemon.options.config;
    let is_free = request.path == "/" || !is_known && !request.path.starts_with("/v1/");
    let first = daemon.options.frontend.as_ref();
    let first = first.filter(|_| is_free && request.method.is_safe());
    frontend::answer(config, request).or_else(|| Some(frontend::index(config, first?)))
}

/// Returns the result of a route that can be rendered in any output format, or `None` for other routes.
fn value(daemon: &Daemon, call: Call, now: Now) -> Result<Option<Value>, Response> {
    let scheduler = daemon.scheduling.scheduler();
    Ok(Some(match call {
        Call::Status => status::of(daemon, now),
        Call::Peers => status::peers(daemon, now),
        Call::Election => status::election(&daemon.network.status(), now),
        Call::Input => {
            let input = scheduler.input();
            parsed(input.ok_or_else(|| {
                missing("the scheduler has not run on this node; send the request to the leader")
            })?)
        }
        Call::Pending => {
            let all = scheduler.actions().pending();
            all.map(|(id, action)| (id.to_string(), action.clone())).collect()
        }
        Call::Roles => {
            let last = last(daemon)?;
            json!(daemon.in_force.roles(last))
        }
        Call::Images => daemon.carrier.shown(),
        Call::Events => json!(daemon.history.all()),
        Call::Files => json!(files::digests(&daemon.options.config).map_err(|e| Response::error(500, &e))?),
        Call::Backups => json!(backup::names(&daemon.options.storage)),
        Call::Api => ROUTES.json(),
        _ => return Ok(None),
    }))
}

fn missing(what: &str) -> Response {
    Response::error(404, what)
}

fn last(daemon: &Daemon) -> Result<&Rc<Schedule>, Response> {
    let last = daemon.network.exchange().last();
    last.ok_or_else(|| {
        missing(
            "there is no schedule yet; wait for a leader to compute one, and check `verwalter status` if \
         this persists",
        )
    })
}

fn old_schedule(daemon: &Daemon, name: &str, request: &Request) -> Result<Response, Response> {
    let path = backup::path(&daemon.options.storage, name);
    let file = path.and_then(|path| std::fs::File::open(path).ok());
    let file = file.ok_or_else(|| missing("no such schedule backup; `verwalter diff list` lists them"))?;
    // A client without an `Accept-Encoding` header accepts every encoding (RFC 9110, 12.5.3).
    if request.headers.get("accept-encoding") == Some("identity") {
        let text = std::io::read_to_string(flate2::read::GzDecoder::new(file));
        let text = text.map_err(|e| Response::error(500, &e.to_string()))?;
        return Ok(Response::bytes(200, "application/json", text));
    }
    let answer =
        Response::file("application/json", file).map_err(|e| Response::error(500, &e.to_string()))?;
    Ok(answer.header("Content-Encoding", "gzip"))
}

fn module(daemon: &Daemon, name: &str) -> Result<Response, Response> {
    let is_known = ["scheduler.wasm", "query.wasm"].contains(&name);
    let root = Root::open(daemon.options.config.join("scheduler/v1")).ok();
    let file = if is_known {
        root.and_then(|root| root.open_read(name).ok())
    } else {
        None
    };
    let file = file.ok_or_else(|| {
        missing("no such WebAssembly module; only scheduler.wasm and query.wasm in scheduler/v1 are served")
    })?;
    Response::file("application/wasm", file).map_err(|e| Response::error(500, &e.to_string()))
}

fn parsed(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_default()
}

fn register(daemon: &mut Daemon, client: Option<Id>, request: &Request, now: Now) -> Result<u64, Response> {
    let action: Value = request.json()?;
    must_lead(daemon)?;
    daemon.history.add(now.wall, &history::asked(&action));
    let id = daemon.scheduling.register(action, client, now);
    daemon.own_metrics.action();
    id.ok_or_else(|| {
        Response::error(
            429,
            "too many actions are pending; check `verwalter status` for a scheduler error",
        )
    })
}

fn must_lead(daemon: &Daemon) -> Result<(), Response> {
    let status = daemon.network.status();
    if status.is_leader {
        return Ok(());
    }
    let leader = status.leader.map(|id| daemon.name_of(id));
    let leader = leader.map_or("there is currently no leader".into(), |name| {
        format!("the leader is {name}")
    });
    let why = format!("only the leader accepts actions; {leader}");
    Err(Response::error(503, &why))
}

fn preview(daemon: &mut Daemon, client: Id, request: &Request) -> Result<(), Response> {
    let action: Value = request.json()?;
    must_lead(daemon)?;
    if daemon.network.exchange().stable().is_none() {
        let why = "the scheduler has not produced a schedule yet; try again in a few seconds";
        return Err(Response::error(503, why));
    }
    match daemon.scheduling.preview(action, client) {
        true => Ok(()),
        false => Err(busy()),
    }
}

fn relay(daemon: &mut Daemon, call: http::Call, client: Id) -> Result<(), Response> {
    match daemon.relay(call, client) {
        true => Ok(()),
        false => Err(busy()),
    }
}

/// Builds the request for another node's status. It is authenticated only if the client may read secrets.
fn status_of(daemon: &Daemon, hostname: &str, reads: bool) -> Result<http::Call, Response> {
    let call = http::Call::new(Method::Get, peer(daemon, hostname)?, "/v1/status");
    let key = daemon.options.keys.all().first().filter(|_| reads);
    Ok(remote::with_pass(call, key, "/v1/status"))
}

/// Returns the address of the verwalter daemon on the node `hostname`.
fn peer(daemon: &Daemon, hostname: &str) -> Result<SocketAddr, Response> {
    let mut peers = daemon.network.peers().iter();
    let known = peers.find(|(_, peer)| peer.hostname == hostname);
    let address = known.and_then(|(id, _)| daemon.network.address(*id));
    address.ok_or_else(|| missing("no peer has this name; `verwalter nodes` lists the nodes"))
}

fn busy() -> Response {
    Response::error(429, "too many concurrent requests; try again in a few seconds")
}

fn log(daemon: &Daemon, source: Source<'_>, name: &str) -> Result<Response, Response> {
    let none = match source {
        Source::Changes => {
            "no such log: the scheduler has not reported any changes; `verwalter events` shows the cluster \
             history"
        }
        Source::Role(_) => {
            "no such log: the role has never run on this node; `verwalter roles` shows where it runs"
        }
        _ => "no such log; it may not have been written yet",
    };
    let file = reader::open(&daemon.options.logs, source, name);
    let answer = file.and_then(|file| Response::file("text/plain; charset=utf-8", file));
    answer.map_err(|e| match e.kind() {
        ErrorKind::NotFound => missing(none),
        _ => Response::error(500, &e.to_string()),
    })
}

/// Serves the stderr log of a role's containers from lithos's default log directory.
fn containers(role: &str) -> Result<Response, Response> {
    let file = Root::open(instances::log::DIR).and_then(|root| root.open_read(format!("{role}.log")));
    let answer = file.and_then(|file| Response::file("text/plain; charset=utf-8", file));
    answer.map_err(|_| {
        missing(
            "no such log in /var/log/lithos/stderr; check the role name, and that the role has run on this \
         node",
        )
    })
}

fn external(daemon: &Daemon, name: &str, path: &str) -> Result<Response, Response> {
    let folders = Folders::load(&daemon.options.config).map_err(|e| Response::error(500, &e))?;
    let file = folders.open(&format!("{name}/{path}"));
    let answer = file.and_then(|file| Response::file("text/plain; charset=utf-8", file));
    answer.map_err(|e| match e.kind() {
        ErrorKind::PermissionDenied => Response::error(
            403,
            "this name is not in any log-dirs in sandbox/, or the file is unreadable; add its directory \
             to log-dirs, or check the file's permissions",
        ),
        _ => missing("no such log; it may not have been written yet"),
    })
}

fn leader(daemon: &Daemon) -> Result<Response, Response> {
    let status = daemon.network.status();
    let name = match status.leader.and_then(|id| daemon.network.peers().get(&id)) {
        _ if status.is_leader => &daemon.options.name,
        Some(peer) => &peer.name,
        None => {
            return Err(Response::error(
                503,
                "the cluster has no leader; try again in a few seconds",
            ))
        }
    };
    let port = daemon.options.address.port();
    Ok(Response::redirect(&format!("http://{name}:{port}/")))
}
